import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";

import { Client, type Commit, type Delivery, type Event } from "../src/index";
import { Broker, WITH_BROKER } from "./broker";

function* never(): Generator<number> {
  yield 1;
}

async function* neverAsync(): AsyncGenerator<number> {
  yield await Promise.resolve(1);
}

/** Ways to end a handler whose work is not done, with the note that each one leaves. */
const UNDONE: [(commit: () => Commit) => unknown, RegExp][] = [
  [(commit) => commit(), /commit has not succeeded/],
  [(commit) => commit().publish("queue/nowhere", "").send().catch(String), /has not succeeded/],
  [() => never(), /returned a generator/],
  [() => Promise.resolve(neverAsync()), /returned a generator/],
  [() => ({ then: (_: unknown, fail: () => void): unknown => setImmediate(fail) }), /undefined/],
  [() => Promise.reject(Object.create(null) as Error), /null prototype/],
  [() => Promise.reject(AbortSignal.abort().reason as Error), /AbortError/],
];

test("a handler that leaves its work undone has failed", WITH_BROKER, async (context) => {
  const { client } = await Broker.connect(context);
  context.mock.method(console, "error", () => undefined);
  for (const place of UNDONE.keys()) {
    await client.publish("queue/billing", String(place));
  }
  const stop = new AbortController();
  const handler = (order: Delivery): unknown =>
    UNDONE[Number(order.payload)][0](() => client.commit().accept(order));
  const working = client.work("queue/billing", handler, { signal: stop.signal });
  for await (const dead of client.consume("queue/billing/dead", { limit: UNDONE.length })) {
    assert.equal(dead.death?.attempts, 3);
    assert.match(dead.death.note, UNDONE[Number(dead.payload)][1]);
  }
  stop.abort();
  await working;
});

test("a batch that leaves its work undone has failed", WITH_BROKER, async (context) => {
  const { client } = await Broker.connect(context);
  context.mock.method(console, "error", () => undefined);
  const hang = (): Promise<never> => new Promise(() => undefined);
  for (const [ending, note] of [...UNDONE, [hang, /longer than 500 ms/] as const]) {
    await Promise.all(["a", "b"].map((payload) => client.publish("queue/billing", payload)));
    const stop = new AbortController();
    const handler = ([a, b]: Delivery[]): unknown =>
      ending(() => client.commit().accept(a).accept(b));
    const timeout = ending === hang ? 500 : 60_000;
    const options = { size: 2, wait: 60_000, timeout, signal: stop.signal };
    const working = client.workBatches("queue/billing", handler, options);
    for await (const dead of client.consume("queue/billing/dead", { limit: 2 })) {
      assert.equal(dead.death?.attempts, 3);
      assert.match(dead.death.note, note);
      await dead.accept();
    }
    stop.abort();
    await working;
  }
});

test("a full target is no failure for the rest of a batch", WITH_BROKER, async (context) => {
  const { client } = await Broker.connect(context);
  context.mock.method(console, "error", () => undefined);
  await client.publish("queue/invoices", "fills it");
  await Promise.all(["a", "b"].map((payload) => client.publish("queue/patient", payload)));
  const stop = new AbortController();
  const attempts: number[] = [];
  const handler = async ([a, b]: Delivery[]): Promise<void> => {
    if (attempts.push(a.attempts, b.attempts) === 2) {
      await client.commit().accept(a).publish("queue/invoices", "").send();
    }
    stop.abort();
  };
  const options = { size: 2, wait: 60_000, signal: stop.signal };
  await client.workBatches("queue/patient", handler, options);
  assert.deepEqual(attempts, [0, 0, 0, 0]);
});

test("a group does not move past work that is undone", WITH_BROKER, async (context) => {
  const { client } = await Broker.connect(context);
  context.mock.method(console, "error", () => undefined);
  await client.publish("topic/orders", "5 EUR");
  for (const [ending, message] of UNDONE) {
    const handler = (event: Event): unknown => ending(() => client.commit().advance(event));
    const reading = client.readGroup("topic/orders", "billing", handler, { attemptsMax: 2 });
    await assert.rejects(reading, { reason: "HANDLER_FAILED", message });
  }
});

test("an interrupted handler that returns accepts nothing", WITH_BROKER, async (context) => {
  const { client } = await Broker.connect(context);
  await client.publish("queue/patient", "5 EUR");
  const stop = new AbortController();
  const handler = async ({ signal }: Delivery): Promise<void> => {
    stop.abort();
    await once(signal, "abort");
  };
  await client.work("queue/patient", handler, { grace: 0, signal: stop.signal });
  for await (const order of client.consume("queue/patient", { limit: 1 })) {
    assert.equal(order.attempts, 0);
  }
});

test("a generator function is refused as a handler", async () => {
  const client = new Client("http://127.0.0.1:1");
  for (const handler of [never, neverAsync]) {
    await assert.rejects(client.work("queue/billing", handler), /a generator would never run/);
    await assert.rejects(client.readGroup("topic/orders", "billing", handler), /a generator/);
  }
});
