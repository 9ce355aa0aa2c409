// The ring of nodes, the clients at its left, and the messages between them.

import { html } from "./dashboard/parts.js";

const WIDTH = 620, HEIGHT = 420, RADIUS = 46, CLIENT_RADIUS = 26;
const TIMER_RADIUS = RADIUS + 7;

/** The places of the nodes in each size of cluster, and of their notes, away from the lines. */
const BELOW = { x: 0, y: 68 }, RIGHT = { x: 144, y: -30 };
const ABOVE = { x: 0, y: -76, isNarrow: true }, ABOVE_LEFT = { ...ABOVE, x: -18 };
const PLACES = {
  1: [[390, 200, BELOW]],
  3: [[380, 72, RIGHT], [530, 335, BELOW], [230, 335, BELOW]],
  5: [[375, 66, RIGHT], [552, 182, ABOVE], [485, 342, BELOW], [265, 342, BELOW], [
    198,
    182,
    ABOVE_LEFT,
  ]],
};
const CLIENT_PLACES = { alice: [34, 62], bob: [34, 225], carol: [34, 372] };

const COLOURS = { HeartbeatReply: "Heartbeat", SnapshotData: "InstallSnapshot" };
const isHeartbeat = (message) => message.kind.startsWith("Heartbeat");

/** Return the point at a part of the way between two rims, `side` pixels right of the middle. */
function along(from, to, part, side = 0) {
  const length = Math.hypot(to.x - from.x, to.y - from.y);
  const dx = (to.x - from.x) / length, dy = (to.y - from.y) / length;
  const distance = from.rim + part * (length - from.rim - to.rim);
  return { x: from.x + dx * distance - dy * side, y: from.y + dy * distance + dx * side };
}

/** The properties that make a shape a button for the mouse and the keyboard. */
function button(label, isPressed, select) {
  const onKeyDown = (event) => {
    if (event.key !== "Enter" && event.key !== " ") return;
    event.preventDefault();
    select();
  };
  const pressed = String(isPressed);
  // A moving message would be gone before the click ends.
  const handlers = { onPointerDown: select, onKeyDown };
  return { role: "button", tabindex: 0, "aria-label": label, "aria-pressed": pressed, ...handlers };
}

const shortened = (word, length) => word.length > length ? `${word.slice(0, length - 1)}…` : word;

export function Ring({ picture, selected, select, showsHeartbeats }) {
  const { nodes, clients, messages, cuts } = picture;
  const at = {};
  PLACES[nodes.length].forEach(([x, y, note], n) =>
    at[nodes[n].name] = { x, y, note, rim: RADIUS + 12 }
  );
  for (const [name, [x, y]] of Object.entries(CLIENT_PLACES)) {
    at[name] = { x, y, rim: CLIENT_RADIUS + 6 };
  }
  const isCut = (source, target) => cuts.some(([from, to]) => from === source && to === target);
  const names = nodes.map((node) => node.name);
  const pairs = names.flatMap((one, n) => names.slice(n + 1).map((other) => [one, other]));
  // A client has a line only while it exchanges a message.
  for (const { name } of clients) {
    const talks = (node) =>
      messages.some((each) =>
        [name, node].every((end) => [each.source, each.target].includes(end))
      );
    pairs.push(...names.filter(talks).map((node) => [name, node]));
  }
  const shown = messages.filter((message) => showsHeartbeats || !isHeartbeat(message));
  return html`
    <svg class="stage" viewBox="0 0 ${WIDTH} ${HEIGHT}" role="group"
      aria-label="Nodes and messages">
      ${pairs.map(([one, other]) =>
        html`
          <${Link} from=${at[one]} to=${at[other]} isCut=${[
            isCut(one, other),
            isCut(other, one),
          ]} />
        `
      )}
      ${clients.map(({ name }) =>
        html`
          <${Client} name=${name} at=${at[name]} reached=${names.filter((node) =>
            !isCut(name, node)
          )}
            count=${names.length} />
        `
      )}
      ${nodes.map((node) =>
        html`
          <${Node} node=${node} at=${at[node.name]} names=${names}
            ...${button(`${node.name}: ${describe(node)}`, selected === node.name, () =>
              select(node.name))} />
        `
      )}
      <text class="note" x="150" y="10">
        ${picture.are_timers_stopped ? "The election timers are stopped." : ""}
      </text>
      ${shown.map((message) =>
        html`
          <${Message} key=${message.id} message=${message}
            at=${along(at[message.source], at[message.target], message.way, 10)}
            toward=${at[message.target]}
            ...${button(
              `${message.kind} from ${message.source} to ${message.target}`,
              selected === message.id,
              () => select(message.id),
            )} />
        `
      )}
    </svg>
  `;
}

export function describe(node) {
  if (node.condition === "down") return "down";
  return `${node.condition === "paused" ? "paused " : ""}${node.role}, term ${node.term}`;
}

