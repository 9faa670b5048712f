/**
 * The driver of this client for the conformance suite. It executes commands from stdin and reports
 * events on stdout, as ../../conformance/README.md describes.
 */

import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";

import { Client, type Delivery, Event, MillraceError, Reject } from "../src";

const SLOW_MS = 8_000;
const LINGER_MS = 1_000;
/** The remainders with which a handler leaves its work undone, the first time. */
const UNDONE = [9, 10, 11];

interface Command {
  do: string;
  address: string;
  numbers: number[];
  bytes: number;
  concurrency: number;
  orderBy?: "key";
  group: string;
  to: string;
  attemptsMax: number;
}

const {
  MILLRACE_TLS_AUTHORITIES: tlsAuthoritiesFile,
  MILLRACE_CLIENT_CERTIFICATE: certificateFile,
  MILLRACE_CLIENT_KEY: keyFile,
} = process.env;
const client = new Client(undefined, {
  ...(tlsAuthoritiesFile && { tlsAuthoritiesFile }),
  ...(certificateFile && keyFile && { tlsIdentity: { certificateFile, keyFile } }),
});
const stop = new AbortController();
const released = new Set<number>();
const failed = new Set<number>();

function say(event: string, fields: object = {}): void {
  process.stdout.write(`${JSON.stringify({ event, ...fields })}\n`);
}

/** Returns a payload of this size: the number and a space, repeated. */
function payload(number: number, bytes: number): Buffer {
  return Buffer.alloc(bytes, `${String(number)} `);
}

/** Returns the message number in a payload; null if the payload is damaged. */
function numberOf(found: Uint8Array): number | null {
  const number = parseInt(Buffer.from(found).toString("latin1"), 10);
  return payload(number, found.length).equals(found) ? number : null;
}

function key(number: number): string {
  return `key-${String(Math.floor(number / 16) % 8)}`;
}

async function publish(address: string, number: number, bytes: number): Promise<void> {
  try {
    const receipt = await client.publish(address, payload(number, bytes), { key: key(number) });
    const offset = receipt.offset === undefined ? null : Number(receipt.offset);
    say("stored", { number, offset });
  } catch (error) {
    if (!(error instanceof MillraceError)) {
      throw error;
    }
    say("refused", { number, reason: error.reason, applied: error.applied });
  }
}

async function request(address: string, number: number, bytes: number): Promise<void> {
  const question = payload(number, bytes);
  try {
    const answer = await client.request(address, question, { key: key(number), timeout: 30_000 });
    if (answer.payload.equals(question)) {
      say("answered", { number });
    } else {
      say("failed", { address, reason: "another answer came" });
    }
  } catch (error) {
    if (!(error instanceof MillraceError)) {
      throw error;
    }
    say("refused", { number, reason: error.reason, applied: error.applied });
  }
}

/** Ends a handler without an `Error`, although its work is not done. */
async function leaveUndone(action: number, taken: Delivery | Event): Promise<void> {
  if (action === 11) {
    // eslint-disable-next-line @typescript-eslint/only-throw-error -- JavaScript allows it
    throw undefined;
  }
  const commit = client.commit();
  if (taken instanceof Event) {
    commit.advance(taken);
  } else {
    commit.accept(taken);
  }
  if (action === 10) {
    await commit.publish("queue/default/missing", "").send().catch(console.error);
  }
}

/** Performs the action that the number of the message selects. */
async function handle(address: string, delivery: Delivery, signal: AbortSignal): Promise<void> {
  const [number, offset] = [numberOf(delivery.payload), Number(delivery.offset)];
  const { attempts, death } = delivery;
  const place = death && { death: { queue: death.queue, offset: Number(death.offset) } };
  say("handed", { address, number, offset, attempts, ...place });
  const settled = (ending: string): void => {
    say("settled", { address, offset, ending });
  };
  const action = number === null || death !== undefined ? 8 : number % 16;
  if (action === 0) {
    settled("reject");
    throw new Reject("as its number says");
  }
  if (action === 1 || (action === 2 && attempts === 0)) {
    settled("retry");
    throw new Error("as its number says");
  }
  if (action === 3 && number !== null && !released.has(number)) {
    released.add(number);
    settled("release");
    delivery.release();
    return;
  }
  if (UNDONE.includes(action) && attempts === 0) {
    settled("retry");
    await leaveUndone(action, delivery);
    return;
  }
  if (action === 5) {
    for (const end = Date.now() + SLOW_MS; Date.now() < end;);
  }
  if (action === 6) {
    process.kill(process.pid, "SIGKILL");
  }
  if (action === 4 || action === 7) {
    // An abort ends the work early.
    await sleep(action === 4 ? SLOW_MS : LINGER_MS, undefined, { signal }).catch(() => undefined);
  }
  if (signal.aborted) {
    say("lost", { address, offset });
    return;
  }
  if (delivery.replyTo !== "") {
    await delivery.reply(delivery.payload);
  }
  settled("accept");
}

