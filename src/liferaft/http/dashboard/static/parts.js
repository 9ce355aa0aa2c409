// Formats and small components that all views share. Preact inserts each value as text.

import { createContext, h } from "preact";
import { useContext, useEffect, useRef, useState } from "preact/hooks";
import htm from "htm";
import { requestText, useData } from "./api.js";

export const html = htm.bind(h);

/** What the dashboard may do, and `confirm(change)`, which opens the `ChangeDialog`. */
export const Permissions = createContext({});

export const NONE = "–";

export function number(value) {
  return value == null ? NONE : Math.round(value).toLocaleString("en");
}

export function duration(seconds) {
  if (seconds == null) return NONE;
  const units = [[86400, "d"], [3600, "h"], [60, "min"], [1, "s"], [1e-3, "ms"], [1e-6, "µs"]];
  const [size, unit] = units.find(([size]) => seconds >= size) ?? [1, "s"];
  const value = seconds / size;
  return `${Number(value.toFixed(value < 10 && size <= 1 ? 1 : 0))}\u00a0${unit}`;
}

export function size(bytes) {
  if (bytes == null) return NONE;
  const power = Math.min(4, Math.floor(Math.log2(Math.max(1, bytes)) / 10));
  const value = bytes / 1024 ** power;
  const unit = ["B", "KiB", "MiB", "GiB", "TiB"][power];
  return `${value.toFixed(power && value < 10 ? 1 : 0)}\u00a0${unit}`;
}

export function clock(timeWall) {
  return new Date(1000 * timeWall).toLocaleTimeString("en-GB");
}

export function date(timeWall) {
  return timeWall == null ? NONE : new Date(1000 * timeWall).toLocaleString("sv");
}

/** Return the text with a capital letter and a full stop. A node's name keeps its spelling. */
export function sentence(text) {
  const isWord = /^[a-z]+[ ,]|^wait:/.test(text);
  return `${isWord ? text[0].toUpperCase() + text.slice(1) : text}${/[.?]$/.test(text) ? "" : "."}`;
}

/** Return a word of a shell command. */
export function quoted(word) {
  return /^[\w.:@/][\w.:@/=-]*$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`;
}

/** Spaces that a reader cannot count, and characters that are invisible or look like a space. */
const UNCLEAR = /^ +| +$| {2,}|(?! )[\p{C}\p{Z}\p{Default_Ignorable_Code_Point}␣]/gu;

/** Return a key or a name in quotes, with a visible sign for each unclear character. */
export function literal(text) {
  const escaped = (found) =>
    found.split("").map((unit) =>
      unit === " " ? "␣" : `\\u${unit.charCodeAt(0).toString(16).padStart(4, "0")}`
    ).join("");
  const inner = JSON.stringify(text).slice(1, -1).replace(UNCLEAR, escaped);
  // An accent can be part of its letter or follow it, and both look the same.
  return `"${text === text.normalize() ? inner : inner.replace(/[^ -~␣]/g, escaped)}"`;
}

/** Return a key or a name so that no other one looks the same. Most need no quotes. */
export function exact(text) {
  const isClear = /^[^"]/.test(text) && text.search(UNCLEAR) < 0 && text === text.normalize();
  return isClear ? text : literal(text);
}

/** Lay out JSON, or lines of it, without parsing, which would round large integers. */
function indented(json) {
  let depth = 0;
  const newLine = () => `\n${"  ".repeat(depth)}`;
  return json.replace(/"[^"\\]*(?:\\.[^"\\]*)*"|\[\]|\{\}|[[\]{},:]/g, (token) => {
    if (token.length > 1) return token;
    if (token === ":") return ": ";
    if ("[{".includes(token)) depth += 1;
    if ("]}".includes(token)) depth -= 1;
    return "]}".includes(token) ? newLine() + token : token + newLine();
  });
}

/** Return the link to a view, or to the page of one class or queue in it. */
export function linkTo(view, name) {
  return name ? `#${view}?${new URLSearchParams({ name })}` : `#${view}`;
}

