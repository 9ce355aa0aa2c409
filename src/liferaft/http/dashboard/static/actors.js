// Actors: their classes and workers, and for one class its dead letters, keys and states.

import { useState } from "preact/hooks";
import { useData } from "./api.js";
import * as parts from "./parts.js";
import {
  command,
  CUTS,
  DeadLetters,
  LastError,
  List,
  NOT_HOSTED,
  stored,
  storedError,
} from "./recipes.js";

const { Card, ChangeButton, date, duration, exact, html, marked, NONE, number, Table } = parts;

/** Seconds after which a running method or a waiting mail is marked, as in the terminal. */
const STUCK_AFTER = 60;
/** A busy cluster runs hundreds of methods, and only the longest matter. */
const RUNNING_SHOWN = 10;
/** The use from which a quota is marked, as in the warnings. */
const FULL_SHARE = 0.9;

/** The page of the class `name`. Without a name it lists all classes, and shows the first. */
export function Actors({ name }) {
  const { data: status, error } = useData(
    name ? `recipes/actors?${new URLSearchParams({ name })}` : "recipes/actors",
  );
  if (error?.status === 404) return html`<${Card} title="Actors">${NOT_HOSTED}<//>`;
  const chosen = status?.classes[0];
  return html`
    <${parts.Failure} error=${error} />
    ${status && !chosen && html`
      <${Card} title="Actors">
        <div class="empty">
          <p>There are no actors and no workers.</p>
          <${parts.Command} text="liferaft worker MODULE:CLASS" />
        </div>
        <//>
    `}
    ${chosen && html`
      <${Classes} classes=${status.classes} name=${name} />
      ${chosen.last_failure && html`<${LastFailure} stats=${chosen} />`}
      ${status.failing.length > 0 && html`
        <${Card} title="Failing actors">
          <${Failing} mails=${status.failing} of=${name ?? "all classes"} />
          <//>
      `}
      ${chosen.dead_letters > 0 && html`<${DeadMail} stats=${chosen} />`}
      <${Instances} key=${chosen.name} name=${chosen.name} />
      <div class="columns even">
        <${Workers} workers=${status.workers} />
        <${Running} running=${status.running} />
      </div>
      <${Quotas} />
    `}
  `;
}

function Classes({ classes, name }) {
  const row = (each) =>
    html`
      <tr key=${each.name}>
        <th scope="row"><a href=${parts.linkTo("actors", each.name)}>${each.name}</a></th>
        ${[
          number(each.actors),
          marked(each.workers || "no worker", !each.workers && (each.mails || each.retrying)),
          number(each.mails),
          marked(duration(each.waiting_seconds || null), each.waiting_seconds >= STUCK_AFTER),
          number(each.retrying),
          marked(number(each.dead_letters), each.dead_letters),
          ...[each.completed, each.failures, each.crashes].map(number),
        ].map((cell) => html`<td class="number">${cell}</td>`)}
      </tr>
    `;
  const present = ["#Actors", "#Workers", "#Mails", "#Longest wait", "#Retrying", "#Dead letters"];
  const head = ["Class", ...present, "#Completed", "#Failed", "#Crashed"];
  return html`
    <${Card} title=${name ? `Class ${name}` : "Classes of actors"}
      tools=${name && html`<a href="#actors">All classes</a>`}>
      <${Table} label="Table of the classes" head=${head}>${classes.map(row)}<//>
    <//>
  `;
}

function LastFailure({ stats: { name, last_failure: failed } }) {
  return html`
    <${Card} title="Last failed call of ${name}">
      <${Table} label="Table of the last failed call" head=${["Call", "Failed", "Error"]}>
        <tr>
          <th scope="row" class="wide key"><code>${subjectOf({
            class_name: name,
            ...failed,
          })}</code></th>
          <td>${date(failed.failed_wall)}</td>
          <td class="wide">
            <${LastError} failed=${failed} />
          </td>
        </tr>
        <//>
        <//>
  `;
}

function Quotas() {
  const { data: quotas, error } = useData("recipes/actor-quotas");
  const row = (kind, contents, { used_bytes, limit_bytes }) =>
    html`
      <tr>
        <th scope="row" class="wide">${kind}<div class="muted">${contents}</div></th>
        <td class="number">
          ${marked(parts.size(used_bytes), used_bytes >= FULL_SHARE * limit_bytes)}
        </td>
        <td class="number">${parts.size(limit_bytes)}</td>
      </tr>
    `;
  return html`
    <${Card} title="Quotas of all actors">
      <${parts.Failure} error=${error} />
      ${quotas && html`
        <${Table} label="Table of the quotas" head=${["Kind", "#Used", "#Quota"]}>
          ${row("Memory", "Keys, small states, timers and mail", quotas.memory)}
          ${row("Disk", "Large states and histories", quotas.disk)}
        <//>
      `}
    <//>
  `;
}

function subjectOf({ class_name, key, method }) {
  // The status has no key for an actor that was deleted or never stored.
  if (!key) return `${class_name}.${method} (no stored actor)`;
  return `${class_name}[${parts.literal(key)}].${method}`;
}

