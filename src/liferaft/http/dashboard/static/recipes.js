// The contents of the recipes: locks, queues, schedules and keys.

import { useContext, useEffect, useState } from "preact/hooks";
import { request, requestText, useData } from "./api.js";
import * as parts from "./parts.js";

const { ChangeButton, date, exact, html, NONE, number, Permissions, quoted } = parts;

const HIDDEN = html`<span class="muted" title="Start the dashboard with --show-data">hidden</span>`;

const HIDDEN_ERROR = html`
  <span class="muted">hidden: start the dashboard with <code>--show-data</code></span>
`;

export const NOT_HOSTED = html`
  <p
    class="empty">The cluster does not host this recipe. Start the nodes with <code>--recipes</code>.</p>
`;

/** Return a stored text, which is null without --show-data. */
export function stored(text, hidden = HIDDEN) {
  return text == null ? hidden : html`<${parts.Stored} text=${text} />`;
}

/**
 * The numbers of characters at which the cluster cuts a text; see docs/reference/limits.md. It
 * stores no sign of a cut, so a text of exactly such a length counts as cut.
 */
export const CUTS = {
  job: [1000],
  jobWithoutTraceback: [100, 1000],
  mail: [1000, 2000],
  run: [200],
  traceback: [4000],
};

function cutNote(text, cuts, part) {
  // JavaScript counts some characters twice, unless it iterates.
  const length = typeof text === "string" ? [...text].length : text?.length;
  // Many whole errors are as short as the cut of a full quota.
  const [sign, condition] = length === 100 ? ["may be cut", " while the quota is full"] : ["cut"];
  return cuts.includes(length) && html`
    <div class="muted">
      <mark>${sign}</mark> Only the ${part} ${number(length)} characters are stored${condition}.
    </div>
  `;
}

/** Return a stored error, with a note if it has the length of one of the `cuts`. */
export function storedError(text, cuts) {
  return html`${stored(text, HIDDEN_ERROR)} ${cutNote(text, cuts, "first")}`;
}

export function LastError({ failed: { error, traceback }, cuts = CUTS.mail }) {
  const { showData } = useContext(Permissions);
  return html`
    ${showData ? storedError(error, cuts) : HIDDEN_ERROR} ${traceback && html`
      <details class="traceback">
        <summary>Traceback</summary>
        ${cutNote(traceback, CUTS.traceback, "last")}
        <pre>${traceback}</pre>
      </details>
    `}
  `;
}

/**
 * A card with one page of a list. `empty` and `example` are shown if the list has no rows. `tools`
 * is a function that gets the rows if they are the whole list. If the list `isFiltered`, any of its
 * pages can be empty, and `empty` speaks only of that page.
 */
export function List({ title, kind, name = "", prefix = "", isFiltered, ...view }) {
  const { head, row, tools, empty, example } = view;
  const [starts, setStarts] = useState([""]);
  const { data, error } = useData(
    `recipes/${kind}?${new URLSearchParams({ name, prefix, after: starts.at(-1) })}`,
  );
  // The last page has lost its rows, but the earlier ones may still have theirs.
  const isPastEnd = starts.length > 1 && data?.rows.length === 0 && !isFiltered;
  useEffect(() => {
    if (isPastEnd) setStarts(starts.slice(0, -1));
  }, [isPastEnd, starts]);
  const content = () => {
    if (error?.status === 404) return NOT_HOSTED;
    if (!data || isPastEnd) return !error && html`<p class="empty">Reading…</p>`;
    if (data.rows.length) {
      return html`<${parts.Table} label="Table: ${title}" head=${head}>${data.rows.map(row)}<//>`;
    }
    return html`<div class="empty"><p>${empty}</p>${
      example && html`<${parts.Command} text=${example} />`
    }</div>`;
  };
  const isWhole = data && starts.length === 1 && !data.next;
  return html`
    <${parts.Card} title=${title} tools=${tools?.(isWhole ? data.rows : undefined)}>
      ${error?.status !== 404 && html`<${parts.Failure} error=${error} />`}
      ${content()}
      ${(starts.length > 1 || data?.next) && html`
        <footer class="tools">
          <span class="muted">Page ${starts.length}</span>
          <button type="button" disabled=${starts.length < 2} onClick=${() =>
            setStarts(starts.slice(0, -1))}>Previous</button>
          <button type="button" disabled=${!data?.next} onClick=${() =>
            setStarts([...starts, data.next])}>Next</button>
        </footer>
      `}
    <//>
  `;
}