function Link({ from, to, isCut: [isCutThere, isCutBack] }) {
  const [start, middle, end] = [0, 0.5, 1].map((part) => along(from, to, part));
  const line = html`<line x1=${start.x} y1=${start.y} x2=${end.x} y2=${end.y} />`;
  if (!isCutThere && !isCutBack) return html`<g class="link">${line}</g>`;
  const angle = Math.atan2(to.y - from.y, to.x - from.x) * 180 / Math.PI + (isCutThere ? 0 : 180);
  // A cross cuts both directions. An arrow that ends at a bar cuts one.
  const sign = isCutThere && isCutBack ? "M-6-6L6 6M-6 6L6-6" : "M-16 0H-2M-8-5L-2 0L-8 5M3-9V9";
  return html`
    <g class="link cut">
      ${line}<path d=${sign} transform="translate(${middle.x} ${middle.y}) rotate(${angle})" />
    </g>
  `;
}

function Client({ name, at, reached, count }) {
  const note = reached.length === count
    ? ""
    : reached.length
    ? `only ${reached.join(" ")}`
    : "cut off";
  return html`
    <g class="client" transform="translate(${at.x} ${at.y})">
      <rect x="-28" y="-17" width="56" height="34" rx="8" />
      <text>${name}</text>
      <text class="note bad" x="-28" y="30">${note}</text>
    </g>
  `;
}

function Node({ node, at, names, ...properties }) {
  const { name, role, term, condition, votes, timer } = node;
  const isDown = condition === "down", isAsking = role.endsWith("candidate");
  const granted = Object.values(votes).filter(Boolean).length;
  const majority = (names.length >> 1) + 1;
  const circle = 2 * Math.PI * TIMER_RADIUS;
  let note = [];
  const noun = `${role === "pre-candidate" ? "pre-vote" : "vote"}${granted === 1 ? "" : "s"}`;
  if (isDown) note = [];
  else if (isAsking) note = [`has ${granted} ${noun},`, `needs ${majority}`];
  else if (role === "leader") {
    note = names[1] ? ["won with", `${granted} of ${names.length} votes`] : [];
  } else if (node.voted_for) {
    note = [`voted for ${node.voted_for === name ? "itself" : node.voted_for}`];
  }
  if (node.has_slow_disk) note.push("(slow disk)");
  const lines = at.note.isNarrow ? note : [note.join(" ")];
  const dot = (voter, n) =>
    html`
      <circle class="vote ${votes[voter] ? "granted" : ""}" r="4" cy="33"
        cx=${10.5 * (n - (names.length - 1) / 2)} />
    `;
  return html`
    <g class="node ${isDown ? "" : role} ${condition}" transform="translate(${at.x} ${at.y})"
      ...${properties}>
      <circle class="selection" r=${RADIUS + 13} />
      ${timer !== null && html`
        <circle class="track" r=${TIMER_RADIUS} />
        <circle class="timer" r=${TIMER_RADIUS} transform="rotate(-90)"
          stroke-dasharray="${circle * timer} ${circle}" />
      `}
      <circle class="body" r=${RADIUS} />
      ${!isDown && role === "leader" &&
        html`<path class="crown" d="M-15-43L-19-61L-8-53L0-65L8-53L19-61L15-43Z" />`}
      <text class="title" y="-22">${name}</text>
      <text y="-1">${isDown ? "down" : condition === "paused" ? "paused" : role}</text>
      <text y="16">term ${term}</text>
      ${!isDown && role !== "follower" &&
        names.toSorted((a, b) => !!votes[b] - !!votes[a]).map(dot)}
    </g>
    <text class="note">
      ${lines.map((line, n) =>
        html`<tspan x=${at.x + at.note.x} y=${
          at.y + at.note.y - 15 * (lines.length - 1 - n)
        }>${line}</tspan>`
      )}
    </text>
  `;
}

function Message({ message, at, toward, ...properties }) {
  const word = shortened(message.word, 10), half = word ? 8 + 3.7 * word.length : 0;
  const colour = `var(--${COLOURS[message.kind] ?? message.kind}, var(--call))`;
  const angle = Math.atan2(toward.y - at.y, toward.x - at.x);
  // The arrowhead is at the edge of the label, on the side of the receiver.
  const [cos, sin] = [Math.cos(angle), Math.sin(angle)];
  const reach = Math.min((half + 1) / Math.abs(cos), 11 / Math.abs(sin));
  const kinds = [message.is_refusal && "refusal", message.is_lost && "lost"].filter(Boolean);
  return html`
    <g class="message ${kinds.join(" ")}" style="--colour: ${colour}"
      transform="translate(${at.x} ${at.y})" ...${properties}>
      <circle class="target" r="13" />
      ${word && !message.is_lost && html`
        <path class="head" d="M-3-7L9 0L-3 7Z" transform="rotate(${angle * 180 /
          Math.PI}) translate(${reach})" />
      `}
      ${word
        ? html`
          <rect x=${-half} y="-10" width=${2 * half} height="20" rx="8" />
          <text>${word}</text>
        `
        : html`<circle class="dot ${message.kind}" r="4.5" />`}
      ${message.is_lost &&
        html`<path class="cross" d=${word ? "M-9-9L9 9M-9 9L9-9" : "M-5-5L5 5M-5 5L5-5"} />`}
    </g>
  `;
}
