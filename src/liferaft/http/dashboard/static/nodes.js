// The nodes side by side, and the connections between them.

import { useContext } from "preact/hooks";
import * as parts from "./parts.js";

const { Card, ChangeButton, duration, html, Icon, NONE, number, quoted, size } = parts;

/**
 * The rows: a label, the value of a node that has answered at some time, and when a value that
 * differs from the leader's is marked. Indexes always differ a little under load, so they are
 * marked only for a node that is not up to date.
 */
const ROWS = [
  ["Term", (node) => node.status.current_term, "always"],
  ["Leader seen", (node) => node.status.leader ?? "none", "always"],
  ["Last index", (node) => number(node.status.last_index), "if behind"],
  ["Commit index", (node) => number(node.status.commit_index), "if behind"],
  ["Applied index", (node) => number(node.status.applied_index), "if behind"],
  ["Lag", (node) => number(node.lag), "if behind"],
  ["Last contact", (_, member) => member?.is_leader ? NONE : duration(member?.silence)],
  ["Sync time p99", (node) => duration(node.sync_p99)],
  ["Free disk", (node) => size(node.status.disk_free_bytes)],
  ["Memory", (node) => size(node.status.memory_bytes)],
  [
    "Last snapshot",
    ({ status }) => status.snapshot_index ? `at ${number(status.snapshot_index)}` : "none",
  ],
  ["Running for", (node) => duration(Math.round(node.status.uptime))],
  [
    "Versions",
    (node) => `${node.status.release}, Python ${node.status.versions.environment.python}`,
    "always",
  ],
];

export function Nodes({ moment: { nodes, status, sample } }) {
  const { allowChanges } = useContext(parts.Permissions);
  const memberOf = (node) => status.membership?.members.find((each) => each.node_id === node.name);
  const leader = nodes.find((node) => node.name === status.leader);
  const cell = (node, [, valueOf, marked]) => {
    const member = memberOf(node);
    const value = node.status ? valueOf(node, member) : NONE;
    const isCompared = marked === "always" || (marked && member?.state !== "up to date");
    const differs = isCompared && leader && node.status && value !== valueOf(leader, member);
    return html`
      <td class=${node.problem ? "silent" : ""}>
        ${differs ? html`<mark title="Differs from the leader">${value}</mark>` : value}
      </td>
    `;
  };
  const tools = leader && html`
    <${ChangeButton} label="Add a node" change=${ADD} />
    <${ChangeButton} label="Snapshot" change=${snapshot(leader)} />
  `;
  return html`
    <${Card} title="Nodes" tools=${tools}>
      ${nodes.length === 0 ? html`<p class="empty">No node has answered yet.</p>` : html`
        <div class="scroll" role="region" aria-label="Table of the nodes" tabindex="0">
          <table class="nodes" style=${{ "--nodes": nodes.length }}>
            <thead>
              <tr><td></td>${nodes.map((node) => heading(node, memberOf(node), sample))}</tr>
            </thead>
            <tbody>
              ${ROWS.map((row) =>
                html`
                  <tr><th scope="row">${row[0]}</th>${nodes.map((node) => cell(node, row))}</tr>
                `
              )}
              ${allowChanges && leader && html`
                <tr><th scope="row">Changes</th>${nodes.map((node) => changes(memberOf(node)))}</tr>
              `}
            </tbody>
          </table>
        </div>
      `}
    <//>
  `;
}

function heading(node, member, sample) {
  const age = node.seen_wall && duration(Math.round(sample.time_wall - node.seen_wall));
  const [kind, state] = node.problem
    ? ["bad", age ? `no answer for ${age}` : "no answer"]
    : member
    ? [member.state === "up to date" && !member.problem ? "good" : "warning", member.state]
    : ["warning", sample.leader ? "not a member" : "no leader"];
  const role = member && member.kind !== "voter" ? member.kind : node.status?.role;
  return html`
    <th scope="col" class=${node.problem ? "silent" : ""}>
      <div class="name">
        ${node.name}
        ${!node.problem &&
          html`<span class="badge ${role === "leader" ? role : ""}">${role}</span>`}
      </div>
      <div class="address">${node.address}</div>
      <div class="state"><${Icon} kind=${kind} /><span>${state}</span></div>
    </th>
  `;
}

