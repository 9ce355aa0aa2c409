import assert from "node:assert/strict";
import { test } from "node:test";
import { connect, NoSuchObject } from "../liferaft.mjs";

test("a class without annotations can be called", { timeout: 60_000 }, async (t) => {
  const pump = await connect(process.env.LIFERAFT_ADDRESSES, { timeout: 30 });
  t.after(() => pump.close());

  assert.deepEqual(await pump.prime(2), [true, [2], true]);
  assert.deepEqual(await pump.prime(3, 1, []), [false, [3], true]);
  assert.deepEqual(await pump.configure(1), [1, 2, [], 0, {}]);
  assert.deepEqual(await pump.configure(1, 3, [4], 5, { rate: 6 }), [1, 3, [4], 5, { rate: 6 }]);
  const readings = [];
  for await (const each of pump.readings()) readings.push(each);
  assert.deepEqual(readings, [1.5, [2, 3]]);
  assert.deepEqual(await pump.state(), { mode: "ARMED" });
  assert.throws(() => pump.only(1, 2), /pass \*args as one array/);
  assert.throws(() => pump.checksum(), NoSuchObject);
  assert.throws(() => pump.checksum(), /static method/);
});