export function Locks() {
  const { allowChanges } = useContext(Permissions);
  const claims = (listed, count, describe) =>
    html`
      ${listed.map((claim) => html`<div>${describe(claim)}</div>`)}
      ${count > listed.length &&
        html`<div class="muted">and ${number(count - listed.length)} more</div>`}
      ${count === 0 && NONE}
    `;
  const holder = (claim) =>
    html`
      <code>${exact(claim.owner)}</code> <span class="badge">token ${claim.token}</span>
      ${" "}${stored(claim.value, "")}
    `;
  const row = (lock) =>
    html`
      <tr key=${lock.name}>
        <th scope="row" class="wide key"><code><b>${exact(lock.name)}</b></code></th>
        <td>${[...lock.holders, ...lock.waiters][0].kind}${lock.size > 1 && ` of ${lock.size}`}</td>
        <td class="wide">${claims(lock.holders, lock.holder_count, holder)}</td>
        <td class="wide">${claims(lock.waiters, lock.waiter_count, (claim) =>
          html`<code>${exact(claim.owner)}</code>`)}</td>
        ${allowChanges && html`
          <td class="number">${releaseButton(lock)}</td>
        `}
      </tr>
    `;
  const head = ["Name", "Kind", "Holders", "Waiters", ...allowChanges ? ["#Change"] : []];
  return html`
    <${List} title="Locks, semaphores and elections" kind="locks" head=${head} row=${row}
      empty="No lock is held." example="liferaft lock deploy -- sleep 60" />
  `;
}

function releaseButton({ name, holders }) {
  // A server has a lease of its own, which no release ends.
  const grants = holders.filter((claim) => claim.kind !== "server");
  const named = grants.map((claim) => `${exact(claim.owner)} (token ${claim.token})`).join(", ");
  const change = {
    title: `Release ${exact(name)}`,
    text: `Take it from ${named}. A holder learns this at its next renewal and stops its work. ` +
      "Then the next waiter gets it. A holder that is not named here keeps it.",
    path: "changes/release",
    body: () => JSON.stringify({ name, tokens: grants.map((claim) => claim.token) }),
    difference: "From a terminal, you can take it from all who hold it at that time",
    command: () => command("locks release", name),
  };
  return grants.length > 0 && html`<${ChangeButton} label="Release" change=${change} />`;
}

/** Return a command of liferaft. Without "--", it would take a word such as -a for an option. */
export function command(action, ...words) {
  const separator = words.some((word) => word[0] === "-") ? "-- " : "";
  return `liferaft ${action} ${separator}${words.map(quoted).join(" ")}`;
}

const LETTERS = {
  actors: { noun: "mail", path: "mail", list: "actor-letters" },
  queue: { noun: "job", path: "jobs", list: "dead-letters" },
};
const VERBS = { Retry: "Retried", Drop: "Dropped" };

/** The dead letters of one request. The dashboard sends a queue's commands for them at once. */
const LETTERS_PER_REQUEST = 500;

