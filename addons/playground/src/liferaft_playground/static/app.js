// The frame of the page: the choice of a lesson, the counts of writes, the lesson's text, the layout.

import { render } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { Clients } from "./clients.js";
import { Card, Command, Failure, html, Icon } from "./dashboard/parts.js";
import { Network, Selection } from "./faults.js";
import { HOME, LOADING } from "./host.js";
import { Logs, States } from "./logs.js";
import { usePlayer } from "./player.js";
import { Ring } from "./ring.js";
import { Scene } from "./scene.js";
import { Clock, Controls, Story, Timeline } from "./time.js";

const RULES = { sessions: "stored replies", commit: "commit rule" };
const PROPERTIES = {
  "election safety": "A term has at most one leader.",
  "leader append-only": "A leader never changes or deletes its entries.",
  "log matching": "Logs that share an entry are equal up to that entry.",
  "leader completeness": "Each leader has all entries that were committed before.",
  "state machine safety": "No two nodes apply different entries at the same position.",
};

function App() {
  const player = usePlayer();
  const [shared, setShared] = useState(null);
  const { answer, error } = player;
  if (!answer) {
    return html`
      <main>
        <h1>Raft playground</h1>
        <p role="status">${LOADING}</p>
        <${Failure} error=${error} />
      </main>
    `;
  }
  const scene = new Scene(answer.lesson), picture = scene.reduce(answer.picture);
  const Board = scene.isFree ? FullBoard : LessonBoard;
  const share = async () => {
    await player.pause();
    setShared(await player.request({ type: "Export" }));
  };
  const limit = answer.is_at_limit &&
    { message: "this run has reached its longest time: begin a new one" };
  return html`
    <header class="top">
      <h1><img src="dashboard/icon.svg" alt="" />Raft playground</h1>
      <${Chooser} player=${player} />
      ${scene.isFree && html`<button type="button" onClick=${share}>Share or export</button>`}
      ${HOME && html`<a href=${HOME}>liferaft</a>`}
      ${scene.shows("writes") && html`<${Writes} writes=${picture.writes} scene=${scene} />`}
    </header>
    <main>
      <${Safety} picture=${picture} scene=${scene} ruleOff=${answer.run.rule_off} />
      <${scene.isFree ? FreePlay : Lesson} player=${player} />
      <div class="notice">
        <${Failure} error=${error ?? limit} />
      </div>
      <${Board} picture=${picture} scene=${scene} player=${player} />
    </main>
    ${shared && html`<${Sharing} answer=${shared} onClose=${() => setShared(null)} />`}
  `;
}

/** The panels of a lesson: a large one, and the others beside it. */
function LessonBoard({ picture, scene, player }) {
  const areTimersStopped = scene.shows("timers") && picture.are_timers_stopped;
  const tools = html`
    ${areTimersStopped && html`<span class="muted">The election timers are stopped.</span>`}
    <${Clock} player=${player} />
  `;
  const panels = {
    nodes: html`
      <${Card} title="Nodes" tools=${tools}>
        <${Ring} picture=${picture} scene=${scene} showsHeartbeats=${scene.shows("heartbeats")} />
        <//>
    `,
    logs: scene.shows("logs") && html`<${Logs} nodes=${picture.nodes} scene=${scene} />`,
    lists: scene.shows("lists") &&
      html`<${States} nodes=${picture.nodes} scene=${scene} isTodoList />`,
    clients: picture.clients.length > 0 &&
      html`<${Clients} picture=${picture} scene=${scene} player=${player} />`,
  };
  const { lesson, run } = player.answer, board = useRef();
  useEffect(() => showFocus(board.current, lesson.is_waiting), [
    run.lesson,
    lesson.number,
    lesson.is_waiting,
  ]);
  const { [lesson.large]: large, ...others } = panels;
  return html`
    <div class="board guided" ref=${board} role="group" aria-label="Panels" tabindex="0">
      <div class="large">${large}</div>
      <div class="side">${Object.values(others)}</div>
    </div>
  `;
}

