import assert from "node:assert/strict";
import { after, test } from "node:test";
import { connect } from "../liferaft.mjs";
import { Addresses } from "../addresses.mjs";

test("the client skips an unresponsive address", async () => {
  const stub = await connect(process.env.LIFERAFT_ADDRESSES, { object: "things", timeout: 60 });
  after(() => stub.close());
  assert.equal(await stub.add(1), 1);
});

test("each address has a separate, growing backoff", () => {
  const addresses = new Addresses(["a", "b", "c"]);
  addresses.chooseNext(0, true);
  addresses.chooseNext(0, true);
  for (let round = 0; round < 4; round += 1) {
    assert.equal(addresses.current, "c");
    addresses.redirected("c");
    addresses.chooseNext(0, false);
  }
  addresses.redirected("b");
  addresses.chooseNext(100, false);
  assert.equal(addresses.current, "b");
  addresses.chooseNext(100, true);
  assert.equal(addresses.current, "a", "c comes first in order, and is left alone");
});

test("a successful connection resets the backoff of all addresses", () => {
  const addresses = new Addresses(["a", "b"]);
  for (let round = 0; round < 4; round += 1) addresses.chooseNext(10_000 * round, true);
  assert.equal(addresses.connectTimeout, 3000);
  addresses.connected();
  assert.equal(addresses.connectTimeout, 1000);
});

test("the connect timeout grows with each attempt, and starts at its maximum for a single address", () => {
  const several = new Addresses(["a", "b"]);
  const given = [];
  for (let now = 0; given.length < 8; now += 10_000) {
    given.push([several.current, several.connectTimeout]);
    several.chooseNext(now, true);
  }
  const ofA = given.filter(([address]) => address === "a").map(([, timeout]) => timeout);
  assert.deepEqual(ofA.slice(0, 3), [1000, 2000, 3000]);
  assert.equal(new Addresses(["a"]).connectTimeout, 3000);
});

test("a redirect is followed at once, except in a redirect loop", () => {
  const addresses = new Addresses(["a", "b"]);
  const pauses = [];
  for (const next of ["c", "a", "c", "a"]) {
    addresses.redirected(next);
    pauses.push(addresses.chooseNext(1000, false) > 0);
    assert.equal(addresses.current, next);
  }
  assert.deepEqual(pauses, [false, false, true, true]);
});

test("a redirect to a server that just failed is ignored", () => {
  const addresses = new Addresses(["a", "b", "c"]);
  addresses.chooseNext(1000, true);
  assert.equal(addresses.current, "b");
  addresses.redirected("a");
  addresses.chooseNext(1001, false);
  assert.equal(addresses.current, "c");
});

test("redirects cannot grow the address list beyond its limit", () => {
  const addresses = new Addresses(["a"]);
  for (let number = 0; number < 1000; number += 1) {
    addresses.redirected(`h${number}`);
    addresses.chooseNext(number * 10_000, false);
  }
  const seen = new Set();
  for (let round = 0; round < 300; round += 1) {
    seen.add(addresses.current);
    addresses.chooseNext(1e9 + round * 10_000, true);
  }
  assert.equal(seen.size, 64);
});
