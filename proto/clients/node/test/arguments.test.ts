import assert from "node:assert/strict";
import { test } from "node:test";

import { status } from "@grpc/grpc-js";

import { Client, type Fields, Retry } from "../src/index";
import { Message, NO_MESSAGE, toWire } from "../src/message";
import { FakeBroker } from "./fake";

test("a field that the client cannot use is named at the call", () => {
  const wrong: [object, RegExp][] = [
    [{ ttl: "1h" }, /^ttl '1h': a number of milliseconds/],
    [{ ttl: NaN }, /^ttl NaN/],
    [{ deliverAt: new Date("tomorrow") }, /^deliverAt Invalid Date/],
    [{ deliverAt: 5 }, /^deliverAt 5/],
    [{ priority: 1.5 }, /^priority 1.5/],
    [{ id: 7 }, /^id 7: a string/],
    [{ dedup_id: "a" }, /no "dedup_id", but it can have .*dedupId/],
  ];
  for (const [fields, message] of wrong) {
    assert.throws(() => toWire("x", fields), { name: "TypeError", message });
  }
  assert.throws(() => new Retry("", { delay: NaN }), /delay NaN/);
});

test("a received message and numbers from the environment are fields too", () => {
  const received = new Message({ ...NO_MESSAGE, id: "a", priority: 3 });
  const { id, priority } = toWire("x", received);
  assert.deepEqual([id, priority], ["a", 3]);
  const fields = { ttl: "1500" } as unknown as Fields;
  assert.deepEqual(toWire("x", fields).ttl, { seconds: 1, nanos: 5e8 });
});

test("a worker survives a stream that a proxy resets, and logs its failed handler", async (context) => {
  const broker: FakeBroker = await new FakeBroker({
    consume: ({ open, settle }, call) => {
      if (open !== undefined && broker.consuming.length === 1) {
        call.fail(status.INTERNAL);
      } else if (open !== undefined) {
        call.send({ opened: { session: "s" } });
        call.send({ deliveries: { deliveries: [{ tag: "a", lease: { seconds: 30, nanos: 0 } }] } });
      } else if (settle !== undefined) {
        call.send({ results: { sequence: settle.sequence, settled: 1 } });
      }
    },
  }).start();
  const logged = context.mock.method(console, "error", () => undefined);
  const [client, stop] = [new Client(broker.url), new AbortController()];
  context.after(async () => {
    await client.close();
    broker.stop();
  });
  const handler = (): never => {
    stop.abort();
    throw new Error("no");
  };
  await client.work("queue/billing", handler, { signal: stop.signal });
  assert.match(String(logged.mock.calls[0].arguments[0]), /handling a message failed/);
});
