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

function Entry({ term, label, status }) {
  const colour = `term-${term % TERM_COLOURS} ${label.is_call ? "call" : ""}`;
  return html`
    <div class="entry ${status} ${colour}" title="${label.text}; term ${term}; ${STATUS[status]}">
      <small>t${term}${status === "applied" ? " ✓" : ""}</small>${label.word}
      <span class="unseen">, ${STATUS[status]}</span>
    </div>
  `;
}

export function Logs({ nodes }) {
  const indexes = nodes.flatMap((node) => node.log.map((cell) => cell.index));
  const last = Math.max(1, ...indexes, ...nodes.map((node) => node.base_index));
  // Keep one column for the snapshots.
  const bases = nodes.map((node) => node.base_index).filter(Boolean);
  const first = Math.max(last - 39, Math.min(last, ...indexes, ...bases));
  const columns = Array.from({ length: last - first + 1 }, (_, n) => first + n);
  const box = useRef();
  useLayoutEffect(() => void (box.current.scrollLeft = box.current.scrollWidth), [first, last]);
  const row = (node) => {
    const covered = node.base_index - first + 1;
    const cell = (index) => {
      const entry = node.log.find((each) => each.index === index);
      return html`<td>${entry && html`<${Entry} ...${entry} />`}</td>`;
    };
    return html`
      <tr class=${node.condition}>
        <th scope="row">${node.name}${node.condition !== "down" && node.role === "leader"
          ? " ♛"
          : ""}</th>
        ${covered > 0 && html`
          <td colspan=${covered}>
            <div class="entry snapshot"><small>to ${node.base_index}</small>${covered > 1
              ? "snapshot"
              : "snap"}</div>
          </td>
        `}
        ${columns.slice(Math.max(0, covered)).map(cell)}
      </tr>
    `;
  };
  return html`
    <${Card} title="Logs" tools=${html`
      <span class="key memory"></span>in memory <span class="key synced"></span>on disk
      <span class="key committed"></span>committed <span>✓ applied</span>
    `}>
      <div class="scroll logs" ref=${box} role="region" aria-label="Entries" tabindex="0">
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
export function Rows({ rows, label, empty, onDone }) {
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
    <ul class="rows" ref=${list} aria-label=${label} tabindex=${rows.length > 6 ? 0 : null}>
      ${rows.length ? rows.map(item) : html`<li class="nothing">${empty}</li>`}
    </ul>
  `;
}

export function States({ nodes, isTodoList }) {
  return html`
    <${Card} title=${isTodoList ? "Each node's list" : "Each node's state"}>
      <div class="states">
        ${nodes.map(({ name, rows, condition }) =>
          html`
            <h3>${name}</h3>
            <${Rows} rows=${rows} label="State of ${name}" empty=${condition === "down"
              ? "down"
              : "empty"} />
          `
        )}
      </div>
      <//>
  `;
}