/** On a narrow screen, scroll to the subjects of a text, and to the large panel while time runs. */
function showFocus(board, isWaiting) {
  board.scrollTop = 0;
  if (!isWaiting || board.scrollHeight <= board.clientHeight) return;
  // If not all subjects fit, the first one stays visible.
  for (const each of [...board.querySelectorAll("[data-focus]")].reverse()) {
    each.scrollIntoView({ block: "nearest" });
  }
}

/** All panels and controls, for free play. */
function FullBoard({ picture, scene, player }) {
  const [selected, setSelected] = useState(null);
  const [showsHeartbeats, setShowsHeartbeats] = useState(true);
  const select = (chosen) => {
    if (typeof chosen === "number") player.pause();
    setSelected(chosen);
  };
  const stopTimers = (event) => player.act("StopTimers", { is_stopped: event.target.checked });
  return html`
    <div class="board full">
      <div class="middle">
        <${Card} title="Nodes" tools=${html`<${Controls} player=${player} />`}>
          <${Ring} picture=${picture} scene=${scene} selected=${selected} select=${select}
            showsHeartbeats=${showsHeartbeats} />
          <${Selection} picture=${picture} selected=${selected} player=${player} />
          <//>
          </div>
          <div class="right">
            <${Logs} nodes=${picture.nodes} scene=${scene} />
            <${States} nodes=${picture.nodes} scene=${scene} isTodoList=${!picture.methods} />
            <${Network} picture=${picture} player=${player} />
          </div>
          <${Clients} picture=${picture} scene=${scene} player=${player} />
          <div class="bottom">
            <${Timeline} player=${player}>
              <label><input type="checkbox" checked=${showsHeartbeats}
            onChange=${(event) =>
              setShowsHeartbeats(event.target.checked)} />Show heartbeats</label>
              <label><input type="checkbox" checked=${picture.are_timers_stopped}
            onChange=${stopTimers} />Stop election timers</label>
              <//>
              <${Story} lines=${picture.story} player=${player} />
              </div>
              </div>
  `;
}

function Chooser({ player }) {
  const { lessons, run } = player.answer;
  const choose = ({ target: { value } }) => {
    const [kind, number] = value.split(" ");
    if (kind === "lesson") player.open({ lesson: Number(number) });
    else player.begin({ size: Number(number) });
  };
  return html`
    <select aria-label="Lesson" onChange=${choose} value=${run.lesson
      ? `lesson ${run.lesson}`
      : `free ${run.size ?? 3}`}>
      ${lessons.map((title, n) =>
        html`<option value="lesson ${n + 1}">${n + 1}. ${title}</option>`
      )}
      <option value="free 1">Free play with 1 node</option>
      <option value="free 3">Free play with 3 nodes</option>
      <option value="free 5">Free play with 5 nodes</option>
    </select>
  `;
}

function Writes({ writes: { acknowledged, lost, executed_twice }, scene }) {
  const count = (name, value, isBad) =>
    html`
      <span class="count ${isBad ? "bad" : ""}">${isBad &&
        html`<${Icon} kind="bad" />`} ${name} <b>${value}</b></span>
    `;
  return html`
    <p class="writes" role="group" aria-label="Writes" data-focus=${scene.highlight("writes")}>
      <span class="muted">Writes:</span>
      ${count("acknowledged", acknowledged, false)} ${count("lost", lost, lost > 0)}
      ${" "}${count("executed twice", executed_twice, executed_twice > 0)}
    </p>
  `;
}

