// The report of one run: its header, filters, event list and keys. The data come from #data.

import { clamp, createTimeline, KINDS, lastBefore, made, parseRun, ROLES } from "./timeline.js";

const EVENT_COLOURS = {
  election: "leader",
  campaign: "candidate",
  deposed: "pre-candidate",
  down: "process",
  paused: "paused-line",
  back: "follower",
  violation: "bad",
  configuration: "commit",
};

const byId = (id) => document.getElementById(id);
const counted = (count, word) => `${count} ${word}${count === 1 ? "" : "s"}`;
const run = parseRun(JSON.parse(byId("data").textContent));
const { messages, faults, events, end } = run;
const timeline = createTimeline(byId("timeline"), byId("tooltip"));
const { view, hidden, show, zoom, move, redraw } = timeline;
let current = -1;

function jump(at) {
  if (!events.length) return;
  current = clamp(at, 0, events.length - 1);
  timeline.focus(events[current].time);
  const buttons = byId("events").querySelectorAll("button");
  buttons.forEach((button, each) => button.setAttribute("aria-current", String(each === current)));
  const list = byId("events"), item = buttons[current].parentElement;
  list.scrollTop = item.offsetTop - list.offsetTop - list.clientHeight / 2;
}

function step(by) {
  if (current >= 0) return jump(current + by);
  if (view.to - view.from >= end) return jump(by > 0 ? 0 : events.length - 1);
  const middle = (view.from + view.to) / 2, before = lastBefore(events, middle);
  return jump(by > 0 ? before + 1 : before);
}

const KEYS = {
  ArrowLeft: () => move(-0.15),
  ArrowRight: () => move(0.15),
  "+": () => zoom(0.6),
  "=": () => zoom(0.6),
  "-": () => zoom(1 / 0.6),
  "0": () => show(0, end),
  n: () => step(1),
  p: () => step(-1),
  Escape: timeline.closeDetails,
};

document.addEventListener("keydown", (event) => {
  if (event.ctrlKey || event.metaKey || event.altKey || !(event.key in KEYS)) return;
  event.preventDefault();
  KEYS[event.key]();
});

function fillHeader() {
  const bad = Boolean(run.violation);
  byId("title").textContent = `seed ${run.seed}, ${counted(run.nodes.length, "node")}`;
  byId("verdict").textContent = bad
    ? `Property violated: ${run.violation}`
    : "All properties hold.";
  byId("verdict").className = bad ? "bad" : "good";
  const lost = messages.filter((message) => !message.received.length).length;
  const elections = events.filter((event) => event.kind === "election").length;
  byId("facts").textContent =
    `${end.toFixed(1)} virtual seconds · ${counted(elections, "election")} · ` +
    `${counted(faults.length, "fault")} · ${
      counted(messages.length, "message")
    }, ${lost} never received` +
    (run.digest ? ` · digest ${run.digest}` : "");
  byId("command").textContent = run.command;
  byId("copy").addEventListener("click", async () => {
    await navigator.clipboard.writeText(run.command);
    byId("copy").textContent = "copied";
  });
}

function fillFilter() {
  for (const kind of KINDS) {
    const button = made("button", "");
    const count = messages.filter((message) => message.kind === kind).length;
    button.type = "button";
    button.className = "filter";
    button.textContent = `${kind} ${count}`;
    button.style.setProperty("--swatch", `var(--${kind})`);
    button.setAttribute("aria-pressed", "true");
    button.addEventListener("click", () => {
      if (!hidden.delete(kind)) hidden.add(kind);
      button.setAttribute("aria-pressed", String(!hidden.has(kind)));
      redraw();
    });
    byId("filter").append(button);
  }
}

function colourOf(event) {
  return event.family || EVENT_COLOURS[event.kind] || "faint";
}

function fillEvents() {
  events.forEach((event, at) => {
    const button = document.createElement("button");
    button.type = "button";
    button.className = event.kind;
    button.style.setProperty("--swatch", `var(--${colourOf(event)})`);
    button.append(made("time", event.time.toFixed(3)), made("span", event.text));
    button.addEventListener("click", () => jump(at));
    const item = document.createElement("li");
    item.append(button);
    byId("events").append(item);
  });
}

function fillLegend() {
  const entries = [...ROLES.map((role) => [role, role]), ["down", "down"], [
    "paused",
    "paused-line",
  ], ...["network", "process", "disk", "clock"].map((family) => [`${family} fault`, family])];
  for (const [text, colour] of entries) {
    const entry = made("span", text);
    entry.style.setProperty("--swatch", `var(--${colour})`);
    byId("legend").append(entry);
  }
  for (
    const [text, colour, dash] of [["commit index", "commit", "solid"], [
      "end of the log",
      "log",
      "solid",
    ], ["sent and never received", "faint", "dashed"]]
  ) {
    const entry = made("span", text);
    entry.className = "stroke";
    entry.style.setProperty("--swatch", `var(--${colour})`);
    entry.style.setProperty("--dash", dash);
    byId("legend").append(entry);
  }
}

/** A URL that ends in #1.2-1.5 shows that range of seconds. */
function followAddress() {
  const found = /^#([\d.]+)-([\d.]+)$/.exec(location.hash);
  if (found) show(Number(found[1]), Number(found[2]));
}

byId("zoom-in").addEventListener("click", () => zoom(0.6));
byId("zoom-out").addEventListener("click", () => zoom(1 / 0.6));
byId("fit").addEventListener("click", () => show(0, end));
byId("previous").addEventListener("click", () => step(-1));
byId("next").addEventListener("click", () => step(1));
addEventListener("hashchange", followAddress);
fillHeader();
fillFilter();
fillEvents();
fillLegend();
timeline.load(run);
followAddress();
