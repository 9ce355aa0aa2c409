// The log of each node, and the state that it has computed from the log.

import { useLayoutEffect, useRef } from "preact/hooks";
import { Card, html } from "./dashboard/parts.js";

const STATUS = {
  memory: "in memory",
  synced: "on disk",
  committed: "committed",
  applied: "committed and applied",
};
const TERM_COLOURS = 5;

function Entry({ entry: { index, term, label, status }, isFolded, scene }) {
  const kind = label.is_call ? "call" : "bookkeeping";
  const check = scene.shows("commits") && status === "applied" && !isFolded ? " ✓" : "";
  return html`
    <div class="entry ${status} ${kind} term-${term % TERM_COLOURS} ${isFolded ? "folded" : ""}"
      title="${label.text}; term ${term}; ${STATUS[status]}"
      data-focus=${scene.highlight(kind, `entry ${label.word}`, `entry ${index}`)}>
      ${scene.shows("roles") && html`<small>t${term}${check}</small>`}
      <span class=${isFolded ? "unseen" : "word"}>${label.word}</span>
      <span class="unseen">, ${STATUS[status]}</span>
    </div>
  `;
}

export function Logs({ nodes, scene }) {
  const indexes = nodes.flatMap((node) => node.log.map((cell) => cell.index));
  const last = Math.max(1, ...indexes, ...nodes.map((node) => node.base_index));
  // Keep one column for the snapshots.
  const bases = nodes.map((node) => node.base_index).filter(Boolean);
  const first = Math.max(last - 39, Math.min(last, ...indexes, ...bases));
  const columns = Array.from({ length: last - first + 1 }, (_, n) => first + n);
  // Bookkeeping stays readable where it competes with a call for an index, as in Figure 8.
  const calls = nodes.flatMap((node) => node.log.filter((cell) => cell.label.is_call));
  const isFolded = (index) =>
    !scene.shows("bookkeeping") && !calls.some((cell) => cell.index === index);
  const key = (kind, text) => html`<span><span class="key ${kind}"></span> ${text}</span>`;
  const legend = [
    columns.some(isFolded) && key("folded", "bookkeeping"),
    scene.shows("commits") && [
      key("memory", "in memory"),
      key("synced", "on disk"),
      key("committed", "committed"),
      html`<span>✓ applied</span>`,
    ],
  ];
  const box = useRef();
  useLayoutEffect(() => void (box.current.scrollLeft = box.current.scrollWidth), [first, last]);
  const row = (node) => {
    const covered = node.base_index - first + 1;
    const isLeader = scene.shows("roles") && node.condition !== "down" && node.role === "leader";
    const cell = (index) => {
      const entry = node.log.find((each) => each.index === index);
      return html`<td>${
        entry && html`<${Entry} entry=${entry} isFolded=${isFolded(index)} scene=${scene} />`
      }</td>`;
    };
    return html`
      <tr class=${node.condition} data-focus=${scene.highlight(`log ${node.name}`)}>
        <th scope="row">${node.name}${isLeader ? " ♛" : ""}</th>
        ${covered > 0 && html`
          <td colspan=${covered}>
            <div class="entry snapshot" data-focus=${scene.highlight("snapshots")}>
              <small>to ${node.base_index}</small>${covered > 1 ? "snapshot" : "snap"}
            </div>
          </td>
        `}
        ${columns.slice(Math.max(0, covered)).map(cell)}
      </tr>
    `;
  };
  return html`
    <${Card} title="Logs" tools=${html`<div class="legend">${legend}</div>`}>
      <div class="scroll logs" ref=${box} role="region" aria-label="Entries" tabindex="0"
        data-focus=${scene.highlight("logs")}>
        <table>
          <thead>
            <tr><th scope="col">index</th>${columns.map((index) =>
              html`<th scope="col">${index}</th>`
            )}</tr>
          </thead>
          <tbody>${nodes.map(row)}</tbody>
        </table>
      </div>
      <//>
  `;
}

/** A list whose end stays in view. With `onDone`, the reader can mark an item as done. */
export function Rows({ rows, label, empty, focus, onDone }) {
  const list = useRef();
  useLayoutEffect(() => void (list.current.scrollTop = list.current.scrollHeight), [
    rows.at(-1)?.id,
  ]);
  const item = ({ id, text, is_done }) =>
    html`
      <li key=${id} class=${is_done ? "done" : ""}>
        ${onDone && !is_done
          ? html`<button type="button" title="Mark as done" onClick=${() =>
            onDone(id)}>${text}</button>`
          : text}
      </li>
    `;
  return html`
    <ul class="rows" ref=${list} aria-label=${label} tabindex=${rows.length > 6 ? 0 : null}
      data-focus=${focus}>
      ${rows.length ? rows.map(item) : html`<li class="nothing">${empty}</li>`}
    </ul>
  `;
}

export function States({ nodes, scene, isTodoList }) {
  return html`
    <${Card} title=${isTodoList ? "Each node's list" : "Each node's state"}>
      <div class="states" data-focus=${scene.highlight("lists")}>
        ${nodes.map(({ name, rows, condition }) =>
          html`
            <h3>${name}</h3>
            <${Rows} rows=${rows} label="State of ${name}" focus=${scene.highlight(`list ${name}`)}
              empty=${condition === "down" ? "down" : "empty"} />
          `
        )}
      </div>
      <//>
  `;
}
