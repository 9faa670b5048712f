import assert from "node:assert/strict";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";

import { Client, type Delivery, PublishError } from "../src/index";
import { Broker, WITH_BROKER, until } from "./broker";
import { FakeBroker } from "./fake";

async function refusals(flushed: Promise<void>): Promise<PublishError> {
  const error = await flushed.catch((thrown: unknown) => thrown);
  assert(error instanceof PublishError);
  return error;
}

/** Runs a worker for as long as the action takes. */
async function withWorker(
  client: Client,
  handler: (request: Delivery) => unknown,
  action: () => Promise<void>,
): Promise<void> {
  const stop = new AbortController();
  const working = client.work("queue/patient", handler, { signal: stop.signal });
  try {
    await action();
  } finally {
    stop.abort();
    await working;
  }
}

test("flush names each refused message", WITH_BROKER, async (context) => {
  const { client } = await Broker.connect(context);
  const orders = client.publisher("queue/nowhere");
  const key = Buffer.from([0xff]);
  for (let number = 0; number < 1_500; number++) {
    await orders.send(String(number), { key, dedupId: "id" });
  }
  const { count, refused, failures } = await refusals(orders.flush());
  assert.deepEqual([count, refused.length, failures.length], [1_500, 1_500, 1_500]);
  for (const [number, { index, error, message }] of refused.entries()) {
    assert.deepEqual([index, error.reason], [number, "NO_SUCH_QUEUE"]);
    assert.equal(message?.payload?.toString(), String(number));
  }
  const { payload, fields } = refused[7].message ?? assert.fail();
  await client.publish("queue/patient", payload, fields);
  assert((await client.publish("queue/patient", "", { dedupId: "id" })).duplicate);
  for await (const order of client.consume("queue/patient", { limit: 1 })) {
    assert.deepEqual([order.payload.toString(), order.keyBytes], ["7", key]);
  }

  for (let number = 0; number < 20; number++) {
    await orders.send(Buffer.alloc(1 << 20));
  }
  const large = (await refusals(orders.flush())).refused;
  assert.deepEqual([large[0].index, large.filter(({ message }) => message).length], [1_500, 16]);
});

test("a request that was given up is not sent later", async (context) => {
  const broker = await new FakeBroker({
    request: (_, call) => {
      call.send({ opened: { address: "queue/inbox", session: "s" } });
    },
    publish: ({ sequence, batches }, call) => {
      if (broker.publishing.length > 1) {
        call.send({ decision: { sequence, results: batches.map(() => ({ acknowledged: {} })) } });
      }
    },
  }).start();
  const client = new Client(broker.url);
  context.mock.method(console, "warn", () => undefined);
  context.after(async () => {
    await client.close();
    broker.stop();
  });
  const stop = new AbortController();
  const asked = client.request("queue/rates", "EUR", { signal: stop.signal, timeout: 60_000 });
  await until(() => broker.publishing.at(0)?.frames.at(0));
  stop.abort();
  await assert.rejects(asked, { name: "AbortError" });
  broker.publishing[0].fail();
  await client.publish("queue/rates", "GBP");
  const sent = broker.publishing[1].frames.flatMap(({ batches }) => batches);
  assert.deepEqual(
    sent.map(({ records }) => Buffer.from(records).includes("GBP")),
    [true],
  );
});

test("a worker skips only late requests, whatever their clock", WITH_BROKER, async (context) => {
  const { client } = await Broker.connect(context);
  context.mock.method(console, "warn", () => undefined);
  const ttl = 3_600_000;
  for (const skew of [-2 * ttl, 2 * ttl]) {
    // The second request of each caller was stored only after its deadline.
    for (const left of [ttl, -60_000, ttl]) {
      const headers = { "millrace-deadline": Date.now() + skew + left };
      await client.publish("queue/patient", "", { replyTo: `queue/${skew}`, ttl, headers });
    }
  }
  const handled: Delivery[] = [];
  const handler = async (request: Delivery): Promise<void> => {
    handled.push(request);
    if (request.payload.length > 0) {
      await request.reply("1.08");
    }
  };
  const before = Date.now();
  await withWorker(client, handler, async () => {
    const headers = { "millrace-deadline": 0 };
    await client.request("queue/patient", "EUR", { headers, timeout: 30_000 });
  });
  assert.deepEqual(
    handled.map(({ offset }) => offset),
    [0n, 2n, 3n, 5n, 6n],
  );
  assert.equal(handled[4].headers.length, 1);
  assert(Number(handled[4].header("millrace-deadline")) > before + 29_000);
});

// The two brokers are no cluster, so only the second one's worker can answer.
test("requests leave a frozen server before its keepalive ends", WITH_BROKER, async (context) => {
  const [frozen, alive] = [await Broker.connect(context), await Broker.connect(context)];
  const causes: string[] = [];
  const warn = (_: string, facts?: object): number => causes.push(JSON.stringify(facts));
  const logger = { info: warn, warn, error: warn };
  const client = new Client(`${frozen.broker.url},${alive.broker.url}`, { direct: false, logger });
  const ask = (): Promise<unknown> =>
    client.request("queue/patient", "EUR", { timeout: 1_000 }).catch(() => undefined);
  await client.publish("queue/patient", "opens the stream");
  await ask();
  frozen.broker.signal("SIGSTOP");
  try {
    await withWorker(
      alive.client,
      (request) => request.replyTo && request.reply("1.08"),
      async () => {
        await until(ask);
      },
    );
  } finally {
    await client.close();
  }
  assert.match(causes[0], /another broker does/);
});

test("the program hears of an outage and its end", WITH_BROKER, async (context) => {
  const { broker } = await Broker.connect(context);
  context.mock.method(console, "warn", () => undefined);
  const changes: boolean[] = [];
  const client = new Client(broker.url, { onConnection: (state) => changes.push(state) });
  await withWorker(
    client,
    () => undefined,
    async () => {
      await until(() => changes.at(0));
      await broker.kill();
      await until(() => changes.at(1));
      await broker.start();
      await until(() => changes.at(2));
    },
  );
  await client.close();
  assert.deepEqual(changes, [true, false, true]);
});

test("each client shows its own token", async (context) => {
  const place = mkdtempSync(join(tmpdir(), "millrace-token-"));
  const broker = await new FakeBroker({
    publish: ({ sequence }, call) => {
      call.send({ decision: { sequence, results: [{ acknowledged: {} }] } });
    },
  }).start();
  context.after(() => {
    rmSync(place, { recursive: true });
    broker.stop();
  });
  const tokenFile = join(place, "token");
  writeFileSync(tokenFile, "first\n");
  for (const options of [{ tokenFile }, { token: "second" }, { token: () => "third" }]) {
    const client = new Client(broker.url, options);
    await client.publish("queue/billing", "5 EUR");
    await client.close();
  }
  const shown = broker.publishing.map(({ authorization }) => authorization);
  assert.deepEqual(shown, ["Bearer first", "Bearer second", "Bearer third"]);
});
