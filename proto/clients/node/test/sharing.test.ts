import assert from "node:assert/strict";
import { once } from "node:events";
import { type TestContext, test } from "node:test";

import { Client, type Delivery, type WorkOptions } from "../src/index";
import { Broker, WITH_BROKER, until } from "./broker";

// The leases of this queue last for ten minutes, so no message returns by its lease.
const QUEUE = "queue/patient";

/** Starts a worker that never finishes the payload `long`. Returns the offsets that it begins. */
function busyWorker(context: TestContext, client: Client, options: WorkOptions = {}): bigint[] {
  const begun: bigint[] = [];
  const handler = async ({ offset, payload, signal }: Delivery): Promise<void> => {
    begun.push(offset);
    if (payload.toString() === "long") {
      await once(signal, "abort");
    }
  };
  // Closing the client ends the worker.
  const working = client.work(QUEUE, handler, { ...options, grace: 0, signal: context.signal });
  working.catch(() => undefined);
  return begun;
}

async function publish(client: Client, payload: string, count: number): Promise<void> {
  await Promise.all(Array.from({ length: count }, () => client.publish(QUEUE, payload)));
}

test("a busy worker leaves long jobs to others", WITH_BROKER, async (context) => {
  const { client } = await Broker.connect(context);
  await publish(client, "long", 3);
  for (const offset of [0n, 1n, 2n]) {
    const begun = busyWorker(context, client);
    assert.equal(await until(() => begun.at(0)), offset);
  }
});

test("a worker whose jobs turn long returns its buffer", WITH_BROKER, async (context) => {
  const { broker, client } = await Broker.connect(context);
  // Without reports of the cluster, the worker has to ask for the feature level.
  const forwarded = new Client(broker.url, { direct: false });
  await publish(client, "short", 200);
  const begun = busyWorker(context, forwarded);
  try {
    await until(() => begun.at(199));
    await publish(client, "long", 4);
    await until(() => begun.at(200));
    for await (const order of client.consume(QUEUE, { limit: 3 })) {
      assert.equal(order.attempts, 0);
    }
  } finally {
    await forwarded.close();
  }
});

test("a worker keeps as many messages as its prefetch says", WITH_BROKER, async (context) => {
  const { client } = await Broker.connect(context);
  await publish(client, "long", 4);
  const begun = busyWorker(context, client, { prefetch: 2 });
  await until(() => begun.at(0));
  for await (const order of client.consume(QUEUE, { limit: 1 })) {
    assert.equal(order.offset, 3n);
  }
});

test("a selector chooses the messages of a consumer", WITH_BROKER, async (context) => {
  const { client } = await Broker.connect(context);
  for (const region of ["us", "eu", "asia"]) {
    await client.publish(QUEUE, "", { headers: { region } });
  }
  for await (const order of client.consume(QUEUE, { selector: "region = 'asia'", limit: 1 })) {
    assert.equal(order.offset, 2n);
  }
  const begun = busyWorker(context, client, { selector: "region = 'eu'" });
  assert.equal(await until(() => begun.at(0)), 1n);
});

test("batches are full or due, and may settle single messages", WITH_BROKER, async (context) => {
  const { client } = await Broker.connect(context);
  await publish(client, "short", 25);
  const [sizes, stop] = [[] as number[], new AbortController()];
  const handler = (batch: Delivery[]): void => {
    sizes.push(batch.length);
    batch.splice(0)[0].reject("the first");
  };
  const working = client.workBatches(QUEUE, handler, { size: 10, wait: 2000, signal: stop.signal });
  await until(() => sizes.at(2));
  stop.abort();
  await working;
  assert.deepEqual(sizes, [10, 10, 5]);
  for await (const dead of client.consume(`${QUEUE}/dead`, { limit: 3 })) {
    assert.equal(dead.death?.note, "the first");
  }
  for await (const order of client.consume(QUEUE, { wait: 200 })) {
    assert.fail(`${order.offset} is left`);
  }
});

test("unfinished batches return without a failure", WITH_BROKER, async (context) => {
  const { client } = await Broker.connect(context);
  await publish(client, "long", 3);
  const stop = new AbortController();
  const options = { size: 2, wait: 60_000, concurrency: 2, grace: 0, signal: stop.signal };
  const working = client.workBatches(QUEUE, (_, { signal }) => once(signal, "abort"), options);
  await until(() => client.health().inHand === 3 || undefined);
  stop.abort();
  await working;
  for await (const order of client.consume(QUEUE, { limit: 3 })) {
    assert.equal(order.attempts, 0);
  }
});