function changes(member) {
  if (!member) return html`<td></td>`;
  const name = member.node_id;
  const button = (label, kind, title, text, command) => {
    const body = () => JSON.stringify({ name });
    const change = { title, text, body, path: `changes/${kind}` };
    change.command = () => `liferaft ${command} ${quoted(name)}`;
    return html`<${ChangeButton} label=${label} change=${change} />`;
  };
  const mayLead = member.kind === "voter" && !member.is_leader && member.state === "up to date";
  return html`
    <td>
      <div class="tools">
        ${mayLead &&
          button("Make leader", "transfer", `Make ${name} the leader`, TRANSFER, "transfer --to")}
        ${member.kind === "learner" &&
          button("Promote", "promote", `Promote ${name}`, PROMOTE, "member promote")}
        ${button("Remove", "remove", `Remove ${name}`, REMOVE, "member remove")}
      </div>
    </td>
  `;
}

const TRANSFER = "Commands wait for a moment. None is lost.";
const PROMOTE = "The learner becomes a voter as soon as it has the whole log.";
const REMOVE = "The node’s process ends, and its name cannot be used again.";

const ADD = {
  title: "Add a node",
  text: "Start the new node with --join first. It votes as soon as it has the whole log.",
  fields: { name: "Name", address: "Address", replaces: "Voter that it replaces (optional)" },
  path: "changes/add",
  body: JSON.stringify,
  command: ({ name, address, replaces }) => {
    const words = [replaces ? `replace ${quoted(replaces)}` : "add"];
    return `liferaft member ${words} ${quoted(name || "NAME")} ${quoted(address || "ADDRESS")}`;
  },
};

function snapshot(leader) {
  return {
    title: "Take a snapshot",
    text: "The leader stores its state, and can then delete older parts of its log.",
    path: "changes/snapshot",
    body: () => "{}",
    command: () => `liferaft call ${quoted(leader.address)} _node.take_snapshot`,
  };
}

const SIDE = 300;
const NODE_RADIUS = 25;

/** The nodes on a circle with one arrow for each direction, and the same facts as a table. */
export function Links({ moment: { nodes, status } }) {
  const linkOf = (from, to) => from.problem ? undefined : from.status.peers[to.name];
  const places = nodes.map((_, index) => {
    const angle = 2 * Math.PI * index / nodes.length;
    const radius = nodes.length > 1 ? 105 : 0;
    return { x: SIDE / 2 + radius * Math.sin(angle), y: SIDE / 2 - radius * Math.cos(angle) };
  });
  const top = Math.min(...places.map((place) => place.y)) - NODE_RADIUS - 12;
  const height = Math.max(...places.map((place) => place.y)) + NODE_RADIUS + 12 - top;
  const arrows = nodes.flatMap((from, row) =>
    nodes.map((to, column) => {
      const link = linkOf(from, to);
      return link && arrow(places[row], places[column], link);
    })
  );
  const circle = (node, index) =>
    html`
      <g class="node ${node.problem ? "silent" : node.name === status.leader ? "leader" : ""}">
        <circle cx=${places[index].x} cy=${places[index].y} r=${NODE_RADIUS} />
        <text x=${places[index].x} y=${places[index].y}>${shortName(node.name)}</text>
      </g>
    `;
  const cell = (from, to) => {
    const link = linkOf(from, to);
    if (!link) return html`<td class="number muted">${from === to ? NONE : "unknown"}</td>`;
    const failed = html`<mark class="bad" title=${link.cause}>✕ fails</mark>`;
    return html`<td class="number">${link.failure ? failed : duration(link.round_trip)}</td>`;
  };
  return html`
    <${Card} title="Connections" tools=${html`<span class="muted">round-trip time</span>`}>
      ${nodes.length < 2 ? html`<p class="empty">There are no other nodes.</p>` : html`
        <svg class="ring" viewBox="0 ${top} ${SIDE} ${height}" aria-hidden="true">
          ${arrows}${nodes.map(circle)}
        </svg>
        <${parts.Table} label="Table of the connections" isMatrix head=${[
          "From",
          ...nodes.map((node) => `#to ${node.name}`),
        ]}>
          ${nodes.map((from) =>
            html`
              <tr><th scope="row">${from.name}</th>${nodes.map((to) => cell(from, to))}</tr>
            `
          )}
        <//>
      `}
    <//>
  `;
}

function shortName(name) {
  return name.length > 6 ? `…${name.replace(/\.[0-9a-f]{4}$/, "").slice(-4)}` : name;
}

function arrow(from, to, link) {
  const length = Math.hypot(to.x - from.x, to.y - from.y);
  const degrees = Math.atan2(to.y - from.y, to.x - from.x) * 180 / Math.PI;
  const [start, end] = [NODE_RADIUS + 7, length - NODE_RADIUS - 7];
  return html`
    <g class="arrow ${link.failure ? "bad" : ""}" transform="translate(${from.x} ${from
      .y}) rotate(${degrees})">
      <path class="shaft" d="M${start} 6H${end}" />
      <path d="M${end - 6} 2L${end} 6L${end - 6} 10" />
    </g>
  `;
}
