// Draws a run: one lane for each node. The simulator's report and the playground use this module.
// Every text reaches the page as text, never as markup. Times are virtual seconds; positions are
// CSS pixels. The colours are variables of colours.css.

export const KINDS = [
  "PreVote",
  "PreVoteReply",
  "RequestVote",
  "RequestVoteReply",
  "AppendEntries",
  "Heartbeat",
  "AppendEntriesReply",
  "InstallSnapshot",
  "InstallSnapshotReply",
  "TimeoutNow",
  "ReadIndex",
  "ReadIndexReply",
];
const IS_VOTE = { PreVote: true, PreVoteReply: true, RequestVote: true, RequestVoteReply: true };
export const ROLES = ["follower", "pre-candidate", "candidate", "leader"];
const AXIS = 24, OVERVIEW = 8, FAULT_ROW = 19, FAULT_ROWS_MAX = 9, BAND = 16, EDGE = 8;
const SPAN_MIN = 0.0005;

/** Returns the `PageData` of timeline.py with objects in place of its rows. */
export function parseRun(run) {
  const states = run.states.map((rows) =>
    rows.map(
      ([time, role, term, commit, log, vote]) => ({ time, role, term, commit, log, vote }),
    )
  );
  const messages = run.messages.map(
    (
      [
        type,
        source,
        target,
        sent,
        received,
        term,
        entries,
        logTerm,
        index,
        commit,
        vote,
        reject,
        round,
      ],
    ) => ({
      type,
      source,
      target,
      sent,
      received,
      term,
      entries,
      logTerm,
      index,
      commit,
      vote,
      reject,
      round,
      kind: type === "AppendEntries" && entries === 0 ? "Heartbeat" : type,
    }),
  );
  const conditions = run.conditions.map(
    ([node, condition, why, begin, end]) => ({ node, condition, why, begin, end }),
  );
  const faults = run.faults.map(
    ([number, kind, family, begin, end, notes]) => ({ number, kind, family, begin, end, notes }),
  );
  const events = run.events.map(([time, kind, node, text, family]) => ({
    time,
    kind,
    node,
    text,
    family,
  }));

  return { ...run, end: Math.max(run.end, 0.001), states, messages, conditions, faults, events };
}

// Small helpers.

export const clamp = (value, low, high) => Math.min(high, Math.max(low, value));
const seconds = (time) => `${time.toFixed(time < 100 ? 4 : 3)} s`;

/** The position of the last row that began at or before `time`, -1 when there is none. */
export function lastBefore(rows, time, key = "time") {
  let low = 0, high = rows.length;
  while (low < high) {
    const middle = (low + high) >> 1;
    if (rows[middle][key] <= time) low = middle + 1;
    else high = middle;
  }
  return low - 1;
}

export function made(tag, text) {
  const element = document.createElement(tag);
  element.textContent = text;
  return element;
}

/**
 * Draws on `canvas`, as wide as its parent, and returns the functions that control the picture.
 *
 * With a `tooltip` element, the reader can move, zoom and inspect. Without one, the picture is
 * compact: it has only the roles, terms and failures of the nodes.
 */
