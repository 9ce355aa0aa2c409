import assert from "node:assert/strict";
import { test } from "node:test";
import { connect, Connection } from "../liferaft.mjs";

test("a stub keeps working when the server's interface changes", { timeout: 60_000 }, async (t) => {
  // The first server drains after the first call. The second has `item(priority, colour, text)`.
  const things = await connect(process.env.LIFERAFT_ADDRESSES, { object: "things", timeout: 30 });
  t.after(() => things.close());

  let item;
  do item = await things.item("milk", 2); while (item.id === 1);

  assert.deepEqual(item, { id: 2, text: "white milk", priority: 2 });
});

test("a server refuses a parameter that it would drop", { timeout: 60_000 }, async (t) => {
  const connection = new Connection(process.env.LIFERAFT_ADDRESSES, { object: "things" });
  t.after(() => connection.close());

  await assert.rejects(connection.call("item", { text: "a", size: 1 }), /has no parameter 'size'/);
});
