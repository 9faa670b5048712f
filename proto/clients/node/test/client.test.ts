import assert from "node:assert/strict";
import { once } from "node:events";
import { type TestContext, test } from "node:test";

import { Client, type ClientOptions, type Delivery, MillraceError, Retry } from "../src/index";
import * as protocol from "../src/generated/protocol";
import { duration } from "../src/time";
import { type Draft, decode } from "../src/wire";
import { type Answers, type Call, FakeBroker } from "./fake";

const Outcome = protocol.SettlementOutcome;

type Consumption = Call<protocol.ConsumeFrame, protocol.ConsumeReply>;

/** Length of the fake broker's leases: short, so that the tests are fast. */
const LEASE_MS = 300;

async function connect(
  context: TestContext,
  answers: Answers,
  options: ClientOptions = {},
): Promise<{ broker: FakeBroker; client: Client }> {
  const broker = await new FakeBroker(answers).start();
  const client = new Client(broker.url, options);
  context.after(async () => {
    await client.close();
    broker.stop();
  });
  return { broker, client };
}

/**
 * Records log entries, except those about a blocked event loop, which a busy machine may cause at
 * any time.
 */
function notebook(): {
  texts: string[];
  blocks: string[];
  logger: NonNullable<ClientOptions["logger"]>;
} {
  const texts: string[] = [];
  const blocks: string[] = [];
  const note = (text: string): void => {
    (text.includes("the event loop was blocked") ? blocks : texts).push(text);
  };
  return { texts, blocks, logger: { info: note, warn: note, error: note } };
}

/** Delivers messages whose leases need no extension, however slowly the test runs. */
function deliver(call: Consumption, ...tags: string[]): void {
  deliverFor(600_000, call, tags);
}

function deliverFor(leaseMs: number, call: Consumption, tags: string[]): void {
  const lease = duration(leaseMs);
  const deliveries = tags.map((tag) => ({ tag, lease, message: { payload: Buffer.from(tag) } }));
  call.send({ deliveries: { deliveries } });
}

function confirm(call: Consumption, { sequence, settlements }: protocol.SettleBatch): void {
  const settled = settlements.reduce((sum, { tags }) => sum + tags.length, 0);
  call.send({ results: { sequence, settled } });
}

/** A fake queue that delivers these messages in the first call, and confirms all settlements. */
function queue(...tags: string[]): { settled: [number, string][]; answers: Answers } {
  const settled: [number, string][] = [];
  let waiting = tags;
  const answers: Answers = {
    consume: ({ open, settle }, call) => {
      if (open !== undefined) {
        call.send({ opened: { session: "s" } });
        if (waiting.length > 0) {
          deliver(call, ...waiting);
        }
        waiting = [];
      }
      if (settle !== undefined) {
        for (const { tags: named, outcome } of settle.settlements) {
          settled.push(...named.map((tag): [number, string] => [outcome, tag]));
        }
        confirm(call, settle);
      }
    },
  };
  return { settled, answers };
}

function sleep(ms: number): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, ms));
}

async function until(condition: () => boolean): Promise<void> {
  const end = performance.now() + 10_000;
  while (!condition()) {
    assert.ok(performance.now() < end, `not within 10 s: ${String(condition)}`);
    await sleep(5);
  }
}

async function take(client: Client, count: number): Promise<Delivery[]> {
  const taken: Delivery[] = [];
  for await (const order of client.consume("queue/billing", { limit: count })) {
    taken.push(order);
  }
  return taken;
}

test("a publish is repeated under its number until it is decided", async (context) => {
  const offsets = { first: 2n ** 60n, end: 2n ** 60n + 1n };
  const { broker, client } = await connect(context, {
    publish: ({ sequence }, call) => {
      if (broker.publishing.length === 1) {
        call.fail();
        return;
      }
      const acknowledged = { offsets, durability: 1, replicas: 3, duplicate: true };
      call.send({ decision: { sequence, results: [{ acknowledged }] } });
    },
  });
  const receipt = await client.publish("queue/billing", "5 EUR");
  assert.deepEqual(receipt, {
    partition: 0,
    offset: 2n ** 60n,
    durability: "synced",
    replicas: 3,
    duplicate: true,
  });
  const [first, second] = broker.publishing.map(({ frames }) => frames[0].batches[0]);
  assert.deepEqual(second.producer, first.producer);
  assert.deepEqual(second.records, first.records);
  assert.ok(second.ageMs >= 20, `sent again as if for the first time: ${second.ageMs}`);
});

