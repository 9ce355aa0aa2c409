// Four charts, the band of leaders and the events, on one time axis. A click shows that moment.

import { useEffect, useRef, useState } from "preact/hooks";
import { Card, clock, duration, html, Icon, number } from "./parts.js";

const SPANS = { "1 min": 60, "5 min": 300, "15 min": 900, "1 h": 3600 };
const AXIS_WIDTH = 56;
const EVENTS_SHOWN = 100;
const LEVELS = { warning: "warning", error: "bad" };

/** `floor` is the lowest top of the axis, so that an idle cluster does not show magnified noise. */
const CHARTS = [
  {
    title: "Calls per second",
    format: number,
    floor: 10,
    series: { commands: "commands", queries: "queries" },
  },
  {
    title: "Commit time",
    format: duration,
    floor: 0.002,
    series: { commit_p50: "median", commit_p99: "p99" },
  },
  {
    title: "Sync time",
    format: duration,
    floor: 0.002,
    series: { sync_p99: "p99 of the slowest node" },
  },
  { title: "Lag", format: number, floor: 10, series: { lag: "entries of the slowest node" } },
];

export function Activity({ cluster, selected, onSelect }) {
  const [chosen, setChosen] = useState();
  const [pointed, setPointed] = useState();
  const end = cluster.moment.sample.time_wall;
  // After a restart of the dashboard, there is an old moment, but no sample yet.
  const start = cluster.samples[0]?.time_wall ?? end;
  const span = chosen ?? (end - start < 60 ? 60 : 300);
  const samples = cluster.samples.filter((sample) => sample.time_wall >= end - span);
  const share = (time) => Math.max(0, 1 - (end - time) / span);
  const timeAt = (event) => {
    const box = event.currentTarget.getBoundingClientRect();
    return end - span * (box.right - event.clientX) / box.width;
  };
  const shown = pointed ? samples.find((sample) => sample.time_wall >= pointed) : selected;
  const tools = Object.entries(SPANS).map(([label, seconds]) =>
    html`
      <button type="button" aria-pressed=${seconds === span} onClick=${() => setChosen(seconds)}>
        ${label}
      </button>
    `
  );
  const events = cluster.events.toSorted((one, other) => other.time_wall - one.time_wall);
  return html`
    <${Card} title="Activity" tools=${tools}>
      <div class="timeline">
        ${CHARTS.map((chart) =>
          html`
            <${Chart} chart=${chart} samples=${samples} range=${[end - span, end]} shown=${shown ??
              samples.at(-1)} />
          `
        )}
        <div class="caption"><h3>Leader and events</h3>${shown && clock(shown.time_wall)}</div>
        <div class="band">${reigns(samples, share)}</div>
        <div class="marks" aria-hidden="true">
          ${events.filter((event) => event.time_wall >= end - span).reverse().map((event) =>
            html`
              <i class=${LEVELS[event.level]} style=${{
                left: percent(share(event.time_wall)),
              }}></i>
            `
          )}
        </div>
        <div class="times">${[1, 0.5, 0].map((part) =>
          html`<span>${clock(end - part * span)}</span>`
        )}</div>
        <div class="pointer"
          onPointerMove=${(event) => event.pointerType === "mouse" && setPointed(timeAt(event))}
          onPointerLeave=${() => setPointed(undefined)}
          onClick=${(event) => onSelect(timeAt(event))}>
          ${shown && html`<i style=${{ left: percent(share(shown.time_wall)) }}></i>`}
        </div>
      </div>
      <//>
      <${Card} title="Events" tools=${html`<span class="muted">select one to see that moment</span>`}>
        <div class="events">
          <ol tabindex="0" aria-label="Events, the newest first">
          ${events.slice(0, EVENTS_SHOWN).map((event) => eventItem(event, onSelect))}
        </ol>
        </div>
        <//>
  `;
}

