import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { Client, type Delivery, MillraceError, PublishError, Reject, Retry } from "../src/index";
import { Broker, until, WITH_BROKER } from "./broker";
import { FakeBroker } from "./fake";

async function payloads(messages: AsyncIterable<{ payload: Buffer }>): Promise<string[]> {
  const taken: string[] = [];
  for await (const { payload } of messages) {
    taken.push(payload.toString());
  }
  return taken;
}

function numbers(count: number): string[] {
  return [...Array(count).keys()].map(String);
}

async function publish(client: Client, address: string, ...all: string[]): Promise<void> {
  await Promise.all(all.map((payload) => client.publish(address, payload)));
}

test("a message comes as it was sent", WITH_BROKER, async (context) => {
  const { client } = await Broker.connect(context);
  const traceparent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
  const fields = {
    key: "c7",
    subject: "order.eu",
    id: "5",
    contentType: "text/plain",
    traceparent,
  };
  const receipt = await client.publish("queue/billing", "5 EUR", { ...fields, headers: { n: 1 } });
  assert.deepEqual([receipt.offset, receipt.durability], [0n, "synced"]);
  for await (const order of client.consume("queue/billing", { limit: 1 })) {
    const { key, subject, id, contentType } = order;
    assert.deepEqual({ key, subject, id, contentType, traceparent: order.traceparent }, fields);
    assert.deepEqual([order.payload.toString(), order.headers], ["5 EUR", [["n", 1]]]);
    await order.accept();
  }
  assert.deepEqual(await payloads(client.consume("queue/billing", { wait: 300 })), []);
});

test("a message can say more than its payload", WITH_BROKER, async (context) => {
  const { client } = await Broker.connect(context);
  const fields = {
    type: "OrderPlaced",
    contentEncoding: "gzip",
    appId: "shop",
    userId: "u",
    priority: 200,
    ttl: 3_600_000,
    producedAt: new Date("2026-01-31T09:30:00.123Z"),
    origin: { protocol: "amqp-0-9-1", header: Buffer.from([255]) },
  };
  await client.publish("queue/billing", null, { ...fields, key: Buffer.from([255]) });
  for await (const order of client.consume("queue/billing", { limit: 1 })) {
    const { type, contentEncoding, appId, userId, priority, ttl, producedAt, origin } = order;
    const heard = { type, contentEncoding, appId, userId, priority, ttl, producedAt, origin };
    assert.deepEqual(heard, fields);
    assert.deepEqual([order.hasPayload, order.keyBytes], [false, Buffer.from([255])]);
    order.accept();
  }
  const orders = client.publisher("topic/orders", { partition: 2 });
  for (const key of numbers(20)) {
    await orders.send("", { key });
  }
  await orders.flush();
  const found: [number, string][] = [];
  for await (const { partition, key } of client.read("topic/orders", { follow: false })) {
    found.push([partition, key]);
  }
  assert.deepEqual(
    found,
    numbers(20).map((key) => [2, key]),
  );
});

test("a slow handler and those that wait behind it lose no lease", WITH_BROKER, async (context) => {
  const { client } = await Broker.connect(context);
  await publish(client, "queue/billing", ...numbers(4));
  const stop = new AbortController();
  const seen = new Map<string, number>();
  const slow = async (order: Delivery): Promise<void> => {
    if (seen.size === 0) {
      // More than three leases.
      await sleep(6_500);
    }
    seen.set(order.payload.toString(), order.attempts);
    if (seen.size === 4) {
      stop.abort();
    }
  };
  await client.work("queue/billing", slow, { signal: stop.signal });
  assert.deepEqual(
    [...seen].sort(),
    numbers(4).map((number) => [number, 0]),
  );
  assert.deepEqual(await payloads(client.consume("queue/billing/dead", { wait: 300 })), []);
});

