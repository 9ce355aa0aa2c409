// A JavaScript client for liferaft's wire protocol (docs/reference/wire.md). Calls are executed at
// most once: the client numbers them within a session and resends them until they are answered, and
// the server answers a duplicate with the stored reply.

import { randomBytes } from "node:crypto";
import { Addresses } from "./addresses.mjs";
import {
  DeadlineExceeded,
  errorOf,
  InterfaceMismatch,
  isRefusal,
  NoSuchObject,
  ourError,
  OutcomeUnknown,
  ProtocolError,
  Refused,
  SessionExpired,
  StubClosed,
  Unauthenticated,
  Unreachable,
} from "./errors.mjs";
import { openSocket } from "./transport.mjs";
import { Incoming, Outgoing, Stream } from "./streams.mjs";
import {
  answeredNumber,
  decodeFrame,
  FRAME_BYTES_MAX,
  framed,
  KIND,
  prepared,
  RECEIVED_BYTES_MIN,
  Splitter,
  WAITING_MAX,
} from "./wire.mjs";

export * from "./errors.mjs";
export { NdArray } from "./msgpack.mjs";
export { Stream };

const RESEND_FIRST_MS = 250;
const BACKOFF_MAX_MS = 500;
const WORKING_MS = 2_000;
const QUEUED =
  ". It waited behind another call, which the server's log names. The object executes one call at" +
  " a time, except where a method or its class has @liferaft.concurrent";
const TICK_MS = 50;
const SILENCE_MAX_MS = 3_000;
const IDLE_PING_MS = 5_000;
const BUSY_PING_MS = 500;
const PART_GAP_MAX_MS = 1_000; // the longest expected gap between parts of a large reply
const LARGE_BYTES = 64 * 1024;
const BYTES_PER_MS_MIN = 128; // the lowest assumed transfer rate of a large call
// If the session is unknown, a call more recent than this was not executed: servers keep a session
// for 60 s after its last call.
const CERTAIN_WITHIN_MS = 50_000;
const NAME_CHARACTERS_MAX = 255;
const TOKEN_CHARACTERS_MAX = RECEIVED_BYTES_MIN / 8; // the Hello must fit into a frame

/** A connection to one object. It reconnects until it is closed. */
export class Connection {
  #addresses;
  #socket = null;
  #splitter = null;
  #frameBytesMax = FRAME_BYTES_MAX; // the server's limit for a call
  #connectDeadline = 0;
  #isGone = true;
  #state = "down";
  #session = randomBytes(16);
  #next = 1;
  #deferral = null;
  #pending = new Map();
  #bound = null; // the incarnation that was bound last
  #incarnation = null;
  #isDurable = false;
  #name = null;
  #lastReceivedAt = 0;
  #pingedAt = 0;
  #partReceivedAt = 0; // when a part of a large frame last arrived
  #askedAt = 0; // when the first request after an idle period was sent
  #handshakeResendAt = 0;
  #lastError = new Unreachable("no connection was made yet");
  #waiting = [];
  #timer;
  #isClosed = false;

  /**
   * Options: object, timeout (seconds), token, tls (see openSocket),
   * metadata {text: text} that goes with every call. Throws TypeError or RangeError for an
   * invalid option.
   */
  constructor(addresses, {
    object = "",
    timeout = 10,
    token = "",
    tls = null,
    metadata = null,
  } = {}) {
    checkText("the name of the object", object, NAME_CHARACTERS_MAX);
    checkText("the token", token, TOKEN_CHARACTERS_MAX);
    checkTimeout(timeout);
    checkMetadata(metadata);
    this.#addresses = new Addresses(addresses.split(","));
    this.object = object;
    this.timeout = timeout;
    this.token = token;
    this.tls = tls;
    this.metadata = metadata;
    this.#timer = setInterval(() => this.#tick(), TICK_MS);
    this.#connect();
  }

