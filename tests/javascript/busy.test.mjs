import assert from "node:assert/strict";
import { test } from "node:test";
import { connect } from "../liferaft.mjs";

test("a call stays with a server that is silent for a while", { timeout: 60_000 }, async (t) => {
  const things = await connect(process.env.LIFERAFT_ADDRESSES, { timeout: 50 });
  t.after(() => things.close());

  assert.equal(await things.add(5), 5);
});