/** The inverse of `linkTo`. */
export function placeOf(hash) {
  const [view, query] = hash.slice(1).split("?");
  return { view, item: new URLSearchParams(query).get("name") };
}

export function marked(text, isMarked) {
  return isMarked ? html`<mark class="bad">${text}</mark>` : text;
}

const ICONS = {
  good: "M7 12.5l3.5 3.5L17 9",
  warning: "M12 7v6M12 17v.01",
  bad: "M8.5 8.5l7 7M15.5 8.5l-7 7",
  unknown: "M8 12h8",
};

/** Each state has its own shape, so that colour is never the only sign. */
export function Icon({ kind }) {
  return html`
    <svg class="icon ${kind}" viewBox="0 0 24 24" aria-hidden="true">
      <circle cx="12" cy="12" r="12" />
      <path d=${ICONS[kind]} />
    </svg>
  `;
}

export function Card({ title, tools, children }) {
  return html`
    <section class="card">
      <header><h2>${title}</h2><div class="tools">${tools}</div></header>
      ${children}
    </section>
  `;
}

/**
 * A table. A heading that begins with # has numbers. On a narrow screen, each row becomes a block
 * in which the cells have their headings, unless the table `isMatrix` or has few columns.
 */
export function Table({ label, head, isMatrix, children }) {
  const titles = head.map((text) => text.replace(/^#/, ""));
  const heading = (text, index) =>
    html`<th scope="col" class=${text[0] === "#" ? "number" : ""}>${titles[index]}</th>`;
  const style = Object.fromEntries(
    titles.map((text, index) => [`--heading-${index + 1}`, JSON.stringify(text)]),
  );
  return html`
    <div class="scroll" role="region" aria-label=${label} tabindex="0">
      <table class=${head.length > 2 && !isMatrix ? "stacks" : ""} style=${style}>
        <thead>
          <tr>${head.map(heading)}</tr>
        </thead>
        <tbody>${children}</tbody>
      </table>
    </div>
  `;
}

/** A stored text. Of a long one, `text` has only the `start`, and the `path` of the whole. */
export function Stored({ text }) {
  const [opened, setOpened] = useState(null);
  const isOpen = opened === text.path;
  const { data: whole, error } = useData(isOpen ? text.path : null, false);
  if (!text.path) return text;
  return html`
    ${whole ? html`<span class="whole" tabindex="0">${whole}</span>` : `${text.start}… `}
    <button type="button" class="more" onClick=${() => setOpened(isOpen ? null : text.path)}>
      ${isOpen ? "Show less" : `Show all ${number(text.length)} characters`}
    </button>
    <${Failure} error=${error} />
  `;
}

export function Command({ text }) {
  const [isCopied, setCopied] = useState(false);
  const copy = () => navigator.clipboard.writeText(text).then(() => setCopied(true));
  return html`
    <div class="command">
      <code>${text}</code>
      <button type="button" onClick=${copy} onBlur=${() => setCopied(false)}>
        ${isCopied ? "Copied" : "Copy"}
      </button>
    </div>
  `;
}

export function Problems({ problems }) {
  return problems.length > 0 && html`<ul class="problems">${problems.map(problemItem)}</ul>`;
}

function problemItem(problem) {
  return html`
    <li key=${titleOf(problem)}>
      <div>
        <strong>${titleOf(problem)}</strong>
        ${problem.cause && html`<p class="muted">${sentence(problem.cause)}</p>`}
      </div>
      <${Advice} problem=${problem} />
    </li>
  `;
}

export function titleOf(problem) {
  return sentence(problem.node ? `${problem.node}: ${problem.text}` : problem.text);
}

export function Advice({ problem }) {
  return problem.action && html`
    <div>
      <p>${sentence(problem.action)} <a href="guide#${problem.section}">Read the guide</a></p>
      ${problem.command && html`<${Command} text=${problem.command} />`}
    </div>
  `;
}

export function Failure({ error }) {
  return error && html`
    <p class="failure" role="alert"><${Icon} kind="bad" /><span>${sentence(
      error.message,
    )}</span></p>
  `;
}

/** A button that asks before it makes a change. It exists only with --allow-changes. */
export function ChangeButton({ label, change }) {
  const { allowChanges, confirm } = useContext(Permissions);
  return allowChanges && html`
    <button type="button" aria-label=${change.title} onClick=${() => confirm(change)}>
      ${label}
    </button>
  `;
}

const NO_ANSWER =
  "the connection to the dashboard failed, so this may or may not have been done. Check that first";

/**
 * Asks whether to make a change. A change has a `title`, a `text`, the `path` to which it posts,
 * its input `fields` with their labels, and functions from their values to the `body` of the
 * request and to the equivalent `command`. A `difference` says how that command differs.
 *
 * A change can `run` its own requests instead, and return a report. If it must first find out what
 * it concerns, `prepare` returns the properties that it lacks until then.
 */
export function ChangeDialog({ change: given, onClose }) {
  const dialog = useRef();
  const { confirm } = useContext(Permissions);
  const [change, setChange] = useState(given);
  const [values, setValues] = useState(change.values ?? {});
  const [state, setState] = useState({ error: change.error });
  useEffect(() => {
    dialog.current.showModal();
    change.prepare?.().then(
      (found) => setChange({ ...change, ...found, prepare: undefined }),
      (error) => setState({ error }),
    );
  }, []);

  // A quick change has ended before the second click of a double click, or before a held key
  // repeats. That click can also hit another button, because the dialog has just opened or grown.
  const ignoreRepeated = (event) => {
    const isClick = event.detail > 1 && event.target.closest("button");
    if (!isClick && !(event.repeat && event.key === "Enter")) return;
    event.preventDefault();
    event.stopPropagation();
  };
  const submit = async (event) => {
    event.preventDefault();
    setState({ isRunning: true });
    try {
      const result = await (change.run?.() ?? requestText(change.path, change.body(values)));
      if (change.showsResult) setState({ result: indented(result) || "The stream was empty." });
      else if (change.run && result) setState({ report: result });
      else dialog.current?.close();
    } catch (failure) {
      const error = failure.status ? failure : new Error(NO_ANSWER);
      // The operator may have closed the dialog while it waited, and must still see the failure.
      if (dialog.current) setState({ error });
      else confirm({ ...change, values, error });
    }
  };
  const field = ([name, label]) => {
    const onInput = (event) => setValues({ ...values, [name]: event.target.value });
    return html`<label>${label}<input value=${values[name] ?? ""} onInput=${onInput} /></label>`;
  };
  return html`
    <dialog ref=${dialog} onClose=${onClose} aria-labelledby="change-title"
      onClickCapture=${ignoreRepeated} onKeyDownCapture=${ignoreRepeated}>
      <form onSubmit=${submit}>
        <h2 id="change-title">${change.title}</h2>
        <p>${change.text}</p>
        ${Object.entries(change.fields ?? {}).map(field)}
        <p class="muted">${change.difference ?? "The same from a terminal"}:</p>
        <${Command} text=${change.command(values)} />
        <${Failure} error=${state.error} />
        ${state.result && html`<pre role="status" tabindex="0">${state.result}</pre>`}
        ${state.report && html`<p role="status"><b>${state.report}</b></p>`}
        <footer>
          <button type="button" autofocus=${!change.fields} onClick=${() => dialog.current.close()}>
            ${Object.values(state).some(Boolean) ? "Close" : "Cancel"}
          </button>
          <button class="primary" disabled=${Boolean(
            state.isRunning || state.report || change.prepare,
          )}>
            ${state.isRunning ? "Waiting…" : "Confirm"}
          </button>
        </footer>
      </form>
    </dialog>
  `;
}