export function createTimeline(canvas, tooltip = null) {
  const stage = canvas.parentElement, pen = canvas.getContext("2d"), isCompact = !tooltip;
  const view = { from: 0, to: 0 };
  const hidden = new Set();
  let run, states, messages, conditions, faults, events, end, indexMax, faultRows;
  let colours = {}, width = 0, height = 0, gutter = 0, lane = 0, lanesTop = 0;
  let pointer = null, hovered = null, pinned = null, isDue = false;

  const x = (time) => gutter + (time - view.from) / (view.to - view.from) * (width - gutter - EDGE);
  const timeAt = (position) =>
    view.from + (position - gutter) / (width - gutter - EDGE) * (view.to - view.from);
  const laneTop = (node) => lanesTop + node * lane;
  const bandTop = (node) => laneTop(node) + (isCompact ? 0 : 20);
  const bandMiddle = (node) => bandTop(node) + BAND / 2;
  const nodeName = (node) => node < 0 ? "nobody" : run.nodes[node];

  /** Shows the whole of a run from `parseRun`, on an axis that ends at `until`. */
  function load(parsed, until = parsed.end) {
    run = parsed;
    ({ states, messages, conditions, faults, events, end } = run);
    indexMax = states.flat().reduce((most, state) => Math.max(most, state.log, state.commit), 1);
    // Reserve less and less room for labels until the faults fit into FAULT_ROWS_MAX rows.
    faultRows = Infinity;
    for (const share of [0.11, 0.05, 0.02, 0]) {
      if (faultRows > FAULT_ROWS_MAX) faultRows = packFaults(end * share);
    }
    Object.assign(view, { from: 0, to: until });
    layOut();
  }

  function readColours() {
    const style = getComputedStyle(document.documentElement);
    const names = [
      "ground",
      "panel",
      "ink",
      "faint",
      "line",
      "lane",
      "good",
      "bad",
      "cursor",
      "down",
      "down-line",
      "paused",
      "paused-line",
      "commit",
      "log",
      "network",
      "process",
      "disk",
      "clock",
      ...ROLES,
      ...ROLES.map((role) => `on-${role}`),
      ...KINDS,
    ];
    colours = Object.fromEntries(
      names.map((name) => [name, style.getPropertyValue(`--${name}`).trim()]),
    );
  }

  /** Returns a light background colour for a term. Consecutive terms get very different hues. */
  const termTint = (term) => `hsl(${(term * 137) % 360} 65% 50% / 0.10)`;

  // Layout.

  /** Puts each fault in the topmost row with room for its bar and label. Returns the row count. */
  function packFaults(room) {
    const ends = [];
    for (const fault of faults) {
      let row = ends.findIndex((free) => free <= fault.begin);
      if (row < 0) row = ends.push(0) - 1;
      ends[row] = Math.max(fault.end, fault.begin + room);
      fault.row = row;
    }
    return ends.length;
  }

  function layOut() {
    width = Math.max(260, stage.clientWidth);
    gutter = width < 560 ? 70 : 92;
    lane = run.nodes.length > 7 ? 78 : 104;
    lanesTop = OVERVIEW + AXIS + Math.max(faultRows, 1) * FAULT_ROW + 8;
    if (isCompact) [gutter, lane, lanesTop] = [32, BAND + 2, OVERVIEW + AXIS - 4];
    height = lanesTop + run.nodes.length * lane + 4;
    const ratio = window.devicePixelRatio || 1;
    const size = [Math.round(width * ratio), Math.round(height * ratio)];
    // An assignment clears the canvas, which would flicker while the playground runs.
    if (canvas.width !== size[0] || canvas.height !== size[1]) [canvas.width, canvas.height] = size;
    canvas.style.height = `${height}px`;
    pen.setTransform(ratio, 0, 0, ratio, 0, 0);
    redraw();
  }

  function redraw() {
    if (isDue) return;
    isDue = true;
    requestAnimationFrame(() => {
      isDue = false;
      draw();
    });
  }

  // Drawing.

  function draw() {
    pen.clearRect(0, 0, width, height);
    pen.font = "11px system-ui, 'DejaVu Sans', sans-serif";
    pen.textBaseline = "middle";
    if (isCompact) return drawCompact();
    pen.save();
    pen.beginPath();
    pen.rect(gutter, 0, width - gutter, height);
    pen.clip();
    drawAxis();
    drawFaults();
    run.nodes.forEach((_, node) => drawLane(node));
    drawMessages();
    drawEvents();
    drawViolation();
    drawCursor();
    pen.restore();
    drawOverview();
    drawGutter();
  }

  function drawCompact() {
    drawAxis();
    run.nodes.forEach((name, node) => {
      drawRoles(node);
      for (const span of conditions) if (span.node === node) drawCondition(span);
      pen.fillStyle = colours.ink;
      pen.textAlign = "left";
      pen.fillText(name, 4, bandMiddle(node));
    });
  }

  function drawAxis() {
    const span = view.to - view.from;
    const rough = span / Math.max(2, (width - gutter) / 90);
    const power = 10 ** Math.floor(Math.log10(rough));
    const step = [1, 2, 5, 10].map((each) => each * power).find((each) => each >= rough);
    const digits = Math.max(0, -Math.floor(Math.log10(step)));
    pen.fillStyle = colours.faint;
    pen.strokeStyle = colours.line;
    pen.lineWidth = 1;
    pen.textAlign = "center";
    for (let count = Math.ceil(view.from / step); count * step <= view.to; count++) {
      const at = Math.round(x(count * step)) + 0.5;
      line(at, OVERVIEW + AXIS - 5, at, height);
      pen.fillText(
        `${(count * step).toFixed(digits)} s`,
        clamp(at, gutter + 24, width - 26),
        OVERVIEW + AXIS / 2,
      );
    }
  }

  function drawFaults() {
    const top = OVERVIEW + AXIS;
    for (const fault of faults) {
      const left = x(fault.begin), right = Math.max(x(fault.end), left + 3);
      if (right < gutter || left > width) continue;
      const y = top + fault.row * FAULT_ROW;
      const colour = colours[fault.family] || colours.faint;
      pen.globalAlpha = hovered?.fault === fault ? 0.55 : 0.28;
      pen.fillStyle = colour;
      pen.fillRect(left, y + 1, right - left, FAULT_ROW - 3);
      pen.globalAlpha = 1;
      pen.fillRect(left, y + 1, 3, FAULT_ROW - 3);
      const next = faults.find((other) => other.row === fault.row && other.begin > fault.begin);
      const room = (next ? x(next.begin) : width) - Math.max(left, gutter) - 8;
      const label = fault.notes.length ? `${fault.kind}: ${fault.notes.join(", ")}` : fault.kind;
      pen.textAlign = "left";
      pen.fillStyle = colours.ink;
      pen.fillText(fitted(label, room), Math.max(left, gutter) + 6, y + FAULT_ROW / 2);
    }
  }

  function drawLane(node) {
    const top = laneTop(node);
    pen.fillStyle = colours.lane;
    pen.fillRect(gutter, top, width - gutter, lane - 4);
    drawTerms(node);
    drawCommits(node);
    drawRoles(node);
    drawSteps(node);
    for (const span of conditions) if (span.node === node) drawCondition(span);
    pen.strokeStyle = colours.line;
    line(gutter, top + lane - 3.5, width, top + lane - 3.5);
  }

  /** Calls `drawStretch(state, left, right)` for each visible period with one `state[key]`. */
  function eachStretch(node, key, drawStretch) {
    const rows = states[node];
    let at = Math.max(0, lastBefore(rows, view.from));
    while (at > 0 && rows[at - 1][key] === rows[at][key]) at--;
    while (at < rows.length && rows[at].time <= view.to) {
      let next = at + 1;
      while (next < rows.length && rows[next][key] === rows[at][key]) next++;
      const stop = next < rows.length ? rows[next].time : end;
      drawStretch(rows[at], Math.max(x(rows[at].time), gutter), Math.min(x(stop), width));
      at = next;
    }
  }

  function drawTerms(node) {
    eachStretch(node, "term", (state, left, right) => {
      pen.fillStyle = termTint(state.term);
      pen.fillRect(left, laneTop(node), right - left, lane - 4);
      pen.fillStyle = colours.faint;
      pen.textAlign = "left";
      if (right - left > 44) pen.fillText(`term ${state.term}`, left + 5, laneTop(node) + 10);
      else if (right - left > 14) pen.fillText(String(state.term), left + 3, laneTop(node) + 10);
    });
  }

  function drawRoles(node) {
    eachStretch(node, "role", (state, left, right) => {
      pen.fillStyle = colours[state.role] || colours.faint;
      pen.fillRect(left, bandTop(node), Math.max(right - left, 1), BAND);
      if (right - left > 70) {
        pen.fillStyle = colours[`on-${state.role}`] || colours.ink;
        pen.textAlign = "left";
        const hasTerm = isCompact && state.role === "leader" && right - left > 110;
        pen.fillText(
          hasTerm ? `leader, term ${state.term}` : state.role,
          left + 6,
          bandMiddle(node) + 0.5,
        );
      }
    });
  }

  /** Draws a node's last log index as a line, and its commit index as a filled area. */
  function drawCommits(node) {
    const bottom = laneTop(node) + lane - 8, room = lane - 20 - BAND - 28;
    const rows = states[node];
    const y = (index) => bottom - index / indexMax * room;
    for (
      const [key, colour, isFilled] of [["log", colours.log, false], [
        "commit",
        colours.commit,
        true,
      ]]
    ) {
      let at = Math.max(0, lastBefore(rows, view.from));
      if (!rows.length) return;
      pen.beginPath();
      const from = Math.max(x(rows[at].time), gutter);
      pen.moveTo(from, y(rows[at][key]));
      for (let value = rows[at][key]; ++at < rows.length && rows[at].time <= view.to;) {
        if (rows[at][key] === value) continue;
        pen.lineTo(x(rows[at].time), y(value));
        value = rows[at][key];
        pen.lineTo(x(rows[at].time), y(value));
      }
      const last = rows[Math.min(at, rows.length) - 1][key], right = Math.min(x(end), width);
      pen.lineTo(right, y(last));
      pen.strokeStyle = colour;
      pen.lineWidth = isFilled ? 1.6 : 1;
      pen.stroke();
      if (isFilled) {
        pen.lineTo(right, bottom);
        pen.lineTo(from, bottom);
        pen.globalAlpha = 0.13;
        pen.fillStyle = colour;
        pen.fill();
        pen.globalAlpha = 1;
        if (right > gutter + 60) {
          pen.textAlign = "right";
          pen.fillText(
            `commit ${last}`,
            right - 6,
            clamp(y(last) - 8, bandTop(node) + BAND + 8, bottom - 6),
          );
        }
      }
    }
    pen.lineWidth = 1;
  }

  /** Draws a node's events other than messages as labelled ticks, if the zoom level leaves room. */
  function drawSteps(node) {
    const perPixel = (view.to - view.from) / (width - gutter);
    if (perPixel > 0.0012) return;
    const rows = run.steps[node];
    let low = rows.findIndex(([time]) => time >= view.from), labelled = -Infinity;
    pen.strokeStyle = pen.fillStyle = colours.faint;
    pen.textAlign = "left";
    for (; low >= 0 && low < rows.length && rows[low][0] <= view.to; low++) {
      const at = x(rows[low][0]);
      line(at, bandTop(node) + BAND, at, bandTop(node) + BAND + 5);
      if (at - labelled < 70) continue;
      pen.fillText(rows[low][1], at + 2, bandTop(node) + BAND + 9);
      labelled = at;
    }
  }

  function drawCondition(span) {
    const left = Math.max(x(span.begin), gutter),
      right = Math.min(Math.max(x(span.end), x(span.begin) + 2), width);
    if (right < gutter || left > width) return;
    const whole = [laneTop(span.node), isCompact ? BAND : lane - 4];
    const [y, tall] = isCompact || span.condition === "down"
      ? whole
      : [bandTop(span.node) - 4, BAND + 8];
    pen.save();
    pen.beginPath();
    pen.rect(left, y, right - left, tall);
    pen.clip();
    pen.globalAlpha = span.condition === "down" ? 0.93 : 0.6;
    pen.fillStyle = colours[span.condition];
    pen.fillRect(left, y, right - left, tall);
    pen.globalAlpha = 0.6;
    pen.strokeStyle = colours[`${span.condition}-line`];
    for (let at = left - tall - (left % 9); at < right; at += 9) line(at, y + tall, at + tall, y);
    pen.globalAlpha = 1;
    const label = span.condition === "down" ? `down: ${span.why}` : "paused";
    const room = right - left - 10;
    if (room > 30) {
      const text = fitted(label, room);
      pen.fillStyle = colours[span.condition];
      pen.fillRect(left + 3, bandTop(span.node) + 1, pen.measureText(text).width + 6, BAND - 2);
      pen.fillStyle = colours.ink;
      pen.textAlign = "left";
      pen.fillText(text, left + 6, bandMiddle(span.node) + 0.5);
    }
    pen.restore();
  }

  /** The end points of a message's arrow. The arrow of a lost message stops short of its target. */
  function arrowsOf(message) {
    const isDown = message.target > message.source;
    const from = isDown ? bandTop(message.source) + BAND : bandTop(message.source);
    const to = isDown ? bandTop(message.target) : bandTop(message.target) + BAND;
    const left = x(message.sent);
    if (message.received.length) {
      return message.received.map((time) => ({
        x1: left,
        y1: from,
        x2: x(time),
        y2: to,
        isLost: false,
      }));
    }
    const reach = 0.001 / (view.to - view.from) * (width - gutter);
    return [{
      x1: left,
      y1: from,
      x2: left + clamp(reach, 5, 40),
      y2: from + (to - from) * 0.55,
      isLost: true,
    }];
  }

  function* visibleMessages() {
    // Scan from the start: a message sent before the visible range may arrive inside it.
    for (const message of messages) {
      if (message.sent > view.to) break;
      if (hidden.has(message.kind) || message.source < 0 || message.target < 0) continue;
      const last = message.received.length ? Math.max(...message.received) : message.sent + 0.001;
      if (last >= view.from) yield message;
    }
  }

  function drawMessages() {
    const visible = [...visibleMessages()];
    const votes = visible.filter((message) => IS_VOTE[message.kind]).length;
    const crowd = crowding(visible.length), ofVotes = crowding(votes / 3);
    for (const message of visible) {
      if (message === hovered?.message) continue;
      const alpha = IS_VOTE[message.kind]
        ? ofVotes
        : message.kind === "Heartbeat"
        ? crowd * 0.7
        : crowd;
      drawMessage(
        message,
        message.received.length ? alpha : Math.max(alpha, Math.min(0.32, 3 * crowd)),
      );
    }
    if (hovered?.message) drawMessage(hovered.message, 1, 2.5);
  }

  /** The opacity of messages: the more are visible, the fainter each is drawn. */
  function crowding(count) {
    const density = count / (width - gutter);
    return density < 0.12 ? 0.9 : clamp(0.11 / density, 0.07, 0.9);
  }

  function drawMessage(message, alpha, weight = 1) {
    pen.globalAlpha = alpha;
    pen.strokeStyle = pen.fillStyle = colours[message.kind];
    pen.lineWidth = weight;
    for (const { x1, y1, x2, y2, isLost: isDashed } of arrowsOf(message)) {
      pen.setLineDash(isDashed ? [4, 3] : []);
      line(x1, y1, x2, y2);
      pen.setLineDash([]);
      if (isDashed) drawCross(x2, y2, 2.5);
      else if (pen.globalAlpha > 0.3) drawHead(x1, y1, x2, y2, message.reject);
    }
    pen.globalAlpha = 1;
    pen.lineWidth = 1;
  }

  function drawHead(x1, y1, x2, y2, isRejection) {
    const angle = Math.atan2(y2 - y1, x2 - x1), size = 5;
    pen.beginPath();
    pen.moveTo(x2, y2);
    pen.lineTo(x2 - size * Math.cos(angle - 0.45), y2 - size * Math.sin(angle - 0.45));
    pen.lineTo(x2 - size * Math.cos(angle + 0.45), y2 - size * Math.sin(angle + 0.45));
    pen.closePath();
    if (isRejection) {
      pen.save();
      pen.strokeStyle = colours.bad;
      pen.stroke();
      pen.restore();
    } else pen.fill();
  }

  function drawCross(at, y, size) {
    line(at - size, y - size, at + size, y + size);
    line(at - size, y + size, at + size, y - size);
  }

  function drawEvents() {
    const labelled = run.nodes.map(() => -Infinity);
    for (const event of events) {
      if (event.node < 0 || event.time < view.from || event.time > view.to) continue;
      const at = x(event.time), y = laneTop(event.node) + 10;
      if (event.kind === "election") {
        pen.fillStyle = colours.leader;
        star(at, y, 6);
        pen.fillStyle = colours.ink;
        pen.textAlign = "left";
        const text = `leads term ${
          states[event.node][lastBefore(states[event.node], event.time)].term
        }`;
        const room = pen.measureText(text).width;
        if (at - labelled[event.node] > 12 && at + room + 8 < width) {
          pen.fillStyle = colours.ground;
          pen.globalAlpha = 0.8;
          pen.fillRect(at + 7, y - 7, room + 4, 14);
          pen.globalAlpha = 1;
          pen.fillStyle = colours.ink;
          pen.fillText(text, at + 9, y);
          labelled[event.node] = at + room + 9;
        }
      } else if (event.kind === "down") {
        pen.strokeStyle = colours.bad;
        pen.lineWidth = 2.5;
        drawCross(at, bandMiddle(event.node), 5);
        pen.lineWidth = 1;
      }
    }
  }

  function star(at, y, size) {
    pen.beginPath();
    for (let point = 0; point < 10; point++) {
      const radius = point % 2 ? size * 0.45 : size, angle = -Math.PI / 2 + point * Math.PI / 5;
      pen.lineTo(at + radius * Math.cos(angle), y + radius * Math.sin(angle));
    }
    pen.closePath();
    pen.fill();
  }

  function drawViolation() {
    if (run.violatedAt === null) return;
    const at = x(run.violatedAt);
    if (at < gutter - 2 || at > width + 2) return;
    pen.strokeStyle = pen.fillStyle = colours.bad;
    pen.lineWidth = 2;
    line(at, OVERVIEW, at, height);
    pen.lineWidth = 1;
    const text = `violated: ${run.violated}`;
    const room = pen.measureText(text).width + 10;
    const left = at + room > width ? at - room : at;
    pen.fillRect(left, OVERVIEW + 4, room, 16);
    pen.fillStyle = colours.ground;
    pen.textAlign = "left";
    pen.fillText(text, left + 5, OVERVIEW + 12.5);
  }

  function drawCursor() {
    if (!pointer || pointer.x < gutter) return;
    pen.strokeStyle = colours.cursor;
    pen.setLineDash([2, 3]);
    line(pointer.x, OVERVIEW, pointer.x, height);
    pen.setLineDash([]);
    pen.fillStyle = colours.ink;
    pen.textAlign = pointer.x > width - 80 ? "right" : "left";
    pen.fillText(
      seconds(timeAt(pointer.x)),
      pointer.x + (pen.textAlign === "left" ? 5 : -5),
      OVERVIEW + AXIS + 4,
    );
  }

  /** Shows the position of the visible range within the whole run. */
  function drawOverview() {
    const across = (time) => gutter + time / end * (width - gutter - EDGE);
    pen.fillStyle = colours.panel;
    pen.fillRect(0, 0, width, OVERVIEW);
    pen.fillStyle = colours.faint;
    pen.globalAlpha = 0.5;
    pen.fillRect(
      across(view.from),
      1,
      Math.max(4, across(view.to) - across(view.from)),
      OVERVIEW - 2,
    );
    pen.globalAlpha = 1;
    for (const event of events) {
      if (event.kind !== "violation" && event.kind !== "election") continue;
      pen.fillStyle = event.kind === "violation" ? colours.bad : colours.leader;
      pen.fillRect(across(event.time) - 1, 0, 2, OVERVIEW);
    }
  }

  /** Draws each node's name, and its state at the pointer's time or at the end of the view. */
  function drawGutter() {
    const time = pointer && pointer.x >= gutter ? timeAt(pointer.x) : view.to;
    pen.fillStyle = colours.ground;
    pen.fillRect(0, OVERVIEW, gutter, height);
    pen.textAlign = "left";
    pen.fillStyle = colours.faint;
    pen.fillText("faults", 8, OVERVIEW + AXIS + FAULT_ROW / 2);
    run.nodes.forEach((name, node) => {
      const top = laneTop(node);
      pen.fillStyle = colours.ink;
      pen.font = "bold 14px system-ui, 'DejaVu Sans', sans-serif";
      pen.fillText(fitted(name, gutter - 14), 8, top + 12);
      pen.font = "11px system-ui, 'DejaVu Sans', sans-serif";
      pen.fillStyle = colours.faint;
      const told = stateLines(node, time);
      told.forEach((text, row) => pen.fillText(fitted(text, gutter - 12), 8, top + 30 + row * 14));
    });
  }

  function stateLines(node, time) {
    const state = stateAt(node, time);
    if (!state) return ["not there yet"];
    const held = conditionsAt(node, time).map((span) => span.condition);
    if (held.includes("down")) return ["down"];
    return [
      state.role,
      `term ${state.term}`,
      `log ${state.log}`,
      `commit ${state.commit}`,
      ...held,
    ];
  }

  const stateAt = (node, time) => states[node][lastBefore(states[node], time)];
  const conditionsAt = (node, time) =>
    conditions.filter(
      (span) => span.node === node && span.begin <= time && time <= span.end,
    );

  function line(x1, y1, x2, y2) {
    pen.beginPath();
    pen.moveTo(x1, y1);
    pen.lineTo(x2, y2);
    pen.stroke();
  }

  /** The text, cut so that it needs no more than `room` pixels; empty when not even a part fits. */
  function fitted(text, room) {
    if (pen.measureText(text).width <= room) return text;
    let length = Math.max(0, Math.floor(text.length * room / pen.measureText(text).width) - 1);
    while (length > 0 && pen.measureText(`${text.slice(0, length)}…`).width > room) length--;
    return length > 2 ? `${text.slice(0, length)}…` : "";
  }

  // Hit testing and tooltips.

  function distance(px, py, { x1, y1, x2, y2 }) {
    const dx = x2 - x1, dy = y2 - y1, length = dx * dx + dy * dy;
    const along = length ? clamp(((px - x1) * dx + (py - y1) * dy) / length, 0, 1) : 0;
    return Math.hypot(px - x1 - along * dx, py - y1 - along * dy);
  }

  function find(px, py) {
    if (px < gutter) return null;
    if (py < lanesTop) {
      const row = Math.floor((py - OVERVIEW - AXIS) / FAULT_ROW);
      const fault = faults.findLast((each) =>
        each.row === row && x(each.begin) - 3 <= px &&
        px <= Math.max(x(each.end), x(each.begin) + 60)
      );
      return fault ? { fault } : null;
    }
    let best = 6, message = null;
    for (const each of visibleMessages()) {
      for (const arrow of arrowsOf(each)) {
        const away = distance(px, py, arrow);
        if (away < best) {
          best = away;
          message = each;
        }
      }
    }
    if (message) return { message };
    const node = Math.floor((py - lanesTop) / lane);
    return node < run.nodes.length ? { node, time: timeAt(px) } : null;
  }

  /** The heading and the fields of the item under the pointer. */
  function told({ message, fault, node, time }) {
    if (message) {
      const fields = [["sent", seconds(message.sent)]];
      if (message.received.length) {
        fields.push(["received", message.received.map(seconds).join(", ")]);
        fields.push([
          "under way",
          `${((message.received[0] - message.sent) * 1000).toFixed(2)} ms`,
        ]);
      } else fields.push(["received", "never"]);
      fields.push(
        ["term", message.term],
        ["entries", message.entries],
        ["log term", message.logTerm],
        ["index", message.index],
        ["commit", message.commit],
        ["vote", nodeName(message.vote)],
        ["reject", message.reject ? "yes" : "no"],
        ["round", message.round],
      );
      return [`${message.type} ${nodeName(message.source)} → ${nodeName(message.target)}`, fields];
    }
    if (fault) {
      return [`${fault.kind} (step ${fault.number})`, [
        ["begin", seconds(fault.begin)],
        ["end", seconds(fault.end)],
        ["kind", fault.family],
        ["affected", fault.notes.join(", ") || "—"],
      ]];
    }
    const state = stateAt(node, time), fields = [["at", seconds(time)]];
    if (state) {
      fields.push(["role", state.role], ["term", state.term], ["vote", nodeName(state.vote)], [
        "commit",
        state.commit,
      ], ["log", state.log]);
    }
    for (const span of conditionsAt(node, time)) {
      fields.push([span.condition, `${span.why}, ${seconds(span.begin)} to ${seconds(span.end)}`]);
    }
    return [run.nodes[node], fields];
  }

  function showTooltip(found, px, py) {
    tooltip.hidden = !found;
    if (!found) return;
    const [heading, fields] = told(found);
    const list = document.createElement("dl");
    for (const [name, value] of fields) {
      list.append(made("dt", name), made("dd", String(value)));
    }
    tooltip.replaceChildren(made("b", heading), list);
    tooltip.classList.toggle("pinned", Boolean(pinned));
    const left = px + 16 + tooltip.offsetWidth > width ? px - tooltip.offsetWidth - 12 : px + 14;
    tooltip.style.left = `${clamp(left, 0, Math.max(0, width - tooltip.offsetWidth))}px`;
    tooltip.style.top = `${
      clamp(py + 14, 0, Math.max(0, stage.clientHeight - tooltip.offsetHeight))
    }px`;
  }

  // Panning and zooming.

  function show(from, to) {
    const span = clamp(to - from, Math.min(SPAN_MIN, end), end);
    view.from = clamp((from + to) / 2 - span / 2, 0, end - span);
    view.to = view.from + span;
    if (!pinned) showTooltip(null);
    redraw();
  }

  function zoom(factor, around = (view.from + view.to) / 2) {
    show(around - (around - view.from) * factor, around + (view.to - around) * factor);
  }

  const move = (share) => {
    const by = clamp((view.to - view.from) * share, -view.from, end - view.to);
    show(view.from + by, view.to + by);
  };

  const pointers = new Map();
  let moved = 0;

  function positionOf(event) {
    const box = canvas.getBoundingClientRect();
    return { x: event.clientX - box.left, y: event.clientY - box.top };
  }

  function listen() {
    canvas.addEventListener("pointerdown", (event) => {
      if (event.button > 0) return;
      canvas.setPointerCapture(event.pointerId);
      pointers.set(event.pointerId, positionOf(event));
      moved = 0;
    });

    canvas.addEventListener("pointermove", (event) => {
      const now = positionOf(event), before = pointers.get(event.pointerId);
      if (before) {
        const others = [...pointers].filter(([id]) => id !== event.pointerId).map(([, each]) =>
          each
        );
        moved += Math.abs(now.x - before.x);
        if (others.length) {
          const old = Math.abs(before.x - others[0].x), wide = Math.abs(now.x - others[0].x);
          if (old > 4 && wide > 4) zoom(old / wide, timeAt((now.x + others[0].x) / 2));
        } else if (moved > 3) {
          canvas.classList.add("dragging");
          const by = (before.x - now.x) / (width - gutter - EDGE);
          move(by);
        }
        pointers.set(event.pointerId, now);
      }
      pointer = now;
      if (!pinned) {
        hovered = before && moved > 3 ? null : find(now.x, now.y);
        showTooltip(hovered, now.x, now.y);
      }
      redraw();
    });

    for (const name of ["pointerup", "pointercancel"]) {
      canvas.addEventListener(name, (event) => {
        if (name === "pointerup" && pointers.has(event.pointerId) && moved <= 3) {
          const at = positionOf(event), found = find(at.x, at.y);
          pinned = pinned ? null : found;
          hovered = found;
          showTooltip(found, at.x, at.y);
        }
        pointers.delete(event.pointerId);
        canvas.classList.remove("dragging");
        redraw();
      });
    }

    canvas.addEventListener("pointerleave", () => {
      pointer = null;
      if (!pinned) {
        hovered = null;
        showTooltip(null);
      }
      redraw();
    });

    canvas.addEventListener("wheel", (event) => {
      event.preventDefault();
      if (event.shiftKey || Math.abs(event.deltaX) > Math.abs(event.deltaY)) {
        move((event.deltaX || event.deltaY) / 800);
      } else zoom(Math.exp(clamp(event.deltaY, -200, 200) / 300), timeAt(positionOf(event).x));
    }, { passive: false });
  }

  /** Zooms in on a moment, and marks it. */
  function focus(time) {
    const span = Math.min(view.to - view.from, 0.6);
    pinned = null;
    show(time - span / 2, time + span / 2);
    pointer = { x: x(time), y: 0 };
  }

  function closeDetails() {
    pinned = hovered = null;
    showTooltip(null);
    redraw();
  }

  matchMedia("(prefers-color-scheme: dark)").addEventListener("change", () => {
    readColours();
    redraw();
  });
  new ResizeObserver(() => run && layOut()).observe(stage);
  readColours();
  if (!isCompact) listen();
  return { view, hidden, load, show, zoom, move, focus, closeDetails, redraw, arrowsOf };
}