/** Settles a message that was taken without a handler, and reports if its lease had ended. */
async function settle(address: string, delivery: Delivery): Promise<void> {
  let settled: PromiseLike<void> | undefined;
  try {
    await handle(address, delivery, delivery.signal);
    settled = delivery.isSettled ? undefined : delivery.accept();
  } catch (error) {
    const reason = String(error);
    settled = error instanceof Reject ? delivery.reject(reason) : delivery.retry(undefined, reason);
  }
  try {
    await settled;
  } catch (error) {
    if (error instanceof MillraceError && error.applied === "no") {
      say("lost", { address, offset: Number(delivery.offset) });
    }
  }
}

async function consume(address: string): Promise<void> {
  for await (const delivery of client.consume(address, { signal: stop.signal })) {
    await settle(address, delivery);
  }
}

function sayRead(address: string, event: Event): void {
  const [number, offset] = [numberOf(event.payload), Number(event.offset)];
  say("read", { address, number, partition: event.partition, offset });
}

async function readGroup(
  address: string,
  { group, concurrency, attemptsMax }: Pick<Command, "group" | "concurrency" | "attemptsMax">,
): Promise<void> {
  const handler = async (event: Event): Promise<void> => {
    const number = numberOf(event.payload) ?? 8;
    if (number % 16 === 2 && !failed.has(number)) {
      failed.add(number);
      throw new Error("as its number says");
    }
    if (UNDONE.includes(number % 16) && !failed.has(number)) {
      failed.add(number);
      await leaveUndone(number % 16, event);
      return;
    }
    if (number % 16 === 7) {
      await sleep(LINGER_MS);
    }
    sayRead(address, event);
  };
  try {
    await client.readGroup(address, group, handler, {
      concurrency,
      attemptsMax,
      signal: stop.signal,
    });
  } catch (error) {
    if (!(error instanceof MillraceError && error.reason === "HANDLER_FAILED")) {
      throw error;
    }
    say("gaveUp");
  }
}

/** Moves each message of a queue or topic with a commit. */
async function relay(address: string, to: string, concurrency: number): Promise<void> {
  const handler = async (taken: Delivery | Event): Promise<void> => {
    const commit = client.commit().publish(to, taken.payload, { key: taken.key });
    await (taken instanceof Event ? commit.advance(taken) : commit.accept(taken)).send();
    const number = numberOf(taken.payload) ?? 8;
    if (number % 16 === 7) {
      await sleep(2 * LINGER_MS);
      await commit.send();
    }
    if (taken instanceof Event || !taken.signal.aborted) {
      say("committed", { number });
    }
    if (taken instanceof Event && number % 16 === 2) {
      throw new Error("as its number says");
    }
  };
  const options = { concurrency, signal: stop.signal };
  await (address.startsWith("topic/")
    ? client.readGroup(address, "relays", handler, options)
    : client.work(address, handler, options));
}

async function run({ address, numbers, bytes, ...command }: Command): Promise<void> {
  switch (command.do) {
    case "publish":
      await Promise.all(numbers.map((number) => publish(address, number, bytes)));
      return;
    case "request":
      await Promise.all(numbers.map((number) => request(address, number, bytes)));
      return;
    case "send": {
      const publisher = client.publisher(address);
      for (const number of numbers) {
        await publisher.send(payload(number, bytes), { key: key(number) });
        say("sent", { number });
      }
      await publisher.flush();
      say("flushed", { address });
      return;
    }
    case "work": {
      const { concurrency, orderBy } = command;
      await client.work(address, (delivery, { signal }) => handle(address, delivery, signal), {
        concurrency,
        ...(orderBy && { orderBy }),
        signal: stop.signal,
      });
      return;
    }
    case "consume":
      await consume(address);
      return;
    case "read":
      for await (const event of client.read(address, { from: 0, signal: stop.signal })) {
        sayRead(address, event);
      }
      return;
    case "relay":
      await relay(address, command.to, command.concurrency);
      return;
    case "readGroup":
      await readGroup(address, command);
      return;
    default:
      throw new Error(`nobody knows how to ${command.do}`);
  }
}

async function main(): Promise<void> {
  process.once("SIGTERM", () => {
    stop.abort();
  });
  const tasks: Promise<void>[] = [];
  const lines = createInterface({ input: process.stdin });
  lines.on("line", (line) => {
    const command = JSON.parse(line) as Command;
    const { address } = command;
    const report = (error: unknown): void => {
      say("failed", { address, reason: String(error) });
    };
    tasks.push(run(command).catch(report));
  });
  lines.on("close", () => {
    stop.abort();
  });
  await new Promise((resolve) => {
    stop.signal.addEventListener("abort", resolve);
  });
  lines.close();
  process.stdin.destroy();
  await Promise.all(tasks);
  await client.close();
  say("stopped");
}

void main();
