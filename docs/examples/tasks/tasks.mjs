// The ten tasks of docs/guides/client-tasks.md, which shows the parts between `task` and `end`.

import { createServer } from "node:http";

import { Client, MillraceError, Reject } from "millrace-client";

const probe = { host: process.env.PROBE_HOST ?? "127.0.0.1", port: process.env.PROBE_PORT ?? 8080 };

// task: Connect
const client = new Client(); // at the end: await client.close()
// end

// task: Publish a message
const receipt = await client.publish("queue/billing", "5 EUR", { key: "customer-7" });
console.log(`stored at ${receipt.offset}`);
// end

// task: Publish many
const orders = client.publisher("topic/orders");
for (const line of ["7 EUR", "9 XYZ"]) {
  await orders.send(line, { subject: "order.eu.created" });
}
await orders.flush();
// end

// task: Handle an error
try {
  await client.publish("queue/missing", "5 EUR");
} catch (error) {
  if (!(error instanceof MillraceError)) throw error;
  console.log(`refused: ${error.reason}`);
}
// end

// task: Take messages one by one
for await (const order of client.consume("queue/billing", { limit: 3 })) {
  if (order.payload.toString().endsWith("EUR")) {
    console.log(`took ${order.payload}`);
    order.accept();
  } else {
    order.reject("unknown currency");
  }
}
// end

// task: Read dead letters
for await (const letter of client.consume("queue/billing/dead", { limit: 1 })) {
  console.log(`dead: ${letter.death.note}`);
  letter.accept();
}
// end

// task: Read a topic
for await (const event of client.read("topic/orders", { from: "earliest", follow: false })) {
  console.log(`read ${event.offset} ${event.payload}`);
}
// end

// task: Request and reply
const done = new AbortController();
const lookUp = (question) => question.reply("1.08");
const answering = client.work("queue/rates", lookUp, { signal: done.signal });

const rate = await client.request("queue/rates", "EUR", { timeout: 30_000 });
console.log(`rate ${rate.payload}`);
// end
done.abort();
await answering;

// task: Report readiness
const server = createServer((_, response) => {
  response.writeHead(client.health().connected ? 200 : 503).end();
});
server.listen(probe).unref();
// end

// task: Work until SIGTERM
async function charge(order) {
  if (order.payload.length === 0) throw new Reject("empty");
  console.log(`charged ${order.payload}`);
}

const stop = new AbortController();
process.once("SIGTERM", () => stop.abort());
const options = { concurrency: 20, orderBy: "key", signal: stop.signal };
await client.work("queue/billing", charge, options);
// end

await client.close();
