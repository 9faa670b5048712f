import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";

import { Client, type GroupHandler } from "../src/index";
import { Broker, WITH_BROKER } from "./broker";

test("a group skips neither failed nor interrupted messages", WITH_BROKER, async (context) => {
  const { client } = await Broker.connect(context);
  context.mock.method(console, "error", () => undefined);
  const orders = client.publisher("topic/orders", { partition: 0 });
  await orders.send("first");
  await orders.send("second");
  await orders.flush();

  const failing: GroupHandler = ({ offset }) => {
    assert.equal(offset, 0n);
  };
  await assert.rejects(client.readGroup("topic/orders", "billing", failing, { attemptsMax: 2 }), {
    reason: "HANDLER_FAILED",
    metadata: { partition: "0", offset: "1" },
  });

  const begun: bigint[] = [];
  for (const stop of [new AbortController(), new AbortController()]) {
    const hanging: GroupHandler = async ({ offset }, { signal }) => {
      begun.push(offset);
      stop.abort();
      await once(signal, "abort");
    };
    await client.readGroup("topic/orders", "billing", hanging, { grace: 0, signal: stop.signal });
  }
  assert.deepEqual(begun, [1n, 1n]);
});

test("a wrong setting of a group is named at the call", async () => {
  const client = new Client("http://127.0.0.1:1");
  for (const options of [{ sessionTimeout: 30 }, { attemptsMax: -1 }, { concurrency: 0 }]) {
    const reading = client.readGroup("topic/orders", "billing", () => undefined, options);
    await assert.rejects(reading, { message: RegExp(`^${Object.keys(options)[0]} `) });
  }
});
