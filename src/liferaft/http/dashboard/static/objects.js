// The hosted objects: their methods with calls, errors and time, and their state as a tree.

import { useContext, useState } from "preact/hooks";
import { request, useData } from "./api.js";
import * as parts from "./parts.js";

const { Card, ChangeButton, duration, Failure, html, NONE, number, Permissions, quoted } = parts;

export function Objects() {
  const { data: objects, error } = useData("objects");
  const [chosen, setChosen] = useState();
  const object = objects?.find((each) => each.name === chosen) ?? objects?.[0];
  const choice = ({ name, methods }) =>
    html`
      <button type="button" aria-pressed=${name === object.name} onClick=${() => setChosen(name)}>
        ${name} <small>calls: ${number(methods.reduce((sum, each) => sum + each.calls, 0))}</small>
      </button>
    `;
  return html`
    <${Failure} error=${error} />
    ${objects?.length === 0 && html`<p class="empty">No node has reported its objects.</p>`}
    ${object && html`
      <div class="choices" role="group" aria-label="Objects">${objects.map(choice)}</div>
      <div class="columns">
        <${Methods} object=${object} />
        <${State} key=${object.name} name=${object.name} />
      </div>
    `}
  `;
}

function Methods({ object }) {
  const { allowChanges } = useContext(Permissions);
  const head = [
    "Method",
    "Kind",
    "#Calls",
    "#Errors",
    "#Mean time",
    ...allowChanges ? ["#Change"] : [],
  ];
  const row = (method) =>
    html`
      <tr key=${method.name}>
        <th scope="row" class="wide">
          <code title=${method.signature}><b>${method.name}</b>(${Object.keys(method.parameters)
            .join(", ")})</code>
          <div class="muted">${method.doc.replaceAll("`", "")}</div>
        </th>
        <td><span class="badge">${method.is_query ? "query" : "command"}</span></td>
        <td class="number">${number(method.calls)}</td>
        <td class="number">${method.errors
          ? html`<mark class="bad">${number(method.errors)}</mark>`
          : 0}</td>
        <td class="number">${method.calls ? duration(method.seconds / method.calls) : NONE}</td>
        ${allowChanges && html`
          <td class="number">
            <${ChangeButton} label="Call" change=${call(object, method)} />
          </td>
        `}
      </tr>
    `;
  const note = `version ${object.version}; counted since the nodes started`;
  return html`
    <${Card} title="Methods of ${object.name}" tools=${html`<span class="muted">${note}</span>`}>
      <${parts.Table} label="Table of the methods" head=${head}>${object.methods.map(row)}<//>
    <//>
  `;
}

function call(object, method) {
  const given = (values) => Object.entries(values).filter(([, text]) => text !== "");
  const json = (name, text) => asJson(text, method.parameters[name]);
  return {
    title: `Call ${object.name}.${method.name}`,
    text: `${method.signature}. Write each argument as JSON; a text needs no quotes.`,
    fields: Object.fromEntries(Object.keys(method.parameters).map((name) => [name, name])),
    path: `call/${encodeURIComponent(object.name)}/${encodeURIComponent(method.name)}`,
    showsResult: true,
    // The texts are joined, not parsed, because JavaScript would round large integers.
    body: (values) => `{${given(values).map(([name, text]) => `"${name}":${json(name, text)}`)}}`,
    command: (values) => {
      // The terminal takes a text without quotes only if it is not JSON itself.
      const word = (name, text) => quoted(isJson(text) ? json(name, text) : text);
      const options = given(values).map(([name, text]) => ` --${name} ${word(name, text)}`);
      return `liferaft call ${quoted(`${object.name}.${method.name}`)}${options.join("")}`;
    },
  };
}

/** The types whose values are strings in JSON. */
const TEXTS = ["str", "bytes", "bytearray", "memoryview", "UUID", "date", "time", "datetime"];

/** Return typed text as JSON, for a parameter that allows these `types`. */
function asJson(text, types) {
  if (!isJson(text)) return JSON.stringify(text);
  const value = JSON.parse(text);
  if (typeof value === "string" || (value === null && types.includes("None"))) return text;
  const takesOnlyText = types.every((type) => type === "None" || TEXTS.includes(type));
  return takesOnlyText ? JSON.stringify(text) : text;
}

function isJson(text) {
  try {
    JSON.parse(text);
    return true;
  } catch {
    return false;
  }
}

function State({ name }) {
  const { showData } = useContext(Permissions);
  const [reads, setReads] = useState(0);
  const tools = showData && html`
    <button type="button" onClick=${() => setReads(reads + 1)}>Read again</button>
  `;
  return html`
    <${Card} title="State" tools=${tools}>
      ${showData
        ? html`
          <div class="tree">
            <${Page} key=${reads} name=${name} path=${[]} start=${0}
              anchors=${[]} />
          </div>
        `
        : html`<p class="empty">Start the dashboard with <code>--show-data</code> to see the state.</p>`}
    <//>
  `;
}

const CHANGED = "the state has changed since these rows were read. Click “Read again”";

/**
 * Read a page of the state. A node finds a value by positions, which shift when an earlier key or
 * element is deleted. So afterwards this checks the `anchors`: the rows that lead to the page, from
 * the outermost on. Each is an `index` into the `items` that were read from a `source`.
 */
async function readState(source, anchors) {
  const page = await request(source);
  const fresh = await Promise.all(anchors.map((anchor) => request(anchor.source)));
  let isInUnnamed = false;
  for (const [level, { items, index, isNamed }] of anchors.entries()) {
    const now = fresh[level].items;
    const isSame = (item, at) => item.label === now[at]?.label && item.text === now[at].text;
    // A key identifies its value. An element of a list is known only by what it has shown.
    const isKept = isNamed ? items[index].label === now[index]?.label : isSame(items[index], index);
    if (!isKept || (isInUnnamed && !items.every(isSame))) throw new Error(CHANGED);
    isInUnnamed ||= !isNamed;
  }
  return page;
}

/** The children of one value from the position `start` on, and a button for the next page. */
function Page({ name, path, start, anchors, previous = [] }) {
  const source = `state?${new URLSearchParams({ object: name, path, start })}`;
  const read = () => readState(source, [...anchors, ...previous]);
  const { data, error, readWall } = useData(source, false, read);
  const [hasMore, setMore] = useState(false);
  if (!data) {
    return error ? html`<${Failure} error=${error} />` : html`<p class="muted">Reading…</p>`;
  }
  const { items } = data;
  const anchor = (index) => {
    const { label } = items[index];
    // Keys that are records all have the name of their class as their label.
    const isUnique = items.filter((item) => item.label === label).length === 1;
    return { source, items, index, isNamed: isUnique && label !== `${start + index}` };
  };
  const next = start + items.length;
  const age = duration(Math.round(Date.now() / 1000 - readWall));
  const note = `Read at ${parts.clock(readWall)}, ${age} ago. It does not update by itself, ` +
    "but each part is read when you open it.";
  return html`
    ${path.length === 0 && start === 0 && html`<p class="muted read">${note}</p>`}
    ${items.map((item, index) =>
      html`
        <${Item} name=${name} path=${[...path, start + index]} item=${item}
          anchors=${[...anchors, anchor(index)]} />
      `
    )}
    ${hasMore
      ? html`
        <${Page} name=${name} path=${path} start=${next} anchors=${anchors}
          previous=${[anchor(items.length - 1)]} />
      `
      : next < data.size && html`
        <button type="button" onClick=${() => setMore(true)}>Show more of ${number(
          data.size,
        )}</button>
      `}
  `;
}

function Item({ name, path, item, anchors }) {
  const [isOpen, setOpen] = useState(false);
  const line = html`<b>${parts.exact(item.label)}</b> <span class=${
    item.size ? "muted" : ""
  }>${item.text}</span>`;
  const page = html`<${Page} name=${name} path=${path} start=${0} anchors=${anchors} />`;
  return !item.size ? html`<div class="leaf">${line}</div>` : html`
    <details onToggle=${(event) => setOpen(event.target.open)}>
      <summary>${line}</summary>
      <div>${isOpen && page}</div>
    </details>
  `;
}
