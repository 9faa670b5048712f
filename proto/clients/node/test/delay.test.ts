import assert from "node:assert/strict";
import { test } from "node:test";

import { Client } from "../src/index";
import { toWire } from "../src/message";
import { Broker, WITH_BROKER } from "./broker";
import { FakeBroker } from "./fake";

const QUEUE = "queue/billing";

test("a delay counts from the publish", WITH_BROKER, async (context) => {
  const { client } = await Broker.connect(context);
  await assert.rejects(client.publish(QUEUE, "", { delay: -1 }), /must not be negative/);
  await assert.rejects(client.publish(QUEUE, "", { delay: 0, deliverAt: new Date() }), /not both/);
  const before = Date.now();
  await client.publish(QUEUE, "", { delay: 50 });
  const after = Date.now();
  for await (const order of client.consume(QUEUE, { limit: 1 })) {
    const start = Number(order.deliverAt) - 50;
    assert.ok(before <= start && start <= after, `${before} ${start} ${after}`);
    await order.accept();
  }
});

test("a delayed message is cancelled once", WITH_BROKER, async (context) => {
  const { client } = await Broker.connect(context);
  await client.publish(QUEUE, "", { delay: 3_600_000 });
  const receipt = await client.publish(QUEUE, "", { delay: 3_600_000 });
  await assert.rejects(client.cancel("topic/orders", receipt), /write queue/);
  // A queue's receipts name partition 0 too.
  const publisher = client.publisher("topic/orders", { partition: 0 });
  const ofTopic = await publisher.publish("", { delay: 3_600_000 });
  await assert.rejects(client.cancel(QUEUE, ofTopic), /from a topic/);
  await assert.rejects(client.cancel(QUEUE, { ...receipt, partition: 1 }), /from a topic/);
  await assert.rejects(client.cancel(QUEUE, { ...receipt, offset: undefined }), /no offset/);
  await assert.rejects(client.cancel(QUEUE, -1n), /offset -1n/);
  assert.equal(await client.cancel(QUEUE, receipt), true);
  assert.equal(await client.cancel(QUEUE, receipt), false);
  assert.equal(await client.cancel(QUEUE, 0n), true);
});

test("a cancel whose reply is lost does not claim that it came too late", async (context) => {
  let calls = 0;
  const broker = await new FakeBroker({
    cancel: ({ offsets }, call) => {
      if (++calls === 1) {
        call.fail();
      } else {
        call.send({ missed: offsets });
        call.end();
      }
    },
  }).start();
  context.after(() => {
    broker.stop();
  });
  await using client = new Client(broker.url);
  await assert.rejects(client.cancel(QUEUE, 7n), { applied: "unknown", message: /not waiting/ });
});

test("only the last attempt says so", WITH_BROKER, async (context) => {
  const { client } = await Broker.connect(context);
  await client.publish(QUEUE, "5 EUR", { id: "a" });
  for await (const order of client.consume(QUEUE)) {
    assert.equal(order.lastAttempt, order.attempts === 2);
    // A delivery still serves as the fields of another message.
    assert.equal(toWire("", order).id, "a");
    void order.retry(0, "declined");
    if (order.lastAttempt) {
      break;
    }
  }
});
