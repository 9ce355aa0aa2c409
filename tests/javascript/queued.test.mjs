import assert from "node:assert/strict";
import { test } from "node:test";
import { Connection, StubClosed } from "../liferaft.mjs";

test("a call that times out behind another says so", async () => {
  const raw = new Connection(process.env.LIFERAFT_ADDRESS, { object: "Hanging", timeout: 60 });
  await raw.bound();
  const first = assert.rejects(raw.call("hang"), StubClosed);
  await assert.rejects(raw.call("hang", [], { timeout: 2 }), /behind another call.*concurrent/);
  raw.close();
  await first;
});
