import assert from "node:assert/strict";
import { test } from "node:test";
import { connect } from "../liferaft.mjs";

test("deferred calls are sent again, and run once", { timeout: 60_000 }, async (t) => {
  const things = await connect(process.env.LIFERAFT_ADDRESSES, { timeout: 50 });
  t.after(() => things.close());

  const sums = await Promise.all([things.add(5), things.add(5)]);
  assert.equal(Math.max(...sums), 10);
});