test("a publisher names what was refused, once", async (context) => {
  const { client } = await connect(context, {
    publish: ({ sequence, batches }, call) => {
      const results = batches.map(({ count, records }) => {
        const isBad = Buffer.from(records).includes("bad");
        const refused = { reason: "INVALID_ARGUMENT", message: "no", applied: 1 };
        return isBad ? { refused } : { acknowledged: { offsets: { end: BigInt(count) } } };
      });
      call.send({ decision: { sequence, results } });
    },
  });
  const orders = client.publisher("topic/orders");
  for (const payload of ["fine", "bad", "fine too"]) {
    await orders.send(payload);
  }
  const failures = (error: Error & { failures?: MillraceError[] }): boolean => {
    assert.deepEqual(
      error.failures?.map(({ reason, applied }) => [reason, applied]),
      [["INVALID_ARGUMENT", "no"]],
    );
    return true;
  };
  await assert.rejects(orders.flush(), failures);
  await orders.flush();
});

test("what an old broker would ignore is not sent to it", async (context) => {
  const { broker, client } = await connect(context, {
    publish: ({ sequence, batches }, call) => {
      const results = batches.map(() => ({ acknowledged: {} }));
      call.send({ decision: { sequence, results } });
    },
  });
  const publishing = [
    client.publish("topic/orders", "first"),
    client.publish("topic/orders", "typed", { type: "OrderPlaced" }),
    client.publish("topic/orders", "last"),
  ];
  await assert.rejects(publishing[1], {
    reason: "INVALID_ARGUMENT",
    metadata: { field: "type", feature_level: "3" },
  });
  await Promise.all([publishing[0], publishing[2]]);
  await assert.rejects(client.publisher("topic/orders", { partition: 1 }).send(""), /ignoreKeys/);
  const sent = broker.publishing.flatMap(({ frames }) => frames).flatMap(({ batches }) => batches);
  assert.equal(
    sent.reduce((sum, { count }) => sum + count, 0),
    2,
  );
});

test("closing waits for what nobody flushed", async (context) => {
  const refused = { reason: "ORPHANED", message: "its topic is gone", applied: 1 };
  const { broker } = await connect(context, {
    publish: ({ sequence }, call) => {
      setTimeout(() => {
        call.send({ decision: { sequence, results: [{ refused }] } });
      }, 50);
    },
  });
  const client = new Client(broker.url);
  await client.publisher("topic/orders").send("");
  await assert.rejects(client.close(), { reason: "ORPHANED" });
});

test("a publish ends when no server takes it in time", async (context) => {
  const { texts, logger } = notebook();
  const client = new Client("http://127.0.0.1:1", { timeout: 200, logger });
  context.after(() => client.close());
  await assert.rejects(client.publish("queue/billing", ""), (error) => {
    assert.ok(error instanceof MillraceError);
    assert.deepEqual(
      [error.reason, error.applied, error.retryable],
      ["CONNECTION_LOST", "no", true],
    );
    return true;
  });
  assert.deepEqual(texts, ["millrace: connecting again"]);
  assert.equal(client.health().connected, false);
});

test("settlements of one turn of the event loop travel together", async (context) => {
  const tags = [...Array(50).keys()].map(String);
  const { settled, answers } = queue(...tags);
  const { broker, client } = await connect(context, answers);
  const orders = await take(client, 50);
  await Promise.all(orders.map((order) => order.accept()));
  assert.deepEqual(
    settled,
    tags.map((tag) => [Outcome.ACCEPT, tag]),
  );
  const frames = broker.consuming[0].frames.filter(({ settle }) => settle !== undefined);
  assert.equal(frames.length, 1);
});