test("what a handler throws decides", WITH_BROKER, async (context) => {
  const { client } = await Broker.connect(context);
  await publish(client, "queue/billing", "bad", "worse", "late");
  const stop = new AbortController();
  const attempts: Record<string, number> = { bad: 0, worse: 0, late: 0 };
  const handler = (order: Delivery): void => {
    const payload = order.payload.toString();
    attempts[payload] += 1;
    if (attempts.bad + attempts.worse + attempts.late === 6) {
      stop.abort();
    }
    if (payload === "bad") {
      throw new Reject("no such customer");
    }
    if (payload === "worse") {
      throw new RangeError("out of paper");
    }
    if (order.attempts === 0) {
      throw new Retry("busy", { delay: 50 });
    }
  };
  await client.work("queue/billing", handler, { signal: stop.signal });
  assert.deepEqual(attempts, { bad: 1, worse: 3, late: 2 });
  const letters: Record<string, unknown> = {};
  for await (const { payload, death, ...letter } of client.consume("queue/billing/dead", {
    limit: 2,
  })) {
    letters[payload.toString()] = [death?.queue, death?.reason, death?.note, letter.attempts];
  }
  assert.deepEqual(letters, {
    bad: ["queue/default/billing", "rejected", "no such customer", 0],
    worse: ["queue/default/billing", "max_deliveries", "RangeError: out of paper", 0],
  });
});

test("a killed broker loses and doubles nothing", WITH_BROKER, async (context) => {
  const { broker, client } = await Broker.connect(context);
  await client.publish("queue/patient", "held");
  const orders = client.consume("queue/patient");
  const { value: held } = await orders.next();
  const publisher = client.publisher("queue/patient");
  for (const number of numbers(3_000)) {
    await publisher.send(number);
    if (number === "1500") {
      await broker.kill();
      await broker.start();
    }
  }
  await publisher.flush();
  // The lease and the session still exist after the restart.
  await held?.accept();
  const seen: string[] = [];
  for await (const order of orders) {
    seen.push(order.payload.toString());
    order.accept();
    if (seen.length === 3_000) {
      break;
    }
  }
  assert.deepEqual(seen.sort(), numbers(3_000).sort());
  assert.deepEqual(await payloads(client.consume("queue/patient", { wait: 300 })), []);
});

test("a broker that stands still is left for another", WITH_BROKER, async (context) => {
  const { broker } = await Broker.connect(context);
  const other = await new FakeBroker({
    publish: ({ sequence }, call) => {
      const acknowledged = { replicas: 7 };
      call.send({ decision: { sequence, results: [{ acknowledged }] } });
    },
  }).start();
  const client = new Client(`${broker.url},${other.url}`);
  context.after(async () => {
    await client.close();
    other.stop();
  });
  assert.equal((await client.publish("queue/billing", "")).replicas, 1);
  const begun = performance.now();
  broker.signal("SIGSTOP");
  // The broker may answer a few more publishes before the signal has stopped all its threads.
  await until(async () => (await client.publish("queue/billing", "")).replicas === 7 || undefined);
  assert.ok(performance.now() - begun < 15_000);
});

test("messages of a key keep their order with many handlers", WITH_BROKER, async (context) => {
  const { client } = await Broker.connect(context);
  const publisher = client.publisher("queue/billing");
  for (const number of numbers(200)) {
    await publisher.send(number, { key: `customer-${Number(number) % 5}` });
  }
  await publisher.flush();
  const stop = new AbortController();
  const seen = new Map<string, number[]>();
  const atWork = new Set<string>();
  let [count, most] = [0, 0];
  const handler = async ({ key, payload }: Delivery): Promise<void> => {
    assert.ok(!atWork.has(key));
    atWork.add(key);
    most = Math.max(most, atWork.size);
    await sleep(Number(payload) % 3);
    atWork.delete(key);
    seen.set(key, [...(seen.get(key) ?? []), Number(payload)]);
    count += 1;
    if (count === 200) {
      stop.abort();
    }
  };
  const options = { concurrency: 8, orderBy: "key", signal: stop.signal } as const;
  await client.work("queue/billing", handler, options);
  assert.ok(most > 1);
  for (const inOrder of seen.values()) {
    assert.deepEqual(
      inOrder,
      inOrder.toSorted((one, other) => one - other),
    );
  }
});