function Workers({ workers }) {
  const badge = ([name, { version }]) => html`<span class="badge">${name} v${version}</span>`;
  const row = (worker) =>
    html`
      <tr>
        <th scope="row" class="wide"><code>${worker.name}</code></th>
        <td>
          <div class="tools">${Object.entries(worker.classes).map(badge)}</div>
        </td>
        <td class="number">${number(worker.turns)}</td>
        <td class="number">${number(worker.slots)}</td>
      </tr>
    `;
  const head = ["Name", "Classes", "#Turns", "#Slots"];
  return html`
    <${Card} title="Workers">
      ${workers.length
        ? html`<${Table} label="Table of the workers" head=${head}>${workers.map(row)}<//>`
        : html`<p class="empty">No worker is running.</p>`}
    <//>
  `;
}

function Running({ running }) {
  const rows = running.slice(0, RUNNING_SHOWN).map((each) =>
    html`
      <tr>
        <th scope="row" class="wide">
          <code>${subjectOf(each)}</code>
          <div class="muted">on ${each.worker}</div>
        </th>
        <td class="number">${marked(duration(each.seconds), each.seconds >= STUCK_AFTER)}</td>
      </tr>
    `
  );
  const head = ["Method", "#Running for"];
  return html`
    <${Card} title="Longest running methods">
      ${rows.length
        ? html`<${Table} label="Table of the running methods" head=${head}>${rows}<//>`
        : html`<p class="empty">No method is running.</p>`}
    <//>
  `;
}

function Failing({ mails, of }) {
  const row = (each) =>
    html`
      <tr>
        <th scope="row" class="wide key"><code>${subjectOf(each)}</code></th>
        <td class="number">${each.attempts}</td>
        <td>${each.next_wall ? date(each.next_wall) : marked("dead letter", true)}</td>
        <td class="wide">
          <${LastError} failed=${each} />
        </td>
      </tr>
    `;
  const head = ["Failed mail", "#Attempts", "Next attempt", "Last error"];
  return html`<${Table} label="Table of the failures of ${of}" head=${head}>${mails.map(row)}<//>`;
}

function DeadMail({ stats: { name, dead_letters } }) {
  const cells = (letter) =>
    html`
      <th scope="row">${letter.id}</th>
      <td>${date(letter.failed_wall)}</td>
      <td class="wide key"><code><b>${exact(letter.key)}</b></code></td>
      <td class="wide"><code>${letter.method}(${stored(letter.arguments)})</code></td>
      <td class="wide">
        <${LastError} failed=${letter} />
      </td>
    `;
  return html`
    <${DeadLetters} group="actors" name=${name} count=${dead_letters} cells=${cells}
      head=${["Id", "Failed", "Key", "Call", "Last error"]} />
  `;
}

function Instances({ name }) {
  const [prefix, setPrefix] = useState("");
  const [chosen, setChosen] = useState();
  const row = (key) =>
    html`
      <tr key=${key}>
        <td class="wide">
          <button type="button" aria-pressed=${key === chosen}
            onClick=${() => setChosen(key)}><code>${exact(key)}</code></button>
        </td>
      </tr>
    `;
  return html`
    <label class="search">
      Keys that begin with
      <input type="search" value=${prefix} onInput=${(event) => setPrefix(event.target.value)} />
    </label>
    <div class="columns instances">
      <${List} key=${prefix} title="Actors of ${name}" kind="actor-keys" name=${name}
        prefix=${prefix} head=${["Key"]} row=${row} empty="There is no such actor." />
      ${chosen ? html`<${Actor} name=${name} actorKey=${chosen} />` : html`
        <${Card} title="State">
          <p class="empty">Choose a key.</p>
          <//>
      `}
    </div>
  `;
}

function Actor({ name, actorKey: key }) {
  const { data, error } = useData(`recipes/actor?${new URLSearchParams({ name, key })}`);
  const attribute = ([label, text]) =>
    html`
      <tr>
        <th scope="row"><code><b>${label}</b></code></th>
        <td class="wide"><code>${stored(text)}</code></td>
      </tr>
    `;
  const timer = (each) =>
    html`
      <tr>
        <th scope="row" class="wide"><code>${each.method}(${stored(each.arguments)})</code></th>
        <td>${date(each.due_wall)}</td>
        <td class="wide">${each.error === "" ? NONE : storedError(each.error, CUTS.mail)}</td>
      </tr>
    `;
  const table = (label, head, rows) =>
    rows.length > 0 && html`<${Table} label="Table of the ${label}" head=${head}>${rows}<//>`;
  const deletion = {
    title: `Delete ${name}[${parts.literal(key)}]`,
    text: "This deletes its state, timers, mail and dead letters, and cannot be undone.",
    path: "changes/delete-actor",
    body: () => JSON.stringify({ name, key }),
    command: () => command("actors delete", name, key),
  };
  const tools = data && html`
    <span class="muted">version ${data.version}; mails: ${number(data.mails)}; timers: ${number(
      data.timer_count,
    )}</span>
    <${ChangeButton} label="Delete" change=${deletion} />
  `;
  return html`
    <${Card} title="State of ${exact(key)}" tools=${tools}>
      <${parts.Failure} error=${error} />
      ${data === null && html`<p class="empty">This actor does not exist.</p>`}
      ${data && table("attributes", ["Attribute", "Value"], data.attributes.map(attribute))}
      ${data && table("timers", ["Next timers", "Due", "Last error"], data.timers.map(timer))}
      ${data?.failing.length > 0 && html`<${Failing} mails=${data.failing} of="this actor" />`}
    <//>
  `;
}