test("what is in hand is extended, and what nobody takes goes back", async (context) => {
  const { texts, logger } = notebook();
  const { settled, answers } = queue("held");
  const { broker, client } = await connect(context, answers, { logger });
  const orders = client.consume("queue/billing");
  const { value: held } = await orders.next();
  deliverFor(LEASE_MS, broker.consuming[0], ["waits", "waits, too"]);
  await until(() => settled.filter(([, tag]) => tag === "held").length > 4);
  const { inHand, oldestMs } = client.health();
  assert.equal(inHand, 1);
  assert.ok(oldestMs > LEASE_MS);
  held?.accept();
  await until(() => settled.some(([outcome]) => outcome === Outcome.ACCEPT));
  const released = settled.filter(([outcome]) => outcome === Outcome.RELEASE);
  assert.deepEqual(released, [
    [Outcome.RELEASE, "waits"],
    [Outcome.RELEASE, "waits, too"],
  ]);
  assert.deepEqual(texts, []);
});

test("a session goes on after a lost connection, with what is held", async (context) => {
  const { settled, answers } = queue("held");
  const { broker, client } = await connect(context, answers);
  const orders = client.consume("queue/billing");
  const { value: held } = await orders.next();
  broker.consuming[0].fail();
  await until(() => broker.consuming[1]?.frames.length > 0);
  const [{ open }] = broker.consuming[1].frames;
  assert.deepEqual([open?.session, open?.held], ["s", ["held"]]);
  // The broker sends `held` again, because it cannot know yet that the client has it.
  deliver(broker.consuming[1], "held", "next");
  const { value: next } = await orders.next();
  assert.equal(next?.payload.toString(), "next");
  await held?.accept();
  assert.ok(settled.some(([outcome, tag]) => outcome === Outcome.ACCEPT && tag === "held"));
});

test("a message that crosses the close of a session is left to the broker", async (context) => {
  const { texts, logger } = notebook();
  const { answers } = queue("last");
  const consume: Answers["consume"] = (frame, call) => {
    answers.consume?.(frame, call);
    if (frame.close !== undefined) {
      deliver(call, "late");
    }
  };
  const { broker, client } = await connect(context, { consume }, { logger });
  const stop = new AbortController();
  const handler = (): void => {
    stop.abort();
  };
  await client.work("queue/billing", handler, { signal: stop.signal });
  assert.deepEqual([broker.consuming.length, texts], [1, []]);
});

test("a settlement whose answer was lost is sent again", async (context) => {
  const { answers } = queue("late");
  const { broker, client } = await connect(context, {
    consume: (frame, call) => {
      if (frame.settle !== undefined && broker.consuming.length === 1) {
        call.fail();
      } else if (frame.settle !== undefined) {
        const refused = [{ tag: "late", error: { reason: "STALE_DELIVERY", applied: 1 } }];
        call.send({ results: { sequence: frame.settle.sequence, refused } });
      } else {
        answers.consume?.(frame, call);
      }
    },
  });
  const [order] = await take(client, 1);
  // The first attempt has probably settled the message.
  await assert.rejects(async () => order.accept(), {
    reason: "STALE_DELIVERY",
    applied: "unknown",
  });
});

test("a lost lease stops the work on its message", async (context) => {
  const { texts, logger } = notebook();
  const { answers } = queue("lost");
  const { broker, client } = await connect(context, answers, { logger });
  const stop = new AbortController();
  const work = client.work(
    "queue/billing",
    async (order, { signal }) => {
      broker.consuming[0].send({ lost: { tags: ["lost"] } });
      await once(signal, "abort");
      assert.match(String(signal.reason), /another consumer may have the message/);
      await assert.rejects(async () => order.accept(), { reason: "STALE_DELIVERY" });
      stop.abort();
    },
    { signal: stop.signal },
  );
  await work;
  assert.deepEqual(texts, ["millrace: leases ended while their messages were in hand"]);
});

test("a worker that ends gives handlers their time, and the rest back", async (context) => {
  const { settled, answers } = queue("quick", "stuck", "waits");
  const { broker, client } = await connect(context, answers);
  const stop = new AbortController();
  const begun = performance.now();
  await client.work(
    "queue/billing",
    async (order, { signal }) => {
      if (order.payload.toString() === "stuck") {
        stop.abort();
        await once(signal, "abort");
        throw signal.reason;
      }
      await sleep(50);
    },
    { concurrency: 2, signal: stop.signal, grace: 200 },
  );
  assert.ok(performance.now() - begun > 190);
  const ends = settled.filter(([outcome]) => outcome !== Outcome.EXTEND);
  assert.deepEqual(ends.sort(), [
    [Outcome.ACCEPT, "quick"],
    [Outcome.RELEASE, "stuck"],
    [Outcome.RELEASE, "waits"],
  ]);
  assert.ok(broker.consuming[0].frames.at(-1)?.close);
});