/** The `count` dead letters of a class or a queue. `group` is a key of `LETTERS`. */
export function DeadLetters({ group, name, count, head, cells }) {
  const { allowChanges } = useContext(Permissions);
  const buttons = (suffix, changeOf) =>
    Object.keys(VERBS).map((verb) =>
      html`<${ChangeButton} label=${verb + suffix} change=${changeOf({ verb, group, name })} />`
    );
  const row = (letter) => {
    const changes = buttons("", (action) => changeOfOne(action, letter.id));
    return html`
      <tr key=${letter.id}>
        ${cells(letter)}${allowChanges && html`<td class="number">${changes}</td>`}
      </tr>
    `;
  };
  const tools = (all) => {
    const ids = all?.map((letter) => letter.id);
    const total = ids?.length ?? count;
    return total > 0 && buttons(` all ${number(total)}`, (action) => changeOfAll(action, ids));
  };
  return html`
    <${List} key=${name} title="Dead letters of ${exact(name)}" kind=${LETTERS[group].list}
      name=${name} head=${[...head, ...allowChanges ? ["#Change"] : []]} row=${row}
      tools=${tools} empty="There are none." />
  `;
}

function changeOfOne(action, id) {
  const { verb, group, name } = action;
  return {
    title: `${verb} dead letter ${id} of ${exact(name)}`,
    text: consequence(action, "The"),
    run: async () => {
      await changeLetters(action, [id]);
    },
    command: () => command(`${group} ${verb.toLowerCase()}`, name, `${id}`),
  };
}

/** Return the change for the dead letters that are `shown`, or else for those that it counts. */
function changeOfAll(action, shown) {
  const { verb, group, name } = action;
  const counted = (ids) => ({
    text: `${verb} ${letters(ids.length)}. Later ones stay as they are. ` +
      consequence(action, "Each"),
    run: async () => {
      const count = await changeLetters(action, ids);
      const rest = ids.length - count;
      const gone = rest ? ` The other ${number(rest)} had been retried or dropped meanwhile.` : "";
      return `${VERBS[verb]} ${letters(count)}.${gone}`;
    },
  });
  const path = `dead-ids/${LETTERS[group].path}?${new URLSearchParams({ name })}`;
  return {
    title: `${verb} all dead letters of ${exact(name)}`,
    ...shown ? counted(shown) : { text: "Counting…", prepare: () => request(path).then(counted) },
    difference: `From a terminal, you can ${verb.toLowerCase()} all that exist at that time`,
    command: () => command(`${group} ${verb.toLowerCase()} --all`, name),
  };
}

function consequence({ verb, group }, article) {
  const subject = `${article} ${LETTERS[group].noun}`;
  return verb === "Retry"
    ? `${subject} runs again, and can repeat its effects outside of the cluster.`
    : `${subject} is deleted without running. This cannot be undone.`;
}

function letters(count) {
  return `${number(count)} dead letter${count === 1 ? "" : "s"}`;
}

/** Retry or drop the dead letters with these ids, and return how many still existed. */
async function changeLetters({ verb, group, name }, ids) {
  const path = `changes/${verb.toLowerCase()}-${LETTERS[group].path}`;
  let count = 0;
  for (let start = 0; start < ids.length; start += LETTERS_PER_REQUEST) {
    const body = JSON.stringify({ name, ids: ids.slice(start, start + LETTERS_PER_REQUEST) });
    try {
      count += Number(await requestText(path, body));
    } catch (error) {
      // Several commands have run, so an error's "Nothing was executed" is about only one of them.
      const done = `${VERBS[verb]} at least ${number(count)} of ${letters(ids.length)}`;
      if (ids.length > 1) error.message = `${done}. Then a command failed: ${error.message}`;
      throw error;
    }
  }
  if (count > 0) return count;
  const text = "nothing was changed, because there is no such dead letter. It was retried or " +
    "dropped meanwhile";
  throw Object.assign(new Error(text), { status: 409 });
}

