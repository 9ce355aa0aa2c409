import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { connect } from "../liferaft.mjs";

test("a client whose session was forgotten begins a new one", { timeout: 20_000 }, async (t) => {
  const things = await connect(process.env.LIFERAFT_ADDRESS, { object: "things" });
  t.after(() => things.close());
  assert.equal(await things.add(1), 1);
  await things.total(); // the server forgets all sessions soon after it
  await sleep(300);

  assert.deepEqual(await Promise.all([things.add(1), things.add(1)]), [2, 3]);
  assert.equal(await things.add(1), 4);
});
