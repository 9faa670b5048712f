/** Broker processes for tests, which can be killed and started again. */

import { type ChildProcess, spawn } from "node:child_process";
import { randomInt } from "node:crypto";
import { createSocket } from "node:dgram";
import { once } from "node:events";
import { closeSync, mkdtempSync, openSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { Client } from "../src/index";

// A lease of the queue `patient` outlasts every test, however late a client connects again.
const TOPOLOGY = `
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: billing}
spec: {delivery: {ackDeadline: 2s, maxDeliveries: 3, backoff: {initial: 10ms, max: 10ms}}}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: patient}
spec: {delivery: {ackDeadline: 10m}}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: invoices}
spec: {limits: {maxMessages: 1}}
---
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata: {name: orders}
spec: {partitions: 3}
`;

const BINARY = process.env.MILLRACE_BIN;

/** For tests that need a broker: `test(name, WITH_BROKER, …)`. */
export const WITH_BROKER = {
  skip: BINARY === undefined && "MILLRACE_BIN names no broker",
  timeout: 60_000,
};

/** Runs `millrace serve` on a free port, and keeps the port after a restart. */
export class Broker {
  readonly place = mkdtempSync(join(tmpdir(), "millrace-"));
  readonly options: string[] = [];
  topology = TOPOLOGY;
  #listen = "";
  #metrics = "";
  #process: ChildProcess | undefined;

  /** Starts a broker and a client, which end with the test. */
  static async connect(context: TestContext): Promise<{ broker: Broker; client: Client }> {
    const broker = new Broker();
    const clients: Client[] = [];
    context.after(async () => {
      await Promise.all(clients.map((client) => client.close()));
      await broker.kill();
      rmSync(broker.place, { recursive: true });
    });
    await broker.start();
    const client = new Client(broker.url);
    clients.push(client);
    return { broker, client };
  }

  get url(): string {
    return `http://${this.#listen}`;
  }

  async start(): Promise<void> {
    this.#listen ||= `127.0.0.1:${await freePort()}`;
    const ready = join(this.place, "ready.json");
    rmSync(ready, { force: true });
    const log = openSync(join(this.place, "log"), "a");
    const flags = [
      `--data-dir=${join(this.place, "data")}`,
      `--topology=${join(this.place, "topology.yaml")}`,
      `--listen=${this.#listen}`,
      "--control-listen=127.0.0.1:0",
      "--metrics-listen=127.0.0.1:0",
      "--journal-file-size=8Mi",
      `--ready-file=${ready}`,
      ...this.options,
    ];
    writeFileSync(join(this.place, "topology.yaml"), this.topology);
    this.#process = spawn(BINARY ?? "", ["serve", ...flags], { stdio: ["ignore", log, log] });
    closeSync(log);
    const end = performance.now() + 30_000;
    for (;;) {
      try {
        const told = JSON.parse(readFileSync(ready, "utf8")) as Record<string, string>;
        this.#metrics = told.metrics;
        return;
      } catch (error) {
        if (this.#process.exitCode !== null || performance.now() > end) {
          const told = readFileSync(join(this.place, "log"), "utf8");
          throw new Error(`the broker did not get ready\n${told}`, { cause: error });
        }
      }
      await sleep(10);
    }
  }

  async metrics(): Promise<string> {
    const answer = await fetch(`http://${this.#metrics}/metrics`);
    return answer.text();
  }

  signal(name: "SIGSTOP" | "SIGCONT"): void {
    this.#process?.kill(name);
  }

  async kill(): Promise<void> {
    if (this.#process?.exitCode === null && this.#process.signalCode === null) {
      this.#process.kill("SIGKILL");
      await once(this.#process, "exit");
    }
  }
}

/**
 * Starts three brokers, which end with the test. They tell clients their own addresses, or one at
 * which nobody answers. Returns them, beginning with the one that leads the queue `billing`.
 */
export async function cluster(context: TestContext, isReachable: boolean): Promise<Broker[]> {
  const brokers = [new Broker(), new Broker(), new Broker()];
  context.after(async () => {
    await Promise.all(brokers.map((broker) => broker.kill()));
    for (const { place } of brokers) {
      rmSync(place, { recursive: true });
    }
  });
  const ports = await Promise.all(brokers.map(freePort));
  const peers = ports.map((port) => `127.0.0.1:${port}`);
  const nowhere = `--advertise=127.0.0.1:${await freePort()}`;
  for (const [place, { options }] of brokers.entries()) {
    options.push(`--peer-listen=${peers[place]}`, `--peer-advertise=${peers[place]}`);
    options.push(`--peers=${peers.join()}`, ...(isReachable ? [] : [nowhere]));
    // With few shards, the leaders are in their places soon.
    options.push("--shards=4");
  }
  await Promise.all(brokers.map((broker) => broker.start()));
  const metrics = await until(async () => {
    const texts = await Promise.all(brokers.map((broker) => broker.metrics()));
    return texts.some(leadsBilling) ? texts : undefined;
  });
  const leader = metrics.findIndex(leadsBilling);
  return [...brokers.slice(leader), ...brokers.slice(0, leader)];
}

/** A queue is reported by its leader only. */
function leadsBilling(metrics: string): boolean {
  return /^millrace_queue_ready_messages\{.*"billing"/m.test(metrics);
}

export async function until<T>(look: () => Promise<T | undefined> | T | undefined): Promise<T> {
  const end = performance.now() + 30_000;
  for (;;) {
    const found = await look();
    if (found !== undefined) {
      return found;
    }
    if (performance.now() > end) {
      throw new Error(`not within 30 s: ${String(look)}`);
    }
    await sleep(20);
  }
}

/**
 * Reserves a port until the tests end, so that it stays free while a broker (re)starts. The port is
 * below those that the system assigns, and all tests of Millrace reserve a TCP port by binding the
 * UDP port with the same number.
 */
async function freePort(): Promise<number> {
  for (let attempt = 0; attempt < 1000; attempt++) {
    const port = randomInt(10_000, 30_000);
    const reservation = createSocket("udp4");
    try {
      await once(reservation.bind(port, "127.0.0.1"), "listening");
      const probe = createServer().listen(port, "127.0.0.1");
      await once(probe, "listening");
      await once(probe.close(), "close");
      reservation.unref();
      return port;
    } catch {
      reservation.close();
    }
  }
  throw new Error("no port is free");
}