  /** Wait until the object is bound; throws the server's error or Unreachable. */
  bound(timeout = this.timeout) {
    if (this.#state === "bound") return Promise.resolve(this);
    return new Promise((resolve, reject) => {
      this.#waiting.push({
        resolve: () => resolve(this),
        reject,
        until: Date.now() + 1000 * timeout,
      });
    });
  }

  /**
   * Call a method and wait for the result. `args` is an object with the arguments by name, or an
   * array with one for each parameter. Only names keep working if the interface changes. Options:
   * timeout (seconds), signal (an AbortSignal), idempotent (safe to execute twice).
   * Throws RangeError or TypeError for arguments that cannot be encoded; nothing was sent then.
   */
  async call(method, args = [], options = {}) {
    return this.#begin(method, args, options).outcome;
  }

  /** Call a method whose result is a stream, and iterate over its items. */
  stream(method, args = [], options = {}) {
    const call = this.#begin(method, args, { timeout: Infinity, ...options }, true);
    call.outcome.then(() => call.incoming.end(), (error) => call.incoming.end(error));
    return call.incoming;
  }

  /** Call a one-way method: sent once, never answered, maybe lost. */
  notify(method, args = []) {
    checkText("the name of the method", method);
    checkMetadata(this.metadata);
    const frame = [KIND.NOTIFY, this.#name, method, withoutStreams(args), this.metadata];
    if (this.#state === "bound") this.#send(frame, this.#frameBytesMax);
  }

  /** End the connection; pending calls fail with StubClosed. */
  close() {
    if (this.#isClosed) return;
    this.#isClosed = true;
    clearInterval(this.#timer);
    if (this.#state === "bound") this.#send([KIND.GOODBYE, "closed by the client", true]);
    this.#socket?.end();
    const error = new StubClosed("the connection was closed");
    for (const call of [...this.#pending.values()]) this.#settle(call, error);
    for (const waiter of this.#waiting.splice(0)) waiter.reject(error);
  }

  // Calls.

  #begin(method, args, { timeout = this.timeout, signal, idempotent = false }, streams = false) {
    if (this.#isClosed) throw new StubClosed("the connection was closed");
    checkText("the name of the method", method);
    checkTimeout(timeout);
    checkMetadata(this.metadata);
    const outgoing = Object.values(args).flatMap((each, place) =>
      each instanceof Stream ? [new Outgoing(place + 1, each.items)] : []
    );
    const rest = prepared(withoutStreams(args));
    const number = this.#next++;
    const until = outgoing.length ? Infinity : Date.now() + 1000 * timeout;
    const call = { number, method, args: rest, until, idempotent, outgoing };
    Object.assign(call, { sent: 0, interval: 0, resendAt: 0, arrivesAt: 0 });
    Object.assign(call, { madeAt: Date.now(), madeAtMonotonic: performance.now() });
    call.outcome = new Promise((resolve, reject) => {
      Object.assign(call, { resolve, reject });
    });
    call.send = (frame) => this.#sendOfStream(call, frame);
    if (streams) {
      call.incoming = new Incoming({ send: call.send, cancel: () => this.#cancel(call, null) });
    }
    this.#pending.set(number, call);
    signal?.addEventListener("abort", () => this.#cancel(call, signal.reason), { once: true });
    if (this.#pending.size === 1) this.#expectResponse();
    if (this.#deferral) this.#hold(call);
    else if (this.#state === "bound") this.#sendCall(call, RESEND_FIRST_MS);
    for (const stream of outgoing) {
      stream.run(call.send).catch((error) => this.#cancel(call, error));
    }
    return call;
  }

  /** Whether a large frame is being sent or received, so that resending would not help. */
  #isTransferring(now) {
    return this.#socket?.writableLength > LARGE_BYTES ||
      now - this.#partReceivedAt < PART_GAP_MAX_MS;
  }

  #expectResponse() {
    if (this.#askedAt <= this.#lastReceivedAt) this.#askedAt = Date.now();
  }

  #ackedBelow() {
    // A waiting query has no stored reply, and must not hold back the acknowledgement of commands.
    for (const call of this.#pending.values()) if (!call.isWaiting) return call.number;
    return this.#next;
  }

  #sendCall(call, interval) {
    const left = call.until === Infinity ? null : Math.max(0, (call.until - Date.now()) / 1000);
    const head = [KIND.CALL, call.number, this.#ackedBelow(), this.#name, call.method, left];
    try {
      const size = this.#send([...head, call.args, this.metadata], this.#frameBytesMax);
      if (size > LARGE_BYTES) call.arrivesAt ||= Date.now() + size / BYTES_PER_MS_MIN;
    } catch (error) {
      if (!(error instanceof RangeError)) throw error;
      const text = `${call.method} may have been executed, and cannot be sent again`;
      this.#cancel(call, call.sent ? new OutcomeUnknown(`${text}: ${error.message}`) : error);
      return;
    }
    call.sent += 1;
    call.interval = interval;
    call.resendAt = Date.now() + interval;
  }

  #sendOfStream(call, [kind, ...fields]) {
    const isBound = this.#state === "bound" || this.#state === "leaving";
    if (!isBound || this.#pending.get(call.number) !== call) return;
    try {
      this.#send([kind, call.number, ...fields], Math.max(this.#frameBytesMax, RECEIVED_BYTES_MIN));
    } catch (error) {
      if (!(error instanceof RangeError)) throw error;
      this.#cancel(call, error);
    }
  }

  #settle(call, error, result) {
    if (!this.#pending.delete(call.number)) return;
    for (const stream of call.outgoing) stream.close();
    if (error) call.reject(error);
    else call.resolve(result);
  }

  #cancel(call, error) {
    if (this.#pending.get(call.number) !== call) return;
    if (call.sent) this.#send([KIND.CANCEL, call.number]);
    this.#settle(call, error);
  }

  // Time.

  #tick() {
    const now = Date.now();
    for (const waiter of this.#waiting.filter((each) => each.until <= now)) {
      this.#waiting.splice(this.#waiting.indexOf(waiter), 1);
      waiter.reject(this.#lastError);
    }
    for (const call of [...this.#pending.values()]) {
      if (call.until <= now) {
        let text = `${call.method}: no answer within the deadline; it may have been executed`;
        if (call.isQueued) text += QUEUED;
        const unsent = this.#deferral?.error ?? this.#lastError;
        this.#cancel(call, call.sent ? new DeadlineExceeded(text) : unsent);
      } else if (this.#state === "bound" || (this.#state === "leaving" && call.sent)) {
        if (call.resendAt <= now && this.#isTransferring(now)) call.resendAt = now + call.interval;
        else if (call.resendAt <= now) {
          this.#sendCall(call, Math.min(2 * call.interval, BACKOFF_MAX_MS));
        }
        if (this.#isTransferring(now)) continue;
        for (const stream of call.outgoing) stream.repeat(call.send, now);
      }
    }
    if (this.#deferral?.until <= now) this.#deferral = null;
    if (this.#state === "down") {
      const address = this.#addresses.current;
      if (this.#socket && this.#connectDeadline <= now) {
        this.#leave(new Unreachable(`${address} does not answer`));
      }
      return;
    }
    if (this.#state !== "bound" && this.#state !== "leaving" && this.#handshakeResendAt <= now) {
      this.#sendHandshake();
    }
    const isBusy = this.#pending.size > 0 || this.#state !== "bound";
    // Silence counts only while the client expects a response.
    const isAsking = isBusy || this.#pingedAt > this.#lastReceivedAt;
    const arriving = [...this.#pending.values()].map((call) => call.arrivesAt);
    const silentSince = isBusy
      ? Math.max(this.#lastReceivedAt, this.#askedAt, ...arriving)
      : this.#lastReceivedAt;
    if (now - silentSince > (isBusy ? SILENCE_MAX_MS : 3 * IDLE_PING_MS)) {
      // A busy server still accepts a new connection, and only it can answer the calls that it got.
      // A machine that is gone accepts none, and the client then tries the next address.
      const hasSent = [...this.#pending.values()].some((call) => call.sent);
      if (hasSent && !this.#isDurable) this.#addresses.redirected(this.#addresses.current);
      this.#leave(new Unreachable("the server no longer answers"), !hasSent || this.#isDurable);
    } else if (
      now - Math.max(this.#lastReceivedAt, this.#pingedAt) >
        (isAsking ? BUSY_PING_MS : IDLE_PING_MS)
    ) {
      this.#pingedAt = now;
      if (!this.#pending.size) this.#expectResponse();
      const waiting = [...this.#pending.values()].filter((call) => call.isWaiting).map((call) =>
        call.number
      );
      this.#send([KIND.PING, this.#ackedBelow(), waiting.slice(0, WAITING_MAX)]);
    }
  }

  // The connection.

  #connect() {
    const socket = openSocket(this.#addresses.current, this.tls, () => {
      // A session is opened over one connection only: a late copy of its Bind must not open it again.
      if (this.#bound === null) this.#session = randomBytes(16);
      this.#state = "greeting";
      this.#lastReceivedAt = this.#pingedAt = Date.now();
      this.#sendHandshake();
    });
    this.#splitter = new Splitter();
    this.#socket = socket;
    this.#isGone = true;
    this.#connectDeadline = Date.now() + this.#addresses.connectTimeout;
    socket.on("data", (data) => {
      if (socket !== this.#socket) return;
      try {
        this.#lastReceivedAt = Date.now();
        const frames = this.#splitter.feed(data);
        if (!frames.length) this.#partReceivedAt = this.#lastReceivedAt;
        for (const bytes of frames) {
          if (socket.destroyed) break; // the remaining frames may belong to an ended session
          this.#receive(bytes);
        }
      } catch (error) {
        if (!(error instanceof ProtocolError)) throw error;
        this.#leave(error);
      }
    });
    socket.on("error", (error) => {
      this.#lastError = new Unreachable(error.message);
    });
    socket.on("close", () => {
      if (socket === this.#socket) this.#lost();
    });
  }

  #lost() {
    this.#state = "down";
    for (const call of this.#pending.values()) call.arrivesAt = 0;
    this.#socket = null;
    if (this.#isClosed) return;
    const pause = this.#addresses.chooseNext(Date.now(), this.#isGone);
    setTimeout(() => {
      if (!this.#isClosed && !this.#socket) this.#connect();
    }, pause);
  }

  /** Close the socket. `isGone` is true if the server may be down. */
  #leave(error, isGone = true) {
    this.#lastError = error;
    this.#isGone = isGone;
    this.#socket?.destroy();
  }

  #send(frame, bytesMax = Infinity) {
    if (!this.#socket?.writable) return 0;
    const bytes = framed(frame, bytesMax);
    this.#socket.write(bytes);
    return bytes.length;
  }

  #sendHandshake() {
    this.#handshakeResendAt = Date.now() + RESEND_FIRST_MS;
    if (this.#state === "greeting") {
      this.#send([KIND.HELLO, "liferaft", 1, this.#session, this.token]);
    } else {
      this.#send([KIND.BIND, this.object, {}, this.#bound !== null]);
    }
  }

  // Frames.

  #receive(bytes) {
    let frame;
    try {
      frame = decodeFrame(bytes);
    } catch (error) {
      // A result that JavaScript cannot read would arrive again over a new connection.
      const number = answeredNumber(bytes);
      if (number === null) throw error;
      const call = this.#pending.get(number);
      const text = `${call?.method} was executed, but it returned ${error.message}`;
      return call && this.#cancel(call, new ProtocolError(text));
    }
    switch (frame[0]) {
      case KIND.WELCOME:
        return this.#welcome(frame);
      case KIND.BOUND:
        return this.#onBound(frame);
      case KIND.UNBOUND:
        return this.#unbound(frame);
      case KIND.REPLY:
        return this.#answered(frame, null);
      case KIND.FAILURE:
        if (frame[2] !== "expired") return this.#answered(frame, errorOf(frame));
        return this.#pending.has(frame[1]) ? this.#expired(frame[4]) : undefined;
      case KIND.REDIRECT:
        return this.#redirected(frame);
      case KIND.WORKING:
        return this.#working(frame[1], frame[2], frame[3]);
      case KIND.CHUNK:
        return this.#chunk(frame, bytes);
      case KIND.CREDIT:
        return this.#credit(frame);
      case KIND.GOODBYE:
        return this.#leave(new Unreachable(`the server ended the connection: ${frame[1]}`));
      case KIND.LEAVING:
        return this.#leaveDrainingServer();
      case KIND.MEMBERS: // This client learns addresses only from redirects.
      case KIND.PONG:
        return undefined;
      default:
        throw new ProtocolError(`a server does not send frames of kind ${frame[0]}`);
    }
  }

  #welcome([, version, incarnation, frameBytesMax]) {
    if (this.#state !== "greeting") return;
    if (version !== 1) throw new ProtocolError(`the server speaks version ${version}`);
    this.#incarnation = Buffer.from(incarnation);
    this.#frameBytesMax = frameBytesMax;
    this.#splitter.bytesMax = Math.max(frameBytesMax, FRAME_BYTES_MAX);
    if (this.#bound && !this.#bound.equals(this.#incarnation) && !this.#isDurable) {
      this.#giveUp(new OutcomeUnknown("the server restarted; the call may have been executed"));
    }
    this.#state = "binding";
    this.#sendHandshake();
  }

  /** Fail the calls that were sent, because the server has lost their session. */
  #giveUp(error) {
    this.#bound = null;
    for (const call of [...this.#pending.values()]) {
      const mayRunTwice = call.idempotent && !call.incoming && !call.outgoing.length;
      if (call.sent && !mayRunTwice) this.#settle(call, error);
    }
  }

  #onBound([, asked, name, isDurable]) {
    if (this.#state !== "binding" || asked !== this.object) return;
    this.#state = "bound";
    this.#name = name;
    this.#isDurable = isDurable;
    this.#bound = this.#incarnation;
    this.#addresses.connected();
    for (const call of this.#pending.values()) this.#sendCall(call, RESEND_FIRST_MS);
    for (const waiter of this.#waiting.splice(0)) waiter.resolve();
  }

  #unbound([, asked, code, message]) {
    if (this.#state !== "binding" || asked !== this.object) return;
    if (code === "expired") return this.#expired(message);
    const errors = { mismatch: InterfaceMismatch, missing: NoSuchObject, Unauthenticated };
    const error = errors[code] ? new errors[code](message) : ourError(code, message);
    if (errors[code]) {
      for (const waiter of this.#waiting.splice(0)) waiter.reject(error);
      for (const call of [...this.#pending.values()]) if (!call.sent) this.#cancel(call, error);
    }
    return this.#leave(error, false);
  }

  /** Begin a new session over another connection: the server does not know this one any more. */
  #expired(message) {
    for (const call of this.#pending.values()) {
      // One of the clocks stands still while the machine is suspended, the other may be set back.
      const age = Math.max(Date.now() - call.madeAt, performance.now() - call.madeAtMonotonic);
      if (age < CERTAIN_WITHIN_MS && !call.incoming && !call.outgoing.length) call.sent = 0;
      if (call.isWaiting) call.sent = 0; // A query is safe to repeat.
    }
    this.#giveUp(new SessionExpired(message));
    const left = [...this.#pending.values()];
    this.#pending.clear();
    this.#next = 1;
    for (const call of left) {
      call.number = this.#next++;
      call.deferredCopies = null;
      this.#pending.set(call.number, call);
    }
    this.#state = "down";
    this.#leave(new Refused(`the server has forgotten the session: ${message}`), false);
  }

  #answered(frame, error) {
    const call = this.#pending.get(frame[1]);
    if (!call) return;
    if (error && isRefusal(frame[2], frame[3])) {
      if (Array.isArray(frame[7]) && frame[7].length === 2) {
        return this.#deferred(call, error, frame[7]);
      }
      if (call.sent > 1) return; // an earlier copy may run
    }
    this.#settle(call, error, error ? undefined : frame[2]);
    if (this.#state === "leaving") this.#leaveDrainingServer();
  }

  /** The leader's queue is full. The call waits here, for as long as its deadline allows. */
  #deferred(call, error, [timeLeft, retryAfter]) {
    this.#deferral ??= { error, until: Date.now() + RESEND_FIRST_MS };
    (call.deferredCopies ??= new Set()).add(timeLeft);
    const isTooLate = call.until < this.#deferral.until + 2000 * retryAfter;
    if (isTooLate && call.deferredCopies.size === call.sent) this.#cancel(call, error);
    else this.#hold(call);
  }

  /** All held calls are sent at the same time, so they keep their order. */
  #hold(call) {
    call.interval = RESEND_FIRST_MS;
    call.resendAt = this.#deferral.until;
  }

  #redirected([, number, address]) {
    if (number ? !this.#pending.has(number) : this.#state !== "binding") return;
    if (address !== null) this.#addresses.redirected(address);
    this.#leave(new Unreachable("the server redirected this client"), false);
  }

  #working(number, isWaiting = false, isQueued = false) {
    // The server still receives a frame of this client, and copies would only wait behind it.
    if (number === 0) this.#partReceivedAt = Date.now();
    const call = this.#pending.get(number);
    if (!call) return;
    call.isWaiting ||= isWaiting;
    call.isQueued = isQueued;
    call.resendAt = Date.now() + (call.interval = WORKING_MS);
    call.arrivesAt = -1; // the server has received the call
  }

  #chunk(frame, bytes) {
    const call = this.#pending.get(frame[1]);
    if (!call) return this.#send([KIND.CANCEL, frame[1]]);
    if (!call.incoming) {
      const text = `${call.method} has begun, but it returns a stream: call it with stream()`;
      return this.#cancel(call, new TypeError(text));
    }
    this.#working(frame[1]);
    return call.incoming.take(frame, bytes);
  }

  #credit(frame) {
    const call = this.#pending.get(frame[1]);
    call?.outgoing.find((stream) => stream.channel === frame[2])?.credit(frame);
  }

  #leaveDrainingServer() {
    if (this.#state !== "bound" && this.#state !== "leaving") return;
    this.#state = "leaving";
    if ([...this.#pending.values()].some((call) => call.sent)) return;
    this.#send([KIND.GOODBYE, "the server stops", true]);
    const socket = this.#socket;
    socket?.end(() => {
      if (socket === this.#socket) this.#leave(new Unreachable("the server stops"));
    });
  }
}

// The server closes the connection if a frame has a field that these functions refuse.

function checkText(subject, text, charactersMax = Infinity) {
  if (typeof text !== "string") throw new TypeError(`${subject} must be a string`);
  if (text.length > charactersMax) {
    throw new RangeError(`${subject} has ${text.length} characters; ${charactersMax} are allowed`);
  }
}

function checkTimeout(seconds) {
  if (typeof seconds !== "number" || Number.isNaN(seconds)) {
    throw new TypeError(`timeout is ${seconds}: give a number of seconds, or Infinity`);
  }
}

function checkMetadata(metadata) {
  if (metadata === null) return;
  const isMap = metadata instanceof Map;
  if (!isMap && Object.prototype.toString.call(metadata) !== "[object Object]") {
    throw new TypeError("metadata must be an object with strings");
  }
  for (const [key, value] of isMap ? metadata : Object.entries(metadata)) {
    checkText("a key of the metadata", key);
    checkText(`the metadata ${key}`, value);
  }
}

/** Return the arguments as they are sent. The server fills in those that are undefined. */
function withoutStreams(args) {
  const sent = (each) => (each instanceof Stream ? null : each);
  if (Array.isArray(args)) return args.map(sent);
  const given = Object.entries(args).filter(([, each]) => each !== undefined);
  return Object.fromEntries(given.map(([name, each]) => [name, sent(each)]));
}

/** Connect to an object, and build a stub from the server's description of its interface. */
export async function connect(addresses, { object = "", ...options } = {}) {
  const directory = new Connection(addresses, { ...options, object: "_directory" });
  let description;
  try {
    await directory.bound();
    description = await directory.call("describe", [object], { idempotent: true });
  } finally {
    directory.close();
  }
  const connection = new Connection(addresses, { ...options, object: description.object });
  try {
    return stubOf(await connection.bound(), description);
  } catch (error) {
    connection.close();
    throw error;
  }
}

/** An object whose methods are those of a description; `close()` ends its connection. */
function stubOf(connection, description) {
  const stub = { close: () => connection.close() };
  for (const [name, kind] of Object.entries(description.left_out ?? {})) {
    if (name in stub || name === "then") continue; // `await` would call `then`
    stub[name] = () => {
      throw new NoSuchObject(`${name} is not served (${kind}): add an instance method for it`);
    };
  }
  for (const method of description.methods) {
    const isStream = method.result.type === "stream";
    stub[method.name] = (...given) => {
      if (given.length > method.parameters.length) {
        throw new TypeError(
          `too many arguments for ${method.signature}: pass *args as one array, and **kwargs as ` +
            "one object",
        );
      }
      const args = Object.fromEntries(method.parameters.map((parameter, place) => {
        if (given[place] !== undefined || "default" in parameter) {
          return [parameter.name, given[place]];
        }
        throw new TypeError(`${method.name}() misses ${parameter.name}`);
      }));
      if (method.is_oneway) return connection.notify(method.name, args);
      const options = { idempotent: method.is_idempotent };
      return isStream
        ? connection.stream(method.name, args, options)
        : connection.call(method.name, args, options);
    };
  }
  return stub;
}
