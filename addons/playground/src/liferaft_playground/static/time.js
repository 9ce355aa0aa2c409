// The controls of time, the timeline as a slider, and the list of events.

import { useEffect, useRef } from "preact/hooks";
import { Card, html } from "./dashboard/parts.js";
import { SPEEDS } from "./player.js";
import { createTimeline, parseRun } from "./report/timeline.js";

export function Controls({ player }) {
  const { isPlaying, speed } = player;
  const name = (speed) => speed < 1 ? `1/${Math.round(1 / speed)}` : `${speed}`;
  return html`
    <button type="button" class="play" onClick=${() => isPlaying ? player.pause() : player.play()}>
      <span aria-hidden="true">${isPlaying ? "❚❚ " : "▶ "}</span>${isPlaying ? "Stop time" : "Run"}
    </button>
    <button type="button" onClick=${() => player.step("event")}>Next event</button>
    <button type="button" onClick=${() => player.step("election")}>Next election</button>
    <label>Speed
      <select value=${speed} onChange=${(event) =>
        player.set({ speed: Number(event.target.value) })}>
        ${SPEEDS.map((each) => html`<option value=${each}>${name(each)}</option>`)}
      </select>
    </label>
    <${Clock} player=${player} />
  `;
}

export function Clock({ player }) {
  return html`<time>${player.time.toFixed(3)} s</time>`;
}

export function Timeline({ player, children }) {
  const canvas = useRef(), timeline = useRef();
  const data = player.answer.timeline;
  // The axis grows in steps, so that the picture stands still most of the time.
  const until = Math.min(600, 2 ** Math.ceil(Math.log2(Math.max(2, data.end))));
  useEffect(() => {
    timeline.current ??= createTimeline(canvas.current);
    timeline.current.load(parseRun(data), until);
  }, [data]);
  return html`
    <${Card} title="Timeline" tools=${children}>
      <div class="lanes">
        <canvas ref=${canvas} role="img" aria-label="The roles of the nodes over time"></canvas>
        <input type="range" aria-label="Time" min="0" max=${until} step=${until /
          400} value=${player.time}
          aria-valuetext="${player.time.toFixed(3)} seconds"
          onInput=${(event) => player.seek(Number(event.target.value))} />
      </div>
      <//>
  `;
}

export function Story({ lines, player }) {
  const item = ({ number, time, text, source }) =>
    html`
      <li key=${number}>
        <button type="button" title="Go back to this moment" onClick=${() => player.seek(time)}>
          <time>${time.toFixed(3)}</time><span>${text} <small>${source}</small></span>
        </button>
      </li>
    `;
  return html`
    <${Card} title="Events" tools=${html`
      <span
        class="muted">§ = section of the <a href="https://raft.github.io/raft.pdf">Raft paper</a></span>
    `}>
      <div class="events">
        <ol aria-label="Events, the latest first">${lines.toReversed().map(item)}</ol>
      </div>
      <//>
  `;
}