function eventItem(event, onSelect) {
  return html`
    <li key="${event.node_id} ${event.number}">
      <button type="button" class=${event.kind === "became_leader" ? "major" : ""} onClick=${() =>
        onSelect(event.time_wall)}>
        <time>${clock(event.time_wall)}</time>
        <span>
          ${LEVELS[event.level] && html`<${Icon} kind=${LEVELS[event.level]} />`}
          <b>${event.node_id}:</b> ${event.text}
        </span>
      </button>
    </li>
  `;
}

function percent(share) {
  return `${100 * share}%`;
}

/** Return one bar for each period with the same leader and term. */
function reigns(samples, share) {
  const firsts = samples.filter((sample, index) =>
    sample.term !== samples[index - 1]?.term || !index
  );
  return firsts.map((first, index) => {
    const left = share(first.time_wall);
    const right = firsts[index + 1] ? share(firsts[index + 1].time_wall) : 1;
    const text = first.leader ? `${first.leader}, term ${first.term}` : "no leader";
    const style = { left: percent(left), width: percent(right - left) };
    return html`<span class=${
      first.leader ? `term-${first.term % 2}` : "none"
    } style=${style} title=${text}>${right - left > 0.06 ? text : ""}</span>`;
  });
}

function Chart({ chart, samples, range, shown }) {
  const box = useRef();
  const plot = useRef();
  const keys = Object.keys(chart.series);
  useEffect(() => {
    plot.current = new uPlot(optionsOf(chart), [[]], box.current);
    const sizes = new ResizeObserver(([{ contentRect: { width, height } }]) =>
      plot.current.setSize({ width, height })
    );
    sizes.observe(box.current);
    return () => {
      sizes.disconnect();
      plot.current.destroy();
    };
  }, []);
  useEffect(() => {
    plot.current.batch(() => {
      plot.current.setData(
        ["time_wall", ...keys].map((key) => samples.map((sample) => sample[key])),
      );
      plot.current.setScale("x", { min: range[0], max: range[1] });
    });
  }, range);
  return html`
    <div class="caption">
      <h3>${chart.title}</h3>
      ${keys.map((key, index) =>
        html`
          <span class="series-${index}">${chart.series[key]} <b>${chart.format(
            shown?.[key],
          )}</b></span>
        `
      )}
    </div>
    <div class="chart" ref=${box} aria-hidden="true"></div>
  `;
}

function optionsOf(chart) {
  // Colours are read at each drawing, so the charts follow a change between light and dark.
  const color = (name, alpha = "") => () =>
    getComputedStyle(document.body).getPropertyValue(name).trim() + alpha;
  const line = (_, index) => ({
    stroke: color(`--series-${index}`),
    fill: index ? undefined : color("--series-0", "1f"),
    dash: index ? [5, 3] : undefined,
    width: 1.75,
    // A value between two gaps has no line, so it gets a point.
    points: { show: false, size: 4, fill: color(`--series-${index}`), filter: lonePoints },
  });
  return {
    width: 300,
    height: 80,
    padding: [8, 0, 8, 0],
    legend: { show: false },
    cursor: { show: false },
    scales: {
      y: { range: (_plot, _least, greatest) => [0, roundedUp(Math.max(greatest, chart.floor))] },
    },
    series: [{}, ...Object.keys(chart.series).map(line)],
    axes: [{ show: false }, {
      size: AXIS_WIDTH,
      font: "11px system-ui, sans-serif",
      stroke: color("--muted"),
      grid: { stroke: color("--line"), width: 1 },
      ticks: { show: false },
      splits: (_plot, _axis, _least, greatest) => [0, greatest / 2, greatest],
      values: (_plot, values) => values.map((value) => value ? chart.format(value) : "0"),
    }],
  };
}

function lonePoints(plot, series) {
  const values = plot.data[series];
  const isLone = (index) => values[index - 1] == null && values[index + 1] == null;
  return [...values.keys()].filter((index) => values[index] != null && isLone(index));
}

/** Return the next number that begins with 1, 2, 4 or 6, so that its half is round too. */
function roundedUp(value) {
  const power = 10 ** Math.floor(Math.log10(value));
  return power * [1, 2, 4, 6, 10].find((step) => step * power >= value * 0.999999);
}