test("a handler that takes too long is told to stop, and its message is tried again", async (context) => {
  const { texts, logger } = notebook();
  const { settled, answers } = queue("slow", "next");
  const { client } = await connect(context, answers, { logger });
  const stop = new AbortController();
  const hung: AbortSignal[] = [];
  await client.work(
    "queue/billing",
    (order, { signal }) => {
      if (order.payload.toString() === "next") {
        stop.abort();
        throw new Retry("busy", { delay: 10 });
      }
      hung.push(signal);
      return new Promise(() => undefined);
    },
    { timeout: 30, signal: stop.signal },
  );
  assert.deepEqual(settled, [
    [Outcome.RETRY, "slow"],
    [Outcome.RETRY, "next"],
  ]);
  assert.equal(hung[0].aborted, true);
  assert.deepEqual(texts, ["millrace: handling a message failed"]);
});

test("a blocked event loop is measured and reported", async (context) => {
  const { blocks, logger } = notebook();
  const { broker, client } = await connect(context, queue().answers, { logger });
  const taking = take(client, 1);
  await until(() => broker.consuming[0]?.frames.length > 0);
  deliverFor(LEASE_MS, broker.consuming[0], ["long"]);
  const [order] = await taking;
  await sleep(10);
  for (const end = performance.now() + 2 * LEASE_MS; performance.now() < end;);
  await until(() => blocks.length > 0);
  assert.ok(client.health().blockedMs > LEASE_MS);
  order.accept();
});

test("a broker that drains is left when nothing is in hand", async (context) => {
  const { answers } = queue("held");
  const { broker, client } = await connect(context, answers);
  const orders = client.consume("queue/billing");
  const { value: held } = await orders.next();
  broker.consuming[0].send({ drain: { reason: "stops" } });
  await sleep(200);
  assert.equal(broker.consuming.length, 1);
  held?.accept();
  await until(() => broker.consuming.length === 2);
  deliver(broker.consuming[1], "next");
  assert.equal((await orders.next()).value?.payload.toString(), "next");
});

test("reading goes on where it was after a lost connection", async (context) => {
  const { texts, logger } = notebook();
  const stored = (offset: bigint): object => ({ partition: 3, offset });
  const { broker, client } = await connect(
    context,
    {
      subscribe: ({ open }, call) => {
        if (open !== undefined && broker.reading.length === 1) {
          call.send({ opened: { partitions: [{ partition: 3, start: 5n }] } });
          call.send({ messages: { messages: [stored(5n), stored(6n)] } });
        } else if (open !== undefined) {
          call.send({ gap: { partition: 3, missing: { first: 7n, end: 9n } } });
          call.send({ messages: { messages: [stored(6n), stored(9n)] } });
        }
      },
    },
    { logger },
  );
  const offsets: bigint[] = [];
  for await (const { offset } of client.read("topic/orders", { from: "latest", limit: 3 })) {
    offsets.push(offset);
    if (offset === 6n) {
      broker.reading[0].fail();
    }
  }
  assert.deepEqual(offsets, [5n, 6n, 9n]);
  const [{ open }] = broker.reading[1].frames;
  assert.deepEqual(
    open?.partitions.map(({ partition, from }) => [partition, from?.offset]),
    [[3, 7n]],
  );
  assert.deepEqual(texts, [
    "millrace: connecting again",
    "millrace: retention or a restore removed messages before they were read",
  ]);
});

/** The message in a frame that publishes a single one. */
function published({ batches }: protocol.PublishFrame): protocol.Message {
  const [{ records }] = batches;
  const body = Buffer.from(records).subarray(records[0] < 128 ? 1 : 2);
  return decode(protocol.readMessage, body);
}

function opened(address: string): Draft<protocol.AnswersReply> {
  return { opened: { address, session: address, sessionTtl: { seconds: 30, nanos: 0 } } };
}

