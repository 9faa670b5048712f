import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { readFileSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { test } from "node:test";

import { Broker, WITH_BROKER } from "./broker";

const HERE = join(__dirname, "../..");
const TOPOLOGY = `
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata: {name: orders}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: billing}
spec:
  bindings: [{topic: {name: orders}}]
  delivery: {maxDeliveries: 5, backoff: {initial: 10ms, max: 10ms}}
`;
const ACCESS = `
certificates: [{authorityFile: ca.crt}]
rights:
- {users: ['tls:shop'], verbs: [publish, consume, manage], queues: [default/billing]}
- {users: ['tls:shop'], verbs: [publish, consume], topics: [default/orders]}
- {users: ['tls:shop'], verbs: [consume], consumerGroups: [default/audit]}
`;
const REQUEST = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";
const AUTHORITY = "-subj /CN=ca -keyout ca.key -out ca.crt";
const SIGNED = `-subj /CN=shop -keyout tls.key -out tls.crt -CA ca.crt -CAkey ca.key \
-addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1`;

test("the service in the README works with mutual TLS", WITH_BROKER, async (context) => {
  const broker = new Broker();
  context.after(async () => {
    await broker.kill();
    rmSync(broker.place, { recursive: true });
  });
  const file = (name: string): string => join(broker.place, name);
  for (const flags of [AUTHORITY, SIGNED]) {
    execFileSync("openssl", `${REQUEST} ${flags}`.split(" "), { cwd: broker.place, stdio: "pipe" });
  }
  writeFileSync(file("access.yaml"), ACCESS);
  broker.topology = TOPOLOGY;
  broker.options.push(`--auth=${file("access.yaml")}`);
  broker.options.push(`--tls-certificate=${file("tls.crt")}`, `--tls-key=${file("tls.key")}`);
  await broker.start();

  const [program] = readFileSync(join(HERE, "README.md"), "utf8").split("```js\n")[2].split("```");
  const server = broker.url.replace("http:", "https:");
  // In the directory of the package, a program can import it by its name.
  const shop = spawn("node", ["--input-type=module", "--eval", program], {
    cwd: HERE,
    env: { ...process.env, MILLRACE_SERVER: server, TLS_DIR: broker.place },
    stdio: ["ignore", "pipe", "inherit"],
  });
  context.after(() => shop.kill("SIGKILL"));
  const exit = once(shop, "exit");
  const missing = new Set([
    "cancelled true",
    "charged 5 EUR",
    "giving up on -1 EUR",
    "audited 5 EUR",
    "audited -1 EUR",
  ]);
  for await (const line of createInterface(shop.stdout)) {
    if (missing.delete(line) && missing.size === 0) {
      shop.kill("SIGTERM");
    }
  }
  assert.deepEqual([...missing], []);
  assert.deepEqual(await exit, [0, null]);
});

test("the worker in the README commits", WITH_BROKER, async (context) => {
  const { broker, client } = await Broker.connect(context);
  const [program] = readFileSync(join(HERE, "README.md"), "utf8").split("```js\n")[3].split("```");
  const worker = spawn("node", ["--input-type=module", "--eval", program], {
    cwd: HERE,
    env: { ...process.env, MILLRACE_SERVER: broker.url },
    stdio: ["ignore", "inherit", "inherit"],
  });
  context.after(() => worker.kill("SIGKILL"));
  await client.publish("queue/billing", "5 EUR");
  for await (const invoice of client.consume("queue/invoices", { limit: 1 })) {
    assert.equal(invoice.payload.toString(), "invoice for 5 EUR");
  }
  worker.kill("SIGTERM");
  assert.deepEqual(await once(worker, "exit"), [0, null]);
  for await (const order of client.consume("queue/billing", { wait: 300 })) {
    assert.fail(`offset ${order.offset} is left`);
  }
});
