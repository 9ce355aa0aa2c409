// The frame of the page: navigation, the health of the cluster, its problems and its warnings.

import { render } from "preact";
import { useEffect, useState } from "preact/hooks";
import { request, show, takeToken, useCluster, useData } from "./api.js";
import { Activity } from "./activity.js";
import { Actors } from "./actors.js";
import { Application, Warnings } from "./application.js";
import { Links, Nodes } from "./nodes.js";
import { Objects } from "./objects.js";
import * as parts from "./parts.js";
import { Keys, Locks, Queues } from "./recipes.js";

const { ChangeDialog, clock, html, Icon, NONE, number, Permissions } = parts;

const VIEWS = { Overview: null, Objects, Actors, Locks, Queues, Keys };
const KINDS = { healthy: "good", degraded: "warning", unavailable: "bad" };

/** Seconds without data after which the page no longer claims to know the health. */
const STALE_AFTER = 4;

/** With more nodes, their table and that of their connections each need the whole width. */
const NODES_BESIDE_MAX = 3;

function App() {
  const cluster = useCluster();
  const [hash, setHash] = useState(location.hash);
  const [past, setPast] = useState(null);
  const [change, setChange] = useState(null);
  const [failure, setFailure] = useState(null);
  const [, setTick] = useState(0);
  useEffect(() => {
    addEventListener("hashchange", () => {
      if (takeToken()) location.reload();
      setHash(location.hash);
      scrollTo(0, 0);
    });
    setInterval(() => setTick((tick) => tick + 1), 1000);
  }, []);

  const { view, item } = parts.placeOf(hash);
  const name = Object.keys(VIEWS).find((each) => view === each.toLowerCase()) ?? "Overview";
  const View = VIEWS[name];
  const moment = (!View && past) || cluster.moment;
  const age = (performance.now() - cluster.receivedAt) / 1000;
  const health = age < STALE_AFTER ? cluster.moment?.status.health : undefined;
  const clusterName = cluster.moment?.status.cluster_name;
  document.title = [health, clusterName, "liferaft"].filter(Boolean).join(" · ");
  const isAvailable = health && health !== "unavailable";
  const reporting = (reading) => reading.then(() => setFailure(null), setFailure);
  const select = (time) => reporting(request(`status?time=${time}`).then(setPast));
  const showStatus = (click) => {
    click.preventDefault();
    reporting(show("status"));
  };
  useEffect(() => setFailure(null), [health, hash]);
  const permissions = {
    allowChanges: cluster.allow_changes && moment !== past,
    showData: cluster.show_data,
    confirm: setChange,
  };
  const link = (each) =>
    html`<a href="#${each.toLowerCase()}" aria-current=${
      each === name ? "page" : null
    }>${each}</a>`;

  return html`
    <${Permissions.Provider} value=${permissions}>
      <header class="top">
        <h1>
          <img src="static/icon.svg" alt="" />liferaft
          ${clusterName && html`<span class="cluster">cluster ${clusterName}</span>`}
        </h1>
        <nav aria-label="Views">${Object.keys(VIEWS).map(link)}</nav>
        <p class="muted age">
          ${moment && (age < 2 ? "Live" : `Data is ${parts.duration(Math.round(age))} old`)}
          <a href=${location.hash || "#"} onClick=${showStatus}>JSON</a><a href="guide">Help</a>
        </p>
      </header>
      <main>
        ${!health && html`<${NoData} error=${cluster.error} hasData=${Boolean(moment)} />`}
        <${parts.Failure} error=${failure} />
        ${moment && moment === past && html`
          <p class="past" role="status">
            This is the cluster at ${clock(past.sample.time_wall)}.
            <button type="button" class="primary" onClick=${() =>
              setPast(null)}>Back to now</button>
          </p>
        `}
        ${health && html`<${Health} moment=${moment} isLive=${isAvailable && moment !== past} />`}
        ${isAvailable && !View && html`<${Application} isPast=${moment === past} />`}
        ${moment && (View ? html`<${View} name=${item} />` : html`
          <div class="columns ${moment.nodes.length > NODES_BESIDE_MAX ? "many" : ""}">
            <${Nodes} moment=${moment} />
            <${Links} moment=${moment} />
            <${Activity} cluster=${cluster} selected=${past?.sample} onSelect=${select} />
          </div>
        `)}
      </main>
      ${change &&
        html`<${ChangeDialog} key=${change.title} change=${change} onClose=${() =>
          setChange(null)} />`}
    <//>
  `;
}

function NoData({ error, hasData }) {
  const [title, text] = error?.status === 401
    ? ["The token is missing or wrong", "Open the address that “liferaft dashboard” has printed."]
    : hasData || error
    ? ["No current data", "The dashboard’s process does not answer. The cluster may be well."]
    : ["Connecting", "The dashboard asks the nodes."];
  return html`
    <section class="health unknown" aria-label="Health">
      <div class="verdict" role="status">
        <${Icon} kind="unknown" />
        <div>
          <h2>${title}</h2>
          <p>${text}</p>
        </div>
      </div>
    </section>
  `;
}

/** The banner: the health of the nodes, then their problems, and then all warnings. */
function Health({ moment: { status, sample, nodes }, isLive }) {
  // Warnings have no history, and an unavailable cluster cannot report them.
  const { data: warnings, error } = useData(isLive ? "recipes/warnings" : null);
  let kind = KINDS[status.health];
  if (kind === "good" && isLive && (!warnings || error)) kind = "unknown";
  else if (kind === "good" && warnings?.length) kind = "warning";
  const count = warnings?.length > 0 &&
    `, but ${warnings.length} ${warnings.length > 1 ? "warnings" : "warning"}`;
  const spare = status.membership?.spare;
  const answering = nodes.filter((node) => !node.problem).length;
  const texts = {
    healthy: nodes.length > 1
      ? `All ${nodes.length} nodes are up to date.`
      : "The node is running.",
    degraded: spare > 0
      ? "The cluster works, but needs attention."
      : "The cluster works, but one more failure could stop it.",
    unavailable: answering
      ? "The cluster cannot execute commands."
      : "The cluster is not reachable.",
  };
  const stat = (label, value, isLow) =>
    html`
      <div>
        <dt>${label}</dt>
        <dd class=${isLow ? "low" : ""}>${value ?? NONE}</dd>
      </div>
    `;
  return html`
    <section class="health ${kind}" aria-label="Health">
      <div class="summary">
        <div class="verdict" role="status">
          <${Icon} kind=${kind} />
          <div>
            <h2>Nodes ${status.health}${status.health === "healthy" && count}</h2>
            <p>${texts[status.health]}</p>
          </div>
        </div>
        <dl>
          ${stat("Voters that may fail", spare == null ? null : Math.max(0, spare), spare <= 0)}
          ${stat("Nodes answering", `${answering} of ${nodes.length}`, answering < nodes.length)}
          ${stat("Leader", status.leader ?? "none", !status.leader)}
          ${stat("Commands/s", number(sample.commands))}
        </dl>
      </div>
      <${parts.Problems} problems=${status.problems} />
      <${parts.Failure} error=${error} />
      ${warnings?.length > 0 && html`<${Warnings} warnings=${warnings} />`}
    </section>
  `;
}

takeToken();
render(html`<${App} />`, document.body);