function Safety({ picture: { properties, violations }, scene, ruleOff }) {
  // A lesson shows a property only if it is violated.
  const shown = Object.entries(properties).filter(([, holds]) => scene.isFree || !holds);
  const others = Object.entries(violations).filter(([name]) => !(name in properties));
  if (!shown.length && !others.length && !ruleOff) return null;
  return html`
    <section class="safety" aria-label="Safety properties">
      ${shown.map(([name, holds]) =>
        html`
          <span class=${holds ? "" : "broken"} title=${violations[name] ?? PROPERTIES[name]}>
            <${Icon} kind=${holds ? "good" : "bad"} /> ${name}${holds ? "" : ": violated"}
          </span>
        `
      )}
      ${ruleOff
        ? html`<mark>${RULES[ruleOff]} switched off</mark>`
        : others.map(([, text]) =>
          html`<${Failure} error=${{ message: `a check has failed: ${text}` }} />`
        )}
    </section>
  `;
}

function Lesson({ player }) {
  const { lesson, lessons, run } = player.answer, { text, button } = lesson.text;
  const isLast = run.lesson === lessons.length, isOver = lesson.is_waiting && !button;
  const step = `step ${lesson.number} of ${lesson.steps}`;
  const canRepeat = isOver && lesson.rule && !run.rule_off;
  // The main button stays the same element, so that it keeps the focus of the keyboard.
  let main = [button, () => player.play()];
  if (player.isPlaying) main = ["Stop time", () => player.pause()];
  else if (!lesson.is_waiting) main = ["Continue", () => player.play()];
  else if (canRepeat) {
    main = [
      `Repeat without the ${RULES[lesson.rule]}`,
      () => player.open({ lesson: run.lesson, rule_off: lesson.rule }),
    ];
  } else if (isOver && isLast) main = ["Free play", () => player.begin({ size: 5 })];
  else if (isOver) main = ["Next lesson", () => player.open({ lesson: run.lesson + 1 })];
  return html`
    <section class="lesson" aria-label="Lesson">
      <div aria-live="polite">
        <h2>${run.lesson}. ${lessons[run.lesson - 1]} <span class="muted">${step}</span></h2>
        <p>${text}</p>
      </div>
      <div class="buttons">
        <button type="button" class="primary" onClick=${main[1]}>${main[0]}</button>
        <button type="button" disabled=${!run.step} onClick=${() => player.turn(-1)}>Back</button>
        <button type="button" onClick=${() =>
          player.request({ type: "Leave" })}>Free play from here</button>
      </div>
    </section>
  `;
}

function FreePlay({ player }) {
  const { picture: { methods }, run: { size, seed = 1 } } = player.answer;
  return html`
    <section class="lesson" aria-label="Free play">
      <div>
        <h2>Free play <span class="muted">seed ${seed}</span></h2>
        ${methods
          ? html`<p>Let a client call ${
            methods.map((method) =>
              html`
                <code>${method}</code>
              `
            )
          }</p>`
          : html`<p>Let the clients add items, and try to lose one: kill nodes, cut the network, drop
              messages. Drag the timeline to go back. An action in the past replaces what followed.</p>`}
      </div>
      <div class="buttons">
        <button type="button" onClick=${() =>
          player.begin({ size, seed: 1 + Math.floor(Math.random() * 9999) })}>
          New cluster
        </button>
      </div>
    </section>
  `;
}

function Sharing({ answer, onClose }) {
  const dialog = useRef();
  useEffect(() => dialog.current.showModal(), []);
  const link = new URL(`#run=${answer.link}`, location.href).href;
  const file = `data:text/x-python;charset=utf-8,${encodeURIComponent(answer.test)}`;
  return html`
    <dialog ref=${dialog} onClose=${onClose} aria-labelledby="share-title">
      <form method="dialog">
        <h2 id="share-title">Share this run</h2>
        <p>The link repeats the run up to this moment.${HOME
          ? ""
          : " To open it, run make playground in liferaft's repository."}
          ${" "}The checksum of its messages is <code>${answer.picture.trace}</code>.</p>
        <${Command} text=${link} />
        <p>The same run as a test for pytest: <a href=${file} download="test_run.py">test_run.py</a></p>
        <pre tabindex="0">${answer.test}</pre>
        <footer><button>Close</button></footer>
      </form>
    </dialog>
  `;
}

document.body.replaceChildren();
render(html`<${App} />`, document.body);
