import assert from "node:assert/strict";
import { test } from "node:test";
import { connect } from "../liferaft.mjs";

test(
  "a waiting query does not hold back the acknowledgement of commands",
  { timeout: 60_000 },
  async (t) => {
    const board = await connect(process.env.LIFERAFT_ADDRESSES, { object: "Board", timeout: 60 });
    t.after(() => board.close());
    const text = board.text("a");

    // A session stores at most 4,096 replies that are not acknowledged.
    for (let batch = 0; batch < 70; batch++) {
      await Promise.all(
        Array.from({ length: 60 }, () => board.touch("b")),
      );
    }
    await board.put("a", "x");

    assert.equal(await text, "x");
  },
);
