import assert from "node:assert/strict";
import { after, afterEach, before, test } from "node:test";
import { Connection, InvalidArgument, ProtocolError, Stream } from "../liferaft.mjs";

const address = process.env.LIFERAFT_ADDRESS;
const tooLarge = "x".repeat(2_000_001);
let connection, socket;

before(async () => {
  connection = new Connection(address, { timeout: 60 });
  socket = await connection.call("client");
});
afterEach(async () => assert.equal(await connection.call("client"), socket));
after(() => connection.close());

function nested(levels) {
  return levels ? [nested(levels - 1)] : 1;
}

test("an option that the server would not accept is refused", () => {
  const wrongTypes = [
    { object: 7 },
    { token: null },
    { timeout: NaN },
    { timeout: "soon" },
    { metadata: { attempt: 1 } },
    { metadata: ["a"] },
    { metadata: new Map([[1, "a"]]) },
  ];
  for (const options of wrongTypes) {
    assert.throws(() => new Connection(address, options).close(), TypeError);
  }
  for (const options of [{ object: "x".repeat(256) }, { token: tooLarge }]) {
    assert.throws(() => new Connection(address, options).close(), RangeError);
  }
});

test("the method and the timeout of a call are checked", async () => {
  await assert.rejects(connection.call(undefined), TypeError);
  await assert.rejects(connection.call("total", [], { timeout: NaN }), TypeError);
  assert.throws(() => connection.notify(5), TypeError);
  assert.equal(await connection.call("total", [], { timeout: 1e300 }), 0);
});

test("the server's limit of frames applies to calls and items", async () => {
  await assert.rejects(connection.call("echo", [tooLarge]), RangeError);
  await assert.rejects(connection.call("length", [new Stream(["a", tooLarge])]), RangeError);
  assert.throws(() => connection.notify("echo", [tooLarge]), RangeError);
  assert.equal(await connection.call("length", [new Stream([tooLarge.slice(101)])]), 1_999_900);
});

test("the limit also applies to a call that is made before the handshake", async () => {
  const early = new Connection(address, { timeout: 60 });
  try {
    await Promise.all([
      assert.rejects(early.call("echo", [tooLarge]), RangeError),
      assert.rejects(early.call("length", [new Stream([tooLarge])]), RangeError),
    ]);
  } finally {
    early.close();
  }
});

test("values that are nested too deeply are refused", async () => {
  await assert.rejects(connection.call("echo", [nested(700)]), RangeError);
  await assert.rejects(connection.call("depths", [new Stream([nested(255)])]), RangeError);
  assert.equal(await connection.call("depths", [new Stream([nested(254)])]), 1);
});

test("a stream in the wrong place fails its call", async () => {
  const swapped = { numbers: new Stream([1]), factor: 2 };
  await assert.rejects(connection.call("scaled", swapped), InvalidArgument);
  await assert.rejects(connection.call("count", [3]), /returns a stream/);
});

test("a result that JavaScript cannot read fails its call", async () => {
  await assert.rejects(connection.call("unreadable"), ProtocolError);
});
