// Encodes and decodes frames (docs/reference/wire.md). This module does no I/O.

import { ProtocolError } from "./errors.mjs";
import { decode, encode, Encoded } from "./msgpack.mjs";

export const FRAME_BYTES_MAX = 64 * 1024 * 1024;
export const RECEIVED_BYTES_MIN = 1024 * 1024; // a server accepts such chunks with any limit
export const WAITING_MAX = 16_384;
export const KIND = {
  HELLO: 1,
  WELCOME: 2,
  BIND: 3,
  BOUND: 4,
  UNBOUND: 5,
  CALL: 6,
  REPLY: 7,
  FAILURE: 8,
  REDIRECT: 9,
  WORKING: 10,
  CANCEL: 11,
  NOTIFY: 12,
  PING: 13,
  PONG: 14,
  GOODBYE: 15,
  LEAVING: 16,
  MEMBERS: 17,
  CHUNK: 18,
  CREDIT: 19,
};
const FIELDS_MIN = {
  1: 3,
  2: 3,
  3: 3,
  4: 3,
  5: 3,
  6: 6,
  7: 2,
  8: 6,
  9: 2,
  10: 1,
  11: 1,
  12: 3,
  13: 1,
  14: 0,
  15: 2,
  16: 0,
  17: 1,
  18: 5,
  19: 5,
};
export const encodeValue = encode;

/** Encode a value in advance, so that an unsupported value fails before anything is sent. */
export function prepared(value) {
  return new Encoded(value, 2); // An item of a stream is inside a list inside the frame.
}

export function decodeValue(bytes) {
  try {
    return decode(bytes);
  } catch (error) {
    throw new ProtocolError(`a value that cannot be read: ${error.message}`);
  }
}

/** Decode a frame into an array: its kind, then its fields. */
export function decodeFrame(bytes) {
  const frame = decodeValue(bytes);
  if (!Array.isArray(frame) || !(frame[0] in FIELDS_MIN) || frame.length <= FIELDS_MIN[frame[0]]) {
    throw new ProtocolError("a frame of no known kind, or with too few fields");
  }
  return frame;
}

/** The number of the call that a frame answers, even if its values cannot be read; else null. */
export function answeredNumber(bytes) {
  const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.byteLength);
  const isArray = bytes.length > 2 && bytes[0] >= 0x93 && bytes[0] <= 0x9f;
  if (!isArray || ![KIND.REPLY, KIND.FAILURE, KIND.CHUNK].includes(bytes[1])) return null;
  const isInteger = bytes[2] <= 0x7f || (bytes[2] >= 0xcc && bytes[2] <= 0xcf);
  return isInteger ? decodeValue(bytes.subarray(2, skip(view, 2))) : null;
}

/** Encode a frame with its length prefix; throws RangeError if it has more than `bytesMax` bytes. */
export function framed(frame, bytesMax = Infinity) {
  const body = encodeValue(frame);
  if (body.length > bytesMax) {
    throw new RangeError(`${body.length} bytes are more than a frame holds (${bytesMax})`);
  }
  const bytes = Buffer.allocUnsafe(4 + body.length);
  bytes.writeUInt32BE(body.length, 0);
  bytes.set(body, 4);
  return bytes;
}

/** Splits the bytes from a socket into frames. */
export class Splitter {
  bytesMax = FRAME_BYTES_MAX;
  #held = Buffer.alloc(0);

  feed(data) {
    this.#held = this.#held.length ? Buffer.concat([this.#held, data]) : data;
    const frames = [];
    while (this.#held.length >= 4) {
      const length = this.#held.readUInt32BE(0);
      if (length === 0 || length > this.bytesMax) {
        throw new ProtocolError(`a frame of ${length} bytes was announced`);
      }
      if (this.#held.length < 4 + length) break;
      frames.push(this.#held.subarray(4, 4 + length));
      this.#held = this.#held.subarray(4 + length);
    }
    return frames;
  }
}

/** The encoded items of a Chunk frame. Flow control counts their size on the wire. */
export function chunkItems(bytes) {
  const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.byteLength);
  let [, at] = header(view, 0);
  for (let field = 0; field < 4; field += 1) at = skip(view, at);
  const [count, first] = header(view, at);
  const items = [];
  at = first;
  for (let item = 0; item < count; item += 1) {
    const end = skip(view, at);
    items.push(bytes.subarray(at, end));
    at = end;
  }
  return items;
}

/** Return the length of the array at offset `at`, and the offset of its first element. */
function header(view, at) {
  const byte = view.getUint8(at);
  if (byte >= 0x90 && byte <= 0x9f) return [byte & 0x0f, at + 1];
  if (byte === 0xdc) return [view.getUint16(at + 1), at + 3];
  if (byte === 0xdd) return [view.getUint32(at + 1), at + 5];
  throw new ProtocolError("expected an array");
}

const FIXED = {
  0xc0: 1,
  0xc2: 1,
  0xc3: 1,
  0xca: 5,
  0xcb: 9,
  0xcc: 2,
  0xcd: 3,
  0xce: 5,
  0xcf: 9,
  0xd0: 2,
  0xd1: 3,
  0xd2: 5,
  0xd3: 9,
  0xd4: 3,
  0xd5: 4,
  0xd6: 6,
  0xd7: 10,
  0xd8: 18,
};

/** Return the offset just after the MessagePack value at offset `at`. */
function skip(view, at) {
  const byte = view.getUint8(at);
  if (byte <= 0x7f || byte >= 0xe0) return at + 1;
  if (byte <= 0x8f) return skipMany(view, at + 1, 2 * (byte & 0x0f));
  if (byte <= 0x9f) return skipMany(view, at + 1, byte & 0x0f);
  if (byte <= 0xbf) return at + 1 + (byte & 0x1f);
  if (byte in FIXED) return at + FIXED[byte];
  switch (byte) {
    case 0xc4:
    case 0xd9:
      return at + 2 + view.getUint8(at + 1);
    case 0xc5:
    case 0xda:
      return at + 3 + view.getUint16(at + 1);
    case 0xc6:
    case 0xdb:
      return at + 5 + view.getUint32(at + 1);
    case 0xc7:
      return at + 3 + view.getUint8(at + 1);
    case 0xc8:
      return at + 4 + view.getUint16(at + 1);
    case 0xc9:
      return at + 6 + view.getUint32(at + 1);
    case 0xdc:
      return skipMany(view, at + 3, view.getUint16(at + 1));
    case 0xdd:
      return skipMany(view, at + 5, view.getUint32(at + 1));
    case 0xde:
      return skipMany(view, at + 3, 2 * view.getUint16(at + 1));
    case 0xdf:
      return skipMany(view, at + 5, 2 * view.getUint32(at + 1));
    default:
      throw new ProtocolError(`the byte ${byte} begins no value`);
  }
}

function skipMany(view, at, count) {
  for (let item = 0; item < count; item += 1) at = skip(view, at);
  return at;
}
