// A publisher or a consumer: node client.js SYSTEM ROLE ADDRESS NAME. See run.py.
import assert from "node:assert/strict";
import { createInterface } from "node:readline";

const ROUND = 1000;
const PAYLOAD = Buffer.alloc(1024, "x");
const [system, role, address, name] = process.argv.slice(2);
let count = 0;

/**
 * Counts a message, and reports each full round.
 * @param {Buffer} payload
 */
function took(payload) {
  assert(payload.length === PAYLOAD.length);
  if (++count % ROUND === 0) {
    console.log();
  }
}

/**
 * Publishes a round for each line of the input.
 * @param {() => Promise<unknown>} publish
 */
async function rounds(publish) {
  const lines = createInterface({ input: process.stdin })[Symbol.asyncIterator]();
  while (!(await lines.next()).done) {
    await publish();
  }
}

async function millrace() {
  const { Client } = await import("millrace-client");
  const client = new Client(`http://${address}`);
  if (role === "consume") {
    for await (const delivery of client.consume(`queue/${name}`)) {
      took(delivery.payload);
      delivery.accept();
    }
    return;
  }
  const publisher = client.publisher(`queue/${name}`);
  await rounds(async () => {
    for (let sent = 0; sent < ROUND; sent++) {
      await publisher.send(PAYLOAD);
    }
    await publisher.flush();
  });
}

async function rabbitmq() {
  const { connect } = await import("amqplib");
  const channel = await (await connect(`amqp://${address}`)).createConfirmChannel();
  if (role === "consume") {
    await channel.prefetch(ROUND);
    await channel.consume(name, (delivery) => {
      took(delivery.content);
      channel.ack(delivery);
    });
    return;
  }
  await rounds(() => {
    for (let sent = 0; sent < ROUND; sent++) {
      channel.sendToQueue(name, PAYLOAD, { persistent: true });
    }
    return channel.waitForConfirms();
  });
}

async function kafka() {
  const { Kafka, logLevel } = (await import("kafkajs")).default;
  // Its log would go to stdout.
  const client = new Kafka({ brokers: [address], logLevel: logLevel.NOTHING });
  if (role === "consume") {
    const consumer = client.consumer({ groupId: name });
    await consumer.subscribe({ topic: name, fromBeginning: true });
    await consumer.run({ eachMessage: async ({ message }) => took(message.value) });
    return;
  }
  const producer = client.producer();
  await producer.connect();
  // KafkaJS makes no batches by itself.
  const messages = Array.from({ length: ROUND }, () => ({ value: PAYLOAD }));
  await rounds(() => producer.send({ topic: name, messages }));
}

await { millrace, rabbitmq, kafka }[system]();
