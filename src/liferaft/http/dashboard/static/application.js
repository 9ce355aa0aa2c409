// The application on the first screen: its warnings, and a row for each class of actors and queue.

import { useMemo, useRef, useState } from "preact/hooks";
import { useData } from "./api.js";
import * as parts from "./parts.js";

const { html, linkTo, marked, NONE, number } = parts;

/** More warnings would push the classes and queues off the first screen. */
const WARNINGS_SHOWN = 4;
/** The rows that fit on the first screen of a laptop. */
const ROWS_VISIBLE = 10;
/** A rate is the mean over this many readings, which are two seconds apart. */
const RATE_READINGS = 5;
/** `QUEUES_MAX` in recipes/queue.py. */
const QUEUES_MAX = 100;

const KINDS_WITH_ERRORS = ["calls_failing", "actors_failing", "dead_letters", "dead_jobs"];
const VIEWS_OF_RECIPES = { ActorStore: "actors", JobQueue: "queues", KeyValue: "keys" };

/** One line for each warning, which opens to its advice. */
export function Warnings({ warnings }) {
  const [showsAll, setShowsAll] = useState(false);
  const shown = showsAll ? warnings : warnings.slice(0, WARNINGS_SHOWN);
  const line = (warning) => {
    const { kind, node, facts, cause } = warning;
    const page = pageOf(warning);
    const label = KINDS_WITH_ERRORS.includes(kind) ? "Show the error" : "Show the page";
    // The text would not do as a key: its numbers change, which would close the advice.
    return html`
      <div key=${[kind, node, facts.class, facts.queue, facts.recipe, facts.quota].join()}>
        <details>
          <summary>${parts.titleOf(warning)}</summary>
          ${cause && html`<p class="muted">${parts.sentence(cause)}</p>`}
          <${parts.Advice} problem=${warning} />
        </details>
        ${page && page !== location.hash && html`<a href=${page}>${label}</a>`}
      </div>
    `;
  };
  return html`
    <section class="warnings" aria-label="Warnings">
      ${shown.map(line)}
      ${warnings.length > WARNINGS_SHOWN && html`
        <div>
          <button type="button" onClick=${() => setShowsAll(!showsAll)}>
            ${showsAll ? "Show fewer" : `Show all ${warnings.length} warnings`}
          </button>
        </div>
      `}
    </section>
  `;
}

function pageOf({ kind, facts }) {
  if (facts.queue) return linkTo("queues", facts.queue);
  if (facts.class || kind === "volume_full") return linkTo("actors", facts.class);
  return VIEWS_OF_RECIPES[facts.recipe] && linkTo(VIEWS_OF_RECIPES[facts.recipe]);
}

export function Application({ isPast }) {
  const actors = useData("recipes/actors");
  const queues = useData("recipes/queue-status");
  const rows = [
    ...useRows(actors.data?.classes, classRow),
    ...useRows(queues.data, queueRow),
  ].sort((a, b) => hasTrouble(b) - hasTrouble(a) || a.name.localeCompare(b.name));
  // A cluster need not host these recipes.
  const error = [actors.error, queues.error].find((each) => each && each.status !== 404);
  const isRead = [actors, queues].every((each) => each.data || each.error?.status === 404);
  const tools = html`
    ${isPast && html`<mark>These stats are from now</mark>`}
    ${rows.length > ROWS_VISIBLE &&
      html`<span class="muted">${rows.length} rows; those with trouble come first</span>`}
    ${queues.data?.length === QUEUES_MAX && html`<a href="#queues">All queues</a>`}
  `;
  const head = ["Name", "Kind", "#Workers", "#Rate/s", "#Waiting", "#Failing", "#Dead", "#Size"];
  return html`
    <div class="application">
      <${parts.Card} title="Actors and queues" tools=${tools}>
        <${parts.Failure} error=${error} />
        ${rows.length > 0
          ? html`<${parts.Table} label="Table of the application" head=${head}>${
            rows.map(tableRow)
          }<//>`
          : !error && html`<p class="empty">${isRead ? emptyText(actors, queues) : "Reading…"}</p>`}
      <//>
    </div>
  `;
}

/** Say how a row appears. A cluster without the recipe refuses workers, or jobs. */
function emptyText(actors, queues) {
  if (!actors.data && !queues.data) return "This cluster hosts neither actors nor job queues.";
  return [
    "There are none. ",
    queues.data && "A queue appears with its first job. ",
    actors.data && html`A class appears with <code>liferaft worker MODULE:CLASS</code>.`,
  ];
}

function classRow(stats) {
  const { name, workers, retrying, recent_calls, recent_failures } = stats;
  return {
    name,
    kind: "actors",
    link: linkTo("actors", name),
    workers,
    total: stats.completed + stats.failures,
    waiting: stats.mails,
    retrying,
    failedCalls: recent_failures > 0 && `${recent_failures} of ${recent_calls} calls`,
    dead: stats.dead_letters,
    sizeBytes: stats.size_bytes,
  };
}

function queueRow({ counts, workers, attempts, retrying, size_bytes }) {
  return {
    name: counts.queue,
    kind: "queue",
    link: linkTo("queues", counts.queue),
    workers,
    total: attempts,
    waiting: counts.ready,
    retrying,
    dead: counts.dead,
    sizeBytes: size_bytes,
  };
}

/** Return the rows of the newest reading, each with the `rate` at which its `total` has grown. */
function useRows(items, rowOf) {
  const readings = useRef([]);
  return useMemo(() => {
    const rows = items?.map(rowOf) ?? [];
    const time = performance.now() / 1000;
    const earlier = readings.current.slice(-RATE_READINGS);
    const totals = new Map(rows.map((row) => [row.name, row.total]));
    readings.current = [...earlier, { time, totals }];
    return rows.map((row) => {
      // A total can begin again at 0.
      const first = earlier.find((each) => each.totals.get(row.name) <= row.total);
      const rate = first && (row.total - first.totals.get(row.name)) / (time - first.time);
      return { ...row, rate };
    });
  }, [items]);
}

function lacksWorker(row) {
  return row.workers === 0 && row.waiting + row.retrying > 0;
}

function hasTrouble(row) {
  return Boolean(row.failedCalls || row.retrying || row.dead || lacksWorker(row));
}

function tableRow(row) {
  const failing = [row.failedCalls, row.retrying && `${number(row.retrying)} retrying`]
    .filter(Boolean).join(", ");
  const cells = [
    lacksWorker(row) ? marked("none", true) : number(row.workers),
    row.rate?.toLocaleString("en", { maximumFractionDigits: row.rate < 10 ? 1 : 0 }) ?? NONE,
    number(row.waiting),
    marked(failing || 0, failing),
    marked(number(row.dead), row.dead),
    parts.size(row.sizeBytes),
  ];
  return html`
    <tr key=${row.link}>
      <th scope="row" class="wide"><a href=${row.link}>${parts.exact(row.name)}</a></th>
      <td class="muted">${row.kind}</td>
      ${cells.map((cell) => html`<td class="number">${cell}</td>`)}
    </tr>
  `;
}