test("what a stopped worker left is there at once", WITH_BROKER, async (context) => {
  const { client } = await Broker.connect(context);
  await publish(client, "queue/billing", ...numbers(5));
  const stop = new AbortController();
  const stuck = (): Promise<void> => {
    stop.abort();
    return new Promise(() => undefined);
  };
  await client.work("queue/billing", stuck, { signal: stop.signal, grace: 100 });
  const left: [string, number][] = [];
  for await (const order of client.consume("queue/billing", { limit: 5, wait: 1_500 })) {
    left.push([order.payload.toString(), order.attempts]);
  }
  assert.deepEqual(
    left.sort(),
    numbers(5).map((number) => [number, 0]),
  );
});

test("a topic is read from anywhere to its end", WITH_BROKER, async (context) => {
  const { client } = await Broker.connect(context);
  assert.deepEqual(await payloads(client.read("topic/orders", { follow: false })), []);
  const publisher = client.publisher("topic/orders");
  for (const number of numbers(50)) {
    await publisher.send(number, { key: number });
  }
  await publisher.flush();
  const everything = await payloads(client.read("topic/orders", { follow: false }));
  assert.deepEqual(everything.sort(), numbers(50).sort());

  const { partition, offset = 0n } = await client.publish("topic/orders", "last", { key: "7" });
  const options = { from: offset, partition, follow: false };
  assert.deepEqual(await payloads(client.read("topic/orders", options)), ["last"]);

  const following = client.read("topic/orders", { from: "latest" });
  const first = following.next();
  const fresh = setInterval(() => void client.publish("topic/orders", "new"), 100);
  assert.equal((await first).value?.payload.toString(), "new");
  clearInterval(fresh);
  await following.return();
});

test("a request gets its answer", WITH_BROKER, async (context) => {
  const { client } = await Broker.connect(context);
  const stop = new AbortController();
  const answer = async (question: Delivery): Promise<void> => {
    assert.equal(await question.reply(`${question.payload.toString()}?`), true);
  };
  const answering = client.work("queue/billing", answer, { concurrency: 8, signal: stop.signal });
  const asked = numbers(20).map((number) => client.request("queue/billing", number));
  const answers = (await Promise.all(asked)).map(({ payload }) => payload.toString());
  assert.deepEqual(
    answers,
    numbers(20).map((number) => `${number}?`),
  );
  stop.abort();
  await answering;

  const late = client.request("queue/billing", "", { timeout: 200 });
  await assert.rejects(late, { reason: "NO_ANSWER", applied: "unknown" });
  await assert.rejects(client.request("queue/nowhere", ""), { reason: "NO_SUCH_QUEUE" });
});

test("a publisher names what was refused", WITH_BROKER, async (context) => {
  const { client } = await Broker.connect(context);
  const publisher = client.publisher("queue/billing");
  await publisher.send("fine");
  await publisher.send("x".repeat(2_000_000));
  await assert.rejects(publisher.flush(), (error) => {
    assert.ok(error instanceof PublishError);
    assert.deepEqual(
      error.failures.map(({ reason }) => reason),
      ["MESSAGE_TOO_LARGE"],
    );
    return true;
  });
  await publisher.flush();
  await assert.rejects(client.publish("queue/nowhere", ""), (error) => {
    assert.ok(error instanceof MillraceError);
    assert.deepEqual(
      [error.reason, error.applied, error.retryable],
      ["NO_SUCH_QUEUE", "no", false],
    );
    return true;
  });
  await assert.rejects(client.consume("queue/nowhere").next(), { reason: "NO_SUCH_QUEUE" });
});
