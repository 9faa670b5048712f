// The driver of the test kit's scenarios for amqplib: node driver.js PORT [TOKEN_FILE]
//
// Commands and answers are described in tests/kit/src/fronts/subprocess.rs. The driver connects
// again after a loss, and repeats the publishes that were not confirmed.

import { readFileSync } from "node:fs";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import amqp from "amqplib";

const PREFETCH = 10;
const [port, tokenFile] = process.argv.slice(2);
const password = tokenFile ? readFileSync(tokenFile, "utf8") : "guest";

class Refused extends Error {}

// A connection with its channel. Delivery tags begin anew with each, so receipts have its number.
let link = null;
let links = 0;

const nameOf = (queue) => queue.name + (queue.kind === "dead" ? "--dead" : "");

async function connect(vhost) {
  const address = { hostname: "127.0.0.1", port: Number(port), vhost };
  const connection = await amqp.connect({ ...address, username: "guest", password });
  connection.on("error", (error) => console.error(error.message));
  const channel = await connection.createConfirmChannel();
  const made = { connection, channel, number: ++links, inbox: null, isOpen: true, refusal: null };
  channel.on("error", (error) => (made.refusal = /message "(\w+) - /.exec(error.message)?.[1]));
  channel.on("close", () => (made.isOpen = false));
  await channel.prefetch(PREFETCH);
  return made;
}

// Repeats an action until a connection has lasted for it.
async function call(queue, action) {
  for (;;) {
    try {
      link = link?.isOpen ? link : null;
      link ??= await connect(queue.namespace);
      return await action();
    } catch (error) {
      console.error(error.message);
      if (error.message.startsWith("Handshake terminated by server: 403")) {
        throw new Refused("LOGIN_REFUSED");
      }
      await sleep(50);
      const refusal = link?.refusal;
      link?.connection.close().catch(() => null);
      link = null;
      if (refusal) throw new Refused(refusal);
    }
  }
}

function send(queue, message) {
  const headers = { "x-key": message.key, "x-dedup-id": String(message.number) };
  const options = { headers, mandatory: true };
  return new Promise((resolve, reject) =>
    link.channel.sendToQueue(nameOf(queue), Buffer.from(message.body), options, (error) => {
      if (!error) resolve({ outcome: "acknowledged" });
      else if (error.message === "message nacked") resolve({ outcome: "refused", refusal: "NACK" });
      else reject(error);
    }),
  );
}

async function publish(queue, messages) {
  const answers = [];
  const sendOne = async (message, index) => (answers[index] ??= await send(queue, message));
  try {
    return await call(queue, () => Promise.all(messages.map(sendOne)));
  } catch (error) {
    return messages.map((_, at) => answers[at] ?? { outcome: "refused", refusal: error.message });
  }
}

async function take(queue, most) {
  const own = link;
  if (!own.inbox) {
    own.inbox = [];
    await own.channel.consume(nameOf(queue), (delivery) => own.inbox.push(delivery));
  }
  for (let waited = 0; waited < 1000 && own.isOpen && !own.inbox.length; waited += 10) {
    await sleep(10);
  }
  return own.inbox.splice(0, most).map((delivery) => ({
    receipt: `${own.number} ${delivery.fields.deliveryTag}`,
    body: delivery.content.toString(),
    failures: delivery.properties.headers["x-delivery-count"] ?? 0,
  }));
}

// Acks have no reply, but the reply to a later method shows that they are stored.
async function settle(receipts, method) {
  const tags = receipts.map((receipt) => receipt.split(" ").map(Number));
  const isOwn = ([number]) => number === link?.number;
  let outcome = "unknown";
  try {
    if (tags.some(isOwn)) {
      for (const [, deliveryTag] of tags.filter(isOwn)) {
        link.channel[method]({ fields: { deliveryTag } });
      }
      await link.channel.prefetch(PREFETCH);
      outcome = "acknowledged";
    }
  } catch (error) {
    console.error(error.message);
  }
  return tags.map((tag) => (isOwn(tag) ? outcome : "refused"));
}

function answer({ command, queue, messages, receipts, max }) {
  const unlessRefused = (action) =>
    call(queue, action).then(
      (result) => ({ Ok: result }),
      (error) => ({ Err: error.message }),
    );
  switch (command) {
    case "publish":
      return publish(queue, messages);
    case "take":
      return unlessRefused(() => take(queue, max));
    case "accept":
      return settle(receipts, "ack");
    case "fail":
      return settle(receipts, "nack");
    case "backlog":
      return unlessRefused(async () => (await link.channel.checkQueue(nameOf(queue))).messageCount);
    default:
      throw new Error(`unknown command: ${command}`);
  }
}

for await (const line of createInterface({ input: process.stdin })) {
  console.log(JSON.stringify(await answer(JSON.parse(line))));
}
process.exit(0);