function FailedJobs({ name }) {
  // The card above reports a failure of the same request.
  const { data: queues } = useData(`recipes/queues?${new URLSearchParams({ name })}`);
  const cells = (job) =>
    html`
      <th scope="row">${job.id}</th>
      <td>${date(job.added_wall)}</td>
      <td class="number">${job.attempts}</td>
      <td class="wide"><code>${stored(job.body)}</code></td>
      <td class="wide">
        <${LastError} failed=${job} cuts=${job.traceback ? CUTS.job : CUTS.jobWithoutTraceback} />
      </td>
    `;
  const row = (job) => html`<tr key=${job.id}>${cells(job)}</tr>`;
  const head = ["Id", "Added", "#Attempts", "Value", "Last error"];
  return html`
    <${DeadLetters} group="queue" name=${name} count=${queues?.rows[0].dead} head=${head}
      cells=${cells} />
    <${List} key=${name} title="Failed jobs of ${exact(name)} that will run again"
      kind="retried-jobs" isFiltered name=${name} head=${head} row=${row}
      empty="There are none on this page of the delayed jobs." />
  `;
}

/** The page of the queue `name`, or without a name all queues and schedules. */
export function Queues({ name }) {
  const queue = (counts) =>
    html`
      <tr key=${counts.queue}>
        <th scope="row" class="wide">
          <a href=${parts.linkTo("queues", counts.queue)}>${exact(counts.queue)}</a>
        </th>
        ${["ready", "delayed", "running", "idle_workers"].map((key) =>
          html`<td class="number">${number(counts[key])}</td>`
        )}
        <td class="number">${parts.marked(number(counts.dead), counts.dead)}</td>
      </tr>
    `;
  const outcome = ({ worker, result, is_skipped }) => {
    if (!worker) return NONE;
    if (is_skipped) return html`<mark>skipped</mark> ${result.replace("skipped: ", "")}`;
    if (result === "ok") return "✓ ok";
    if (result === "") return "no result yet";
    return html`<mark class="bad">✕ failed</mark> ${storedError(result, CUTS.run)}`;
  };
  const schedule = (each) =>
    html`
      <tr key=${each.name}>
        <th scope="row" class="wide key"><code><b>${exact(each.name)}</b></code></th>
        <td><code>${each.expression}</code><div class="muted">${each.time_zone}</div></td>
        <td>
          ${each.is_overdue && html`<div><mark class="bad">overdue since</mark></div>`}
          ${date(each.next_wall)}
        </td>
        <td>
          ${date(each.time_wall)}
          ${each.worker && html`<div class="muted"><code>${each.worker}</code></div>`}
        </td>
        <td class="wide">${outcome(each)}</td>
      </tr>
    `;
  const head = ["Queue", "#Ready", "#Delayed", "#Running", "#Idle workers", "#Dead letters"];
  if (name) {
    return html`
      <${List} key=${name} title="Queue ${exact(name)}" kind="queues" name=${name}
        row=${queue} head=${head}
        tools=${() => html`<a href="#queues">All queues</a>`} />
      <${FailedJobs} name=${name} />
    `;
  }
  return html`
    <${List} title="Job queues" kind="queues" row=${queue} head=${head}
      empty="No queue has jobs." example="liferaft queue put mail hello" />
    <${List} title="Schedules" kind="schedules" row=${schedule}
      head=${["Name", "Expression", "Next run", "Last run", "Result"]}
      empty="There is no schedule." example=${'liferaft cron report "0 3 * * *" -- ./report'} />
  `;
}

export function Keys() {
  const [prefix, setPrefix] = useState("");
  const row = (entry) =>
    html`
      <tr key=${entry.key}>
        <th scope="row" class="wide key">
          <code><b>${exact(entry.key)}</b></code> ${entry.has_lease &&
            html`<span class="badge">lease</span>`}
        </th>
        <td class="wide"><code>${stored(entry.value)}</code></td>
        <td class="number">${parts.size(entry.size_bytes)}</td>
        <td class="number">${number(entry.version)}</td>
        <td class="number">${number(entry.revision)}</td>
      </tr>
    `;
  return html`
    <label class="search">
      Keys that begin with
      <input type="search" value=${prefix} onInput=${(event) => setPrefix(event.target.value)} />
    </label>
    <${List} key=${prefix} title="Keys" kind="keys" prefix=${prefix} row=${row}
      head=${["Key", "Value", "#Size", "#Version", "#Revision"]}
      empty="There is no such key." example=${!prefix && "liferaft kv put color blue"} />
  `;
}
