/** Tests a client outside the cluster's network, where the leader's address drops packets. */

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { connect } from "node:net";
import { join } from "node:path";
import { type TestContext, test } from "node:test";
import { promisify } from "node:util";
import { Worker } from "node:worker_threads";

import { Client } from "../src/index";
import { FakeBroker } from "./fake";

const NEVER_ACCEPT = `
  const server = require("node:net").createServer();
  server.listen({ host: "127.0.0.1", port: 0, backlog: 1 }, () => {
    require("node:worker_threads").parentPort.postMessage(server.address().port);
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0);
  });`;

/** Starts a broker whose leader has a full listen queue, so that the kernel drops packets. */
async function follower(context: TestContext): Promise<FakeBroker> {
  const leader = new Worker(NEVER_ACCEPT, { eval: true });
  const [port] = (await once(leader, "message")) as [number];
  const queued = [1, 2, 3].map(() => connect(port, "127.0.0.1"));
  const broker = await new FakeBroker({
    routing: {
      nodeId: "a",
      nodes: [{ nodeId: "b", clientAddress: `127.0.0.1:${port}` }],
      leaders: [{ shard: 0, nodeId: "b" }],
    },
    publish: ({ sequence }, call) => {
      call.send({ decision: { sequence, results: [{ acknowledged: {} }] } });
    },
  }).start();
  context.after(async () => {
    broker.stop();
    for (const socket of queued) {
      socket.destroy();
    }
    await leader.terminate();
  });
  return broker;
}

test("the watch of the cluster outlasts the wait for a leader", async (context) => {
  const broker = await follower(context);
  const client = new Client(broker.url);
  context.after(() => client.close());
  await client.publish("queue/billing", "");
  await client.publish("queue/shipping", "");
  assert.equal(broker.watching.length, 1);
});

test("a program ends although its leader cannot be reached", async (context) => {
  const { url } = await follower(context);
  const program = `
    const { Client } = require(${JSON.stringify(join(__dirname, "../src"))});
    const client = new Client("${url}");
    client.publish("queue/billing", "").then(() => client.close());`;
  await promisify(execFile)(process.execPath, ["-e", program], { timeout: 30_000 });
});
