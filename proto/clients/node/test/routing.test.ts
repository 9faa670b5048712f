import assert from "node:assert/strict";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { type TestContext, test } from "node:test";

import { Client, type ClientOptions } from "../src/index";
import type * as protocol from "../src/generated/protocol";
import { recipient } from "../src/route";
import { RENEWAL, Tokens, msToRenewal } from "../src/token";
import { View } from "../src/view";
import { WITH_BROKER, cluster, until } from "./broker";
import { FakeBroker } from "./fake";

/** The report of a node about the nodes `a` and `b`, and the leader of shard 3. */
function state(leader: string | undefined, nodeId = "a"): protocol.RoutingState {
  const nodes = ["a", "b"].map((name) => {
    return { nodeId: name, clientAddress: `${name}:7070`, number: 0, addresses: [] };
  });
  const leaders = leader === undefined ? [] : [{ shard: 3, nodeId: leader, term: 0n }];
  return { clusterId: "c", nodeId, nodes, leaders, featureLevel: 3 };
}

test("news of a leader count, whoever has them first", () => {
  const view = new View();
  view.update(state("a"), 0);
  view.update(state("a", "b"), undefined);
  // The configured node stands still while the other one goes through an election.
  view.update(state(undefined, "b"), undefined);
  view.update(state("b", "b"), undefined);
  assert.equal(view.leaders.get(3), "b");
  // When the configured node continues, it first repeats its old report.
  for (const leader of ["a", undefined]) {
    view.update(state(leader), 0);
    assert.equal(view.leaders.get(3), "b");
  }
  view.update({ ...state("a", "b"), clusterId: "another" }, undefined);
  assert.equal(view.leaders.get(3), "b");
  view.update(state("b"), 0);
  view.update(state(undefined, "b"), undefined);
  view.update(state(undefined), 0);
  assert.equal(view.leaders.size, 0);
});

test("a node that cannot be reached is avoided for longer each time", () => {
  const view = new View();
  view.update(state("b"), 0);
  const node = view.nodes.get("b");
  node?.avoid(100);
  assert.deepEqual([view.others(1_099), view.others(1_100)], [[], ["b"]]);
  node?.avoid(1_100);
  // A report about leaders does not change what is known about the connection.
  view.update(state("b"), 0);
  assert.equal(view.nodes.get("b")?.avoidedUntil, 3_100);
  node?.succeeded();
  node?.avoid(3_100);
  assert.equal(node?.avoidedUntil, 4_100);
});

test("the id of a cluster fits into a header", () => {
  assert.equal(recipient("7", "ört'lich\t\\"), String.raw`7@\u{f6}rt\'lich\t\\`);
});

/** Returns a JSON Web Token without a signature, which ends after this time. */
function token(seconds: number): string {
  const exp = Math.floor(Date.now() / 1_000) + seconds;
  return `e30.${Buffer.from(JSON.stringify({ exp })).toString("base64url")}.x`;
}

/** Sets the path of the token file for the time of a test. */
function tokenFile(context: TestContext): string {
  const place = mkdtempSync(join(tmpdir(), "millrace-token-"));
  const path = join(place, "token");
  process.env.MILLRACE_TOKEN_FILE = path;
  context.after(() => {
    delete process.env.MILLRACE_TOKEN_FILE;
    rmSync(place, { recursive: true });
  });
  return path;
}

test("streams are replaced in the last fifth of a token's life", () => {
  for (let count = 0; count < 100; count += 1) {
    const ms = msToRenewal(token(3_600));
    assert.ok(ms > 2_870_000 && ms <= 3_420_000, String(ms));
  }
  assert.equal(msToRenewal(token(-5)), 10_000);
  for (const endless of [undefined, "secret", "a.b.c", "e30.e30.x"]) {
    assert.equal(msToRenewal(endless), Infinity);
  }
});

