import assert from "node:assert/strict";
import { test } from "node:test";
import { connect } from "../liferaft.mjs";

test("a client whose session was forgotten begins a new one", { timeout: 20_000 }, async (t) => {
  const things = await connect(process.env.LIFERAFT_ADDRESS, { object: "things" });
  t.after(() => things.close());
  assert.equal(await things.add(1), 1);
  // The server has room for one session, so it forgets the first one.
  const other = await connect(process.env.LIFERAFT_ADDRESS, { object: "things" });
  await other.close();

  assert.deepEqual(await Promise.all([things.add(1), things.add(1)]), [2, 3]);
  assert.equal(await things.add(1), 4);
});
