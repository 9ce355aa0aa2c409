// The buttons for the selected node or message, and for the network.

import { useState } from "preact/hooks";
import { Card, html } from "./dashboard/parts.js";
import { describe } from "./ring.js";

const MEANINGS = {
  Kill: "End the process. The disk keeps everything that was written.",
  "Cut power": "End the process. The disk may lose what was not yet synced.",
  Pause: "Stop the process, as a long garbage collection does.",
  Isolate: "Cut the node off from the other nodes.",
  Snapshot: "Save the state, and delete the entries that it covers.",
  PreVote: "Would you vote for me?",
  PreVoteReply: "Whether the sender would vote for the receiver.",
  RequestVote: "Vote for me in this term. My log ends with this entry.",
  RequestVoteReply: "Whether the sender has voted for the receiver.",
  AppendEntries: "Store this entry, if your log has the one before it.",
  AppendEntriesReply:
    "Stored: my log equals yours up to this index. Mismatch: I lack the entry before it, so go back.",
  Heartbeat: "The leader is alive, and has committed up to this index.",
  HeartbeatReply: "The follower is alive.",
  InstallSnapshot: "I have deleted the entries that you need. Fetch my snapshot.",
  Bind: "The client asks to use the object at this node.",
  Redirect: "This node cannot take the call now. Ask the leader.",
};

function Actions({ player, actions }) {
  return actions.filter(Boolean).map(([label, type, fields]) =>
    html`
      <button type="button" title=${MEANINGS[label]} onClick=${() =>
        player.act(type, fields)}>${label}</button>
    `
  );
}

function nodeActions({ name: node, condition, role, has_slow_disk }) {
  if (condition === "down") return [["Restart", "Restart", { node }]];
  const isPaused = condition === "paused";
  return [
    ["Kill", "Kill", { node }],
    ["Cut power", "Kill", { node, is_power_cut: true }],
    [isPaused ? "Resume" : "Pause", "Pause", { node, is_paused: !isPaused }],
    ["Isolate", "Partition", { side: [node] }],
    !isPaused && role !== "leader" && ["Time out now", "TimeOut", { node }],
    [has_slow_disk ? "Fast disk" : "Slow disk", "SlowDisk", { node, is_slow: !has_slow_disk }],
    !isPaused && ["Snapshot", "TakeSnapshot", { node }],
  ];
}

/** `selected` is the name of a node or the id of a message. */
export function Selection({ picture, selected, player }) {
  const node = picture.nodes.find((each) => each.name === selected);
  const message = picture.messages.find((each) => each.id === selected);
  let content = html`<p class="muted">Click a node or a message to inspect or break it.</p>`;
  if (node) {
    content = html`
      <b title=${describe(node)}>${node.name}</b>
      <${Actions} player=${player} actions=${nodeActions(node)} />
    `;
  } else if (message) {
    const actions = ["Drop", "Delay", "Duplicate"].map((
      type,
    ) => [type, type, { message: selected }]);
    content = html`
      <b>${message.kind} ${message.source} → ${message.target}</b>
      ${message.is_lost ? "lost" : html`<${Actions} player=${player} actions=${actions} />`}
      <p>${MEANINGS[message.kind]}</p>
      <dl>
        ${Object.entries(message.fields).map(([name, value]) =>
          html`
            <div>
              <dt>${name}</dt>
              <dd>${value}</dd>
            </div>
          `
        )}
      </dl>
    `;
  }
  return html`<div class="selection-bar" role="group" aria-label="Selection">${content}</div>`;
}

/** A slider that acts when the reader lets it go, so that a run records one action. */
function Slider({ label, value, max, step, format, onChange }) {
  const [dragged, setDragged] = useState(null);
  const release = async (event) => {
    await onChange(Number(event.target.value));
    setDragged(null);
  };
  return html`
    <label class="slider">
      <span>${label} <b>${format(dragged ?? value)}</b></span>
      <input type="range" min="0" max=${max} step=${step} value=${dragged ?? value}
        onInput=${(event) => setDragged(Number(event.target.value))} onChange=${release} />
    </label>
  `;
}

export function Network({ picture, player }) {
  const { loss, delay } = picture.leak;
  const [shortest, longest] = picture.delays.map((seconds) => Math.round(1000 * seconds));
  const names = [...picture.nodes, ...picture.clients].map((each) => each.name);
  const [chosen, setChosen] = useState([]);
  const side = chosen.filter((name) => names.includes(name));
  const toggle = (name) =>
    setChosen(side.includes(name) ? side.filter((each) => each !== name) : [...side, name]);
  const act = async (type, fields) => await player.act(type, fields) && setChosen([]);
  const [source, target] = side;
  const blocked = ({ source, kind, targets, entry_term }) =>
    `${kind}${entry_term ? ` of term ${entry_term}` : ""} from ${source}${
      targets.length ? ` to ${targets.join(", ")}` : ""
    }`;
  const isBroken = picture.cuts.length + picture.blocks.length > 0;
  return html`
    <${Card} title="Network" tools=${html`
      <button type="button" disabled=${!isBroken} onClick=${() => act("Heal")}>Heal</button>
    `}>
      <div class="network">
        <div class="line" role="group" aria-label="LeakySocket">
          <${Slider} label="LeakySocket loss" value=${loss} max="0.9" step="0.05"
            format=${(value) => `${Math.round(100 * value)} %`}
            onChange=${(loss) => player.act("SetLeak", { loss, delay })} />
          <${Slider} label="Delay" value=${delay} max="0.5" step="0.025"
            format=${(value) => `${shortest} to ${Math.round(longest + 1000 * value)} ms`}
            onChange=${(delay) => player.act("SetLeak", { loss, delay })} />
        </div>
        <div class="line" role="group" aria-label="Side of a partition">
          ${names.map((name) =>
            html`
              <button type="button" aria-pressed=${String(side.includes(name))} onClick=${() =>
                toggle(name)}>${name}</button>
            `
          )}
        </div>
        <div class="line">
          <button type="button" disabled=${!side.length} onClick=${() =>
            act("Partition", { side })}>
            Cut off ${side.join(", ") || "the chosen"}
          </button>
          <button type="button" disabled=${side.length !== 2} onClick=${() =>
            act("Cut", { source, target })}>
            Cut ${side.length === 2 ? `${source} → ${target}` : "one direction"}
          </button>
        </div>
        ${picture.blocks.length > 0 &&
          html`<p class="muted">The network drops: ${picture.blocks.map(blocked).join("; ")}.</p>`}
      </div>
      <//>
  `;
}