test("a missing token is an error, and a lost one is still used", async (context) => {
  const path = tokenFile(context);
  const client = new Client("http://127.0.0.1:1");
  context.after(() => client.close());
  const refused = { reason: "UNAUTHENTICATED", message: RegExp(path) };
  await assert.rejects(client.publish("queue/billing", ""), refused);
  await assert.rejects(client.consume("queue/billing").next(), refused);
  await assert.rejects(client.read("topic/orders").next(), refused);
  await assert.rejects(client.request("queue/billing", ""), refused);

  const tokens = new Tokens();
  writeFileSync(path, "first\n");
  assert.equal(tokens.read(), "first");
  rmSync(path);
  assert.equal(tokens.read(), "first");
});

test("a session goes on with the next token", async (context) => {
  const path = tokenFile(context);
  const { msMin } = RENEWAL;
  RENEWAL.msMin = 50;
  const broker = await new FakeBroker({
    consume: ({ open, settle }, call) => {
      if (open !== undefined) {
        call.send({ opened: { session: "s" } });
      }
      if (open?.session === "") {
        call.send({ deliveries: { deliveries: [{ tag: "held" }] } });
      }
      if (settle !== undefined) {
        call.send({ results: { sequence: settle.sequence } });
      }
    },
  }).start();
  writeFileSync(path, token(0));
  const client = new Client(broker.url);
  context.after(async () => {
    RENEWAL.msMin = msMin;
    await client.close();
    broker.stop();
  });
  for await (const order of client.consume("queue/billing", { limit: 1 })) {
    // Nothing happens until there is another token.
    await new Promise((resolve) => setTimeout(resolve, 300));
    assert.equal(broker.consuming.length, 1);
    const next = token(3_600);
    writeFileSync(path, next);
    const { frames, authorization } = await until(() => broker.consuming.at(1));
    assert.equal(authorization, `Bearer ${next}`);
    await order.accept();
    assert.deepEqual([frames[0].open?.session, frames[0].open?.held], ["s", ["held"]]);
  }
});

/** Publishes and consumes messages. Returns the longest time that one of them took. */
async function use(client: Client): Promise<number> {
  let longest = 0;
  for (let count = 0; count < 10; count += 1) {
    const begun = performance.now();
    await client.publish("queue/billing", "5 EUR");
    for await (const order of client.consume("queue/billing", { limit: 1 })) {
      await order.accept();
    }
    longest = Math.max(longest, performance.now() - begun);
  }
  return longest;
}

function connect(context: TestContext, url: string, options: ClientOptions = {}): Client {
  const client = new Client(url, options);
  context.after(() => client.close());
  return client;
}

test("a stream goes to a leader that can be reached", async (context) => {
  const nodes = [{ nodeId: "b", clientAddress: "" }];
  const report = { nodes, leaders: [{ shard: 0, nodeId: "b" }] };
  const leader = await new FakeBroker({ routing: { ...report, nodeId: "b" } }).start();
  nodes[0].clientAddress = new URL(leader.url).host;
  const given = await new FakeBroker({ routing: { ...report, nodeId: "a" } }).start();
  const client = connect(context, given.url);
  context.after(() => {
    leader.stop();
    given.stop();
  });
  const stop = new AbortController();
  const reading = client.read("topic/orders", { signal: stop.signal }).next();
  await until(() => leader.reading.at(0));
  stop.abort();
  await reading;
});

test("only the leader matters", WITH_BROKER, async (context) => {
  const [leader, other] = await cluster(context, true);
  const client = connect(context, other.url);
  await use(client);
  // A client that needs this broker to forward its calls would wait for ten seconds.
  other.signal("SIGSTOP");
  assert.ok((await use(client)) < 5_000);

  // The loss of this connection would be noticed after ten seconds, too.
  other.signal("SIGCONT");
  leader.signal("SIGSTOP");
  assert.ok((await use(client)) < 8_000);
});

test("leaders that cannot be reached cost one line in the log", WITH_BROKER, async (context) => {
  const [, other] = await cluster(context, false);
  const texts: string[] = [];
  const note = (text: string): void => {
    texts.push(text);
  };
  const logger = { info: note, warn: note, error: note };
  const client = connect(context, other.url, { logger });
  while (texts.length === 0) {
    // A stream that waits for such a leader is given up after ten seconds.
    assert.ok((await use(client)) < 9_000);
  }
  await use(client);
  assert.deepEqual(texts, [
    "millrace: a leader cannot be reached from here, so the server forwards its calls",
  ]);
});
