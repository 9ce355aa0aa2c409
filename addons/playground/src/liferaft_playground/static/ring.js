// The ring of nodes, the clients at its left, and the messages between them.

import { html } from "./dashboard/parts.js";

const WIDTH = 620, HEIGHT = 420, RADIUS = 46, CLIENT_RADIUS = 26;
const TIMER_RADIUS = RADIUS + 7;

/** The places of the nodes in each size of cluster, and of their notes, away from the lines. */
const BELOW = { x: 0, y: 68 }, RIGHT = { x: 144, y: -30 };
const ABOVE = { x: 0, y: -76, isNarrow: true }, ABOVE_LEFT = { ...ABOVE, x: -18 };
const PLACES = {
  1: [[330, 150, BELOW]],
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

/** Whether two shapes touch. A shape has the points within `r` of a rectangle around its centre. */
function touches(one, other) {
  const gap = (axis, half) =>
    Math.max(0, Math.abs(one[axis] - other[axis]) - (one[half] ?? 0) - (other[half] ?? 0));
  return Math.hypot(gap("x", "halfWidth"), gap("y", "halfHeight")) < one.r + other.r;
}

const halfWidthOf = (text) => 3.7 * text.length;
const shapeOfText = ({ x, y, text }) => ({ x, y, halfWidth: halfWidthOf(text), r: 9 });

/**
 * Return the messages without the labels that would touch a `taken` shape or another label, in the
 * order of drawing. Highlighted messages get their labels first, and lost ones last.
 */
function withoutOverlaps(messages, taken) {
  const rank = (message) => message.focus ? 0 : message.is_lost ? 2 : 1;
  const shapes = [...taken], labelled = new Set();
  for (const message of messages.toSorted((one, other) => rank(one) - rank(other))) {
    const r = message.is_lost ? 18 : 11; // A lost message needs room for its cross.
    const shape = { ...shapeOfText({ ...message.at, text: message.word }), r };
    if (!message.word || shapes.some((each) => touches(each, shape))) continue;
    shapes.push(shape);
    labelled.add(message);
  }
  const dots = messages.filter((each) => !labelled.has(each));
  return [...dots.map((each) => ({ ...each, word: "" })), ...labelled];
}

/** Return the part of the stage that has nodes or clients, with room for their notes. */
function viewBox(places) {
  const range = (axis, margin, size) => {
    const values = places.map((place) => place[axis]);
    const start = Math.max(0, Math.min(...values) - margin);
    return [start, Math.min(size, Math.max(...values) + margin) - start];
  };
  const [x, width] = range("x", 90, WIDTH), [y, height] = range("y", 85, HEIGHT);
  return `${x} ${y} ${width} ${height}`;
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

/** With `select`, the reader can select a node or a message. */
export function Ring({ picture, scene, selected, select, showsHeartbeats }) {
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
  const notes = nodes.flatMap((node) => notesOf(node, at[node.name], names.length, scene));
  const cutPairs = pairs.filter(([one, other]) => isCut(one, other) || isCut(other, one));
  const crowns = nodes.filter((node) => node.role === "leader").map(({ name }) => at[name]);
  const taken = [
    ...names.map((name) => ({ ...at[name], r: RADIUS + (scene.highlight(name) ? 11 : 2) })),
    ...clients.map(({ name }) => ({ ...at[name], halfWidth: 20, halfHeight: 9, r: 8 })),
    ...crowns.map(({ x, y }) => ({ x, y: y - 54, halfWidth: 8, r: 11 })),
    ...notes.map(shapeOfText),
    ...cutPairs.map(([one, other]) => ({ ...along(at[one], at[other], 0.5), r: 7 })),
  ];
  // The cross of a cut link stands for the messages that are lost on it.
  const isShown = (each) =>
    (showsHeartbeats || !isHeartbeat(each)) && !(each.is_lost && isCut(each.source, each.target));
  const shown = messages.filter(isShown).map((each) => ({
    ...each,
    word: shortened(each.word, 10),
    at: along(at[each.source], at[each.target], each.way, 10),
    focus: scene.highlight(`message ${each.kind}`),
  }));
  const named = (id, label) =>
    select
      ? button(label, selected === id, () => select(id))
      : { role: "img", "aria-label": label };
  return html`
    <svg class="stage" viewBox=${viewBox([...nodes, ...clients].map(({ name }) => at[name]))}
      role="group" aria-label="Nodes and messages">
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
          <${Client} name=${name} at=${at[name]} focus=${scene.highlight(name)} count=${names
            .length}
            reached=${names.filter((node) => !isCut(name, node))} />
        `
      )}
      ${nodes.map((node) =>
        html`
          <${Node} node=${node} at=${at[node.name]} names=${names} scene=${scene}
            ...${named(node.name, `${node.name}: ${describe(node)}`)} />
        `
      )}
      ${notes.map(({ x, y, text, role }) =>
        html`<text class="note ${role}" x=${x} y=${y}>${text}</text>`
      )}
      ${withoutOverlaps(shown, taken).map((message) =>
        html`
          <${Message} key=${message.id} message=${message} toward=${at[message.target]}
            ...${named(
              message.id,
              `${message.kind} from ${message.source} to ${message.target}`,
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

function Client({ name, at, focus, reached, count }) {
  const note = reached.length === count
    ? ""
    : reached.length
    ? `only ${reached.join(" ")}`
    : "cut off";
  return html`
    <g class="client" transform="translate(${at.x} ${at.y})" data-focus=${focus}>
      <rect class="halo" x="-33" y="-22" width="66" height="44" rx="12" />
      <rect class="body" x="-28" y="-17" width="56" height="34" rx="8" />
      <text>${name}</text>
      <text class="note bad" x="-28" y="32">${note}</text>
    </g>
  `;
}

/** Return the lines of text beside a node, with their places. */
function notesOf(node, at, size, scene) {
  const { name, role, votes } = node;
  const granted = Object.values(votes).filter(Boolean).length;
  let note = [];
  const noun = `${role === "pre-candidate" ? "pre-vote" : "vote"}${granted === 1 ? "" : "s"}`;
  if (node.condition === "down" || !scene.shows("votes")) note = [];
  else if (role.endsWith("candidate")) {
    note = [`has ${granted} ${noun},`, `needs ${(size >> 1) + 1}`];
  } else if (role === "leader") note = size > 1 ? ["won with", `${granted} of ${size} votes`] : [];
  else if (node.voted_for) {
    note = [`voted for ${node.voted_for === name ? "itself" : node.voted_for}`];
  }
  if (node.has_slow_disk) note.push("(slow disk)");
  const lines = at.note.isNarrow || !note.length ? note : [note.join(" ")];
  const x = at.x + at.note.x, lastY = at.y + at.note.y;
  return lines.map((text, n) => ({ text, role, x, y: lastY - 15 * (lines.length - 1 - n) }));
}

function Node({ node, at, names, scene, ...properties }) {
  const { name, term, condition, votes, timer } = node;
  const isDown = condition === "down", role = scene.shows("roles") ? node.role : "server";
  const circle = 2 * Math.PI * TIMER_RADIUS;
  const dot = (voter, n) =>
    html`
      <circle class="vote ${votes[voter] ? "granted" : ""}" r="4" cy="33"
        cx=${10.5 * (n - (names.length - 1) / 2)} />
    `;
  return html`
    <g class="node ${isDown ? "" : role} ${condition}" transform="translate(${at.x} ${at.y})"
      data-focus=${scene.highlight(name)} ...${properties}>
      <circle class="selection halo" r=${RADIUS + 13} />
      ${timer !== null && html`
        <circle class="track" r=${TIMER_RADIUS} />
        <circle class="timer" r=${TIMER_RADIUS} transform="rotate(-90)" data-focus=${scene
          .highlight("timers")}
          stroke-dasharray="${circle * timer} ${circle}" />
      `}
      <circle class="body" r=${RADIUS} />
      ${!isDown && role === "leader" &&
        html`<path class="crown" d="M-15-43L-19-61L-8-53L0-65L8-53L19-61L15-43Z" />`}
      <text class="title" y="-22">${name}</text>
      <text y="-1">${isDown ? "down" : condition === "paused" ? "paused" : role}</text>
      ${scene.shows("roles") && html`<text y="16">term ${term}</text>`}
      ${scene.shows("votes") && !isDown && role !== "follower" &&
        names.toSorted((a, b) => !!votes[b] - !!votes[a]).map(dot)}
    </g>
  `;
}

function Message({ message, toward, ...properties }) {
  const { word, at } = message, half = 8 + halfWidthOf(word);
  const colour = `var(--${COLOURS[message.kind] ?? message.kind}, var(--call))`;
  const angle = Math.atan2(toward.y - at.y, toward.x - at.x);
  // The arrowhead or the cross is at the edge of the label, on the side of the receiver.
  const [cos, sin] = [Math.cos(angle), Math.sin(angle)];
  const margin = message.focus ? 5 : 1;
  const reach = Math.min((half + margin) / Math.abs(cos), (10 + margin) / Math.abs(sin));
  const ahead = word ? reach + 5 : 0;
  const kinds = [message.is_refusal && "refusal", message.is_lost && "lost"].filter(Boolean);
  return html`
    <g class="message ${kinds.join(" ")}" style="--colour: ${colour}"
      transform="translate(${at.x} ${at.y})" data-focus=${message.focus} ...${properties}>
      <rect class="halo" x=${-half - 6} y="-14" width=${2 * half + 12} height="28" rx="13" />
      <circle class="target" r="13" />
      ${word && !message.is_lost && html`
        <path class="head" d="M-3-7L9 0L-3 7Z" transform="rotate(${angle * 180 /
          Math.PI}) translate(${reach})" />
      `}
      ${word
        ? html`
          <rect class="body" x=${-half} y="-10" width=${2 * half} height="20" rx="8" />
          <text>${word}</text>
        `
        : html`<circle class="dot ${message.kind}" r="4.5" />`}
      ${message.is_lost &&
        html`<path class="cross" d="M-5-5L5 5M-5 5L5-5" transform="translate(${cos * ahead} ${
          sin * ahead
        })" />`}
    </g>
  `;
}
