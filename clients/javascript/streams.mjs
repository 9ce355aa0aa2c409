// The streams of one call: flow control for incoming items, and retransmission of outgoing ones.
// Their `send` takes a frame without the number of the call, which changes in a new session.

import { chunkItems, decodeValue, KIND, prepared } from "./wire.mjs";

const WINDOW = 65_536;
const CHUNK_BYTES = 32_768;
const REPEAT_MS = 250;

/** Wraps an iterable, so that it can be passed as a stream argument. */
export class Stream {
  constructor(items) {
    this.items = items;
  }
}

/** A result that is a stream: an async iterator over its items. */
export class Incoming {
  #items = [];
  #received = 0;
  #consumedBytes = 0;
  #wake = () => {};
  #ended = false;
  #error = null;

  constructor({ send, cancel }) {
    this.send = send;
    this.cancel = cancel;
  }

  take([, , , sequence], bytes) {
    const items = chunkItems(bytes);
    if (sequence <= this.#received) {
      for (const item of items.slice(this.#received - sequence)) this.#items.push(item);
      this.#received = Math.max(this.#received, sequence + items.length);
    }
    this.#credit();
    this.#wake();
  }

  end(error = null) {
    this.#ended = true;
    this.#error = error;
    this.#wake();
  }

  #credit() {
    const until = this.#consumedBytes + WINDOW;
    this.send([KIND.CREDIT, 0, this.#received, until, false]);
  }

  [Symbol.asyncIterator]() {
    return this;
  }

  async next() {
    while (!this.#items.length) {
      if (this.#ended) {
        if (this.#error) throw this.#error;
        return { done: true, value: undefined };
      }
      await new Promise((resolve) => {
        this.#wake = resolve;
      });
    }
    const item = this.#items.shift();
    this.#consumedBytes += item.length;
    if (!this.#items.length || this.#consumedBytes % WINDOW < item.length) this.#credit();
    return { done: false, value: decodeValue(item) };
  }

  async return() {
    this.cancel();
    return { done: true, value: undefined };
  }
}

/** Sends the items of a stream argument to the server. */
export class Outgoing {
  #sent = []; // [sequence, items, is_last], not acknowledged yet
  #sentItems = 0;
  #sentBytes = 0;
  #acked = 0;
  #until = WINDOW;
  #sentAt = 0;
  #wake = () => {};
  #closed = false;

  constructor(channel, items) {
    this.channel = channel;
    this.items = items;
  }

  credit([, , , received, until, isClosed]) {
    this.#acked = Math.max(this.#acked, received);
    this.#until = Math.max(this.#until, until);
    this.#sent = this.#sent.filter(([sequence, items, isLast]) =>
      sequence + items.length + (isLast ? 1 : 0) > this.#acked
    );
    if (isClosed) this.close();
    this.#wake();
  }

  close() {
    this.#closed = true;
    this.#wake();
  }

  /** Send the iterator's items as credit allows, until it ends or the server closes the stream. */
  async run(send) {
    let chunk = [];
    let chunkBytes = 0;
    const flush = (isLast) => {
      if (this.#closed || (!chunk.length && !isLast)) return;
      const entry = [this.#sentItems, chunk, isLast];
      this.#sent.push(entry);
      this.#sentItems += chunk.length + (isLast ? 1 : 0);
      [chunk, chunkBytes] = [[], 0];
      this.#send(send, entry);
    };
    for await (const item of this.items) {
      while (this.#sentBytes >= this.#until && !this.#closed) {
        flush(false);
        await new Promise((resolve) => {
          this.#wake = resolve;
        });
      }
      if (this.#closed) return;
      const encoded = prepared(item);
      if (chunkBytes && chunkBytes + encoded.bytes.length > CHUNK_BYTES) flush(false);
      chunk.push(encoded);
      chunkBytes += encoded.bytes.length;
      this.#sentBytes += encoded.bytes.length;
      // Batch items that are ready together, but never delay an item to wait for the next.
      if (chunk.length === 1) setImmediate(() => flush(false));
      if (chunkBytes >= CHUNK_BYTES) flush(false);
    }
    flush(true);
  }

  repeat(send, now) {
    if (now - this.#sentAt < REPEAT_MS || this.#closed) return;
    for (const entry of this.#sent) this.#send(send, entry);
    // The credit frame may have been lost. An empty chunk asks the server to send it again.
    const isHeld = this.#sentBytes >= this.#until && this.#sentItems > 0;
    if (!this.#sent.length && isHeld) this.#send(send, [this.#sentItems - 1, [], false]);
  }

  #send(send, [sequence, items, isLast]) {
    this.#sentAt = Date.now();
    send([KIND.CHUNK, this.channel, sequence, items, isLast]);
  }
}