/** Acknowledges all publishes so far, so that closing the client does not wait for them. */
function acknowledgeAll(broker: FakeBroker): void {
  for (const call of broker.publishing) {
    for (const { sequence, batches } of call.frames) {
      call.send({ decision: { sequence, results: batches.map(() => ({ acknowledged: {} })) } });
    }
  }
}

test("a request gets its own answer, also after a lost connection", async (context) => {
  const answers: Answers = {
    request: ({ session }, call) => {
      assert.equal(session, broker.requesting.length === 1 ? "" : "reply/1/a");
      call.send(opened("reply/1/a"));
      if (broker.requesting.length === 2) {
        answer();
      }
    },
    publish: (frame) => {
      question = published(frame);
      assert.equal(question.replyTo, "reply/1/a");
      if (broker.requesting.length === 2) {
        answer();
      } else {
        broker.requesting[0].fail();
      }
    },
  };
  let question: protocol.Message | undefined;
  const answer = (): void => {
    ["somebody else's", question?.correlationId].forEach((correlationId, place) => {
      const message = { correlationId, payload: Buffer.from(String(place)) };
      broker.requesting[1].send({ answer: { message } });
    });
  };
  const { broker, client } = await connect(context, answers);
  for (let count = 0; count < 2; count += 1) {
    // The answer arrives before the acknowledgement of the request.
    const { payload } = await client.request("queue/rates", "EUR");
    assert.equal(payload.toString(), "1");
  }
  acknowledgeAll(broker);
  const signal = AbortSignal.abort(new Error("no longer wanted"));
  await assert.rejects(client.request("queue/rates", "EUR", { signal }), /no longer wanted/);
});

test("a broker that stops delivers the answers that are awaited", async (context) => {
  const answers: Answers = {
    request: (_, call) => {
      const place = broker.requesting.length;
      call.send(opened(`reply/${place}/a`));
      if (place === 2) {
        const message = { correlationId: question?.correlationId, payload: Buffer.from("1.08") };
        broker.requesting[0].send({ answer: { message } });
      }
    },
    publish: (frame) => {
      question = published(frame);
      broker.requesting[0].send({ drain: {} });
    },
  };
  let question: protocol.Message | undefined;
  const { broker, client } = await connect(context, answers);
  const { payload } = await client.request("queue/rates", "EUR");
  assert.equal(payload.toString(), "1.08");
  acknowledgeAll(broker);
});

test("a publisher waits out a quota on its connection", async (context) => {
  const refused = (reason: string, ms: number): Draft<protocol.PublishResult> => {
    const retryAfter = { seconds: 0, nanos: ms * 1e6 };
    return { refused: { reason, applied: protocol.Applied.NOT_APPLIED, retryAfter } };
  };
  const refusals = [refused("QUOTA_EXCEEDED", 400), refused("NOT_LEADER", 1)];
  const times: number[] = [];
  const { broker, client } = await connect(context, {
    publish: ({ sequence, batches }, call) => {
      times.push(performance.now());
      const results = batches.map(() => refusals.shift() ?? { acknowledged: {} });
      call.send({ decision: { sequence, results } });
    },
  });
  await Promise.all(["a", "b"].map((key) => client.publish("topic/orders", "", { key })));
  assert.ok(times[1] - times[0] >= 400, "the publisher returned too early");
  assert.equal(broker.publishing[1].peer, broker.publishing[0].peer);
});

test("a message in flight has an unknown outcome when the client closes", async (context) => {
  const { broker, client } = await connect(context, {}, { timeout: 50 });
  const unknown = { reason: "CLOSED", applied: "unknown" };
  const failed = assert.rejects(client.publish("queue/billing", ""), unknown);
  await until(() => broker.publishing.at(0)?.frames.length === 1);
  await Promise.all([client.close(), failed]);
});

test("a closed client says so", async () => {
  const client = new Client("http://127.0.0.1:1");
  await client.close();
  await assert.rejects(client.publish("queue/billing", ""), { reason: "CLOSED" });
  await assert.rejects(client.consume("queue/billing").next(), { reason: "CLOSED" });
  await assert.rejects(client.read("topic/orders").next(), { reason: "CLOSED" });
  assert.throws(() => client.consume("queue/billing", { limit: 0 }), /limit 0/);
});
