// The state of the page: the latest answer, and the loop that lets virtual time pass.

import { useEffect, useMemo, useState } from "preact/hooks";
import { send } from "./host.js";

export const SPEEDS = [0.01, 0.02, 0.05, 0.1, 0.2, 0.3, 0.5, 1, 2, 5];

/** The longest step in real seconds. A slow machine slows the run down, and skips nothing. */
const FRAME_MAX = 0.1;

const nextFrame = () => new Promise((resolve) => requestAnimationFrame(resolve));
const isStill = matchMedia("(prefers-reduced-motion: reduce)");

/** Return the run that the address names: #run=LINK or #lesson=3. */
function runOfAddress() {
  const given = new URLSearchParams(location.hash.slice(1));
  return given.has("lesson") ? { lesson: Number(given.get("lesson")) } : given.get("run");
}

class Player {
  answer = null;
  error = null;
  isPlaying = false;
  speed = 0.1;
  #queue = Promise.resolve();
  #isLooping = false;
  #seekTo = null;

  constructor(changed) {
    this.changed = changed;
  }

  /** Send a request after the earlier ones. Returns the answer, or null if it was refused. */
  request(request) {
    return this.#queue = this.#queue.then(async () => {
      try {
        const answer = JSON.parse(await send(JSON.stringify(request)));
        if (answer.error) throw new Error(answer.error);
        this.answer = answer;
        if (request.type !== "Advance") this.error = null;
        if (answer.lesson?.is_waiting || answer.is_at_limit) this.isPlaying = false;
        if (!this.isPlaying || request.type !== "Advance") this.#remember();
        return answer;
      } catch (error) {
        this.error = error;
        if (request.type === "Advance") this.isPlaying = false;
        return null;
      } finally {
        this.changed();
      }
    });
  }

  /** Put the run into the address, so that a reload or a copy of the address repeats it. */
  #remember() {
    history.replaceState(null, "", `#run=${this.answer.link}`);
  }

  async open(run) {
    this.isPlaying = false;
    const answer = await this.request({ type: "Open", run });
    if (!answer && !this.answer && run !== null) {
      const { error } = this;
      await this.request({ type: "Open" });
      this.set({ error });
    }
    return answer;
  }

  /** Begin free play with a new cluster. */
  async begin(run) {
    if (!await this.open(run)) return;
    this.speed = 0.1;
    if (!isStill.matches) this.play();
  }

  act(type, fields = {}) {
    return this.request({ type: "Act", action: { type, ...fields } });
  }

  set(fields) {
    Object.assign(this, fields);
    this.changed();
  }

  async pause() {
    this.set({ isPlaying: false });
    await this.#queue;
    this.#remember();
  }

  /** Let time run. At a text of a lesson, this continues the lesson. */
  async play() {
    if (this.answer.lesson?.is_waiting) return this.turn(1);
    this.set({ isPlaying: true });
    if (this.#isLooping) return;
    this.#isLooping = true;
    for (let before = await nextFrame(); this.isPlaying;) {
      const now = await nextFrame();
      const seconds = this.speed * Math.min(FRAME_MAX, (now - before) / 1000);
      before = now;
      if (this.isPlaying) await this.request({ type: "Advance", seconds });
    }
    this.#isLooping = false;
  }

  async turn(by) {
    const { speed } = this.answer.lesson.text;
    this.isPlaying = false;
    const answer = await this.request({ type: "TurnPage", by });
    if (!answer || answer.lesson.is_waiting) return;
    // With reduced motion, a lesson goes from one still picture to the next.
    if (isStill.matches) return this.request({ type: "Advance", seconds: 5 });
    this.speed = speed;
    this.play();
  }

  step(until) {
    this.isPlaying = false;
    return this.request({ type: "Step", until });
  }

  /** Go to a time. While the slider moves, only its latest position is sent. */
  async seek(time) {
    const isBusy = this.#seekTo !== null;
    this.#seekTo = time;
    this.set({ isPlaying: false });
    if (isBusy) return;
    for (let sent = null; sent !== this.#seekTo;) {
      sent = this.#seekTo;
      await this.request({ type: "Seek", time: sent });
    }
    this.#seekTo = null;
    this.changed();
  }

  /** The time that the slider shows. */
  get time() {
    return this.#seekTo ?? this.answer.picture.time;
  }
}

export function usePlayer() {
  const [, setCount] = useState(0);
  const player = useMemo(() => new Player(() => setCount((count) => count + 1)), []);
  useEffect(() => {
    addEventListener("hashchange", () => player.open(runOfAddress()));
    player.open(runOfAddress());
  }, []);
  return player;
}
