// Cases for rhea, on the empty queue `work`: cases.js BROKER PORT,...
import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { on, once } from "node:events";
import process from "node:process";

import rhea from "rhea";

const ports = process.argv[3].split(",").map(Number);
const connect = (options) =>
  rhea.create_container().connect({ host: "127.0.0.1", reconnect: false, ...options });
// Without a user, rhea skips SASL.
const producer = connect({ port: ports[0] });
const consumer = connect({
  port: ports.at(-1),
  username: "guest",
  password: "guest",
  max_frame_size: 4096,
});

async function send(sender, message) {
  if (!sender.sendable()) await once(sender, "sendable");
  sender.send({ durable: true, ...message });
  await once(sender, "accepted");
}

/** Opens a link whose `take` asks for one message. */
async function receiver(source) {
  const link = consumer.open_receiver({ source, credit_window: 0, autoaccept: false });
  const messages = on(link, "message");
  await once(link, "receiver_open");
  link.take = async (settle = (delivery) => delivery.accept()) => {
    link.add_credit(1);
    const [{ message, delivery }] = (await messages.next()).value;
    settle(delivery);
    return message;
  };
  return link;
}

const sender = producer.open_sender("work");
const work = await receiver("work");

for (const body of ["größer", 7, { a: [1, "b", null] }, Buffer.alloc(600_000, "xyz")]) {
  const properties = { text: "a", number: -1.5, time: new Date(1234) };
  await send(sender, { body, message_id: 9, application_properties: properties });
  const got = await work.take();
  assert.deepEqual([got.body, got.message_id, got.application_properties], [body, 9, properties]);
}

await send(sender, { body: "again" });
await work.take((delivery) => delivery.release());
const released = await work.take((delivery) => delivery.modified({ delivery_failed: true }));
assert.equal(released.delivery_count ?? 0, 0);
assert.equal((await work.take((delivery) => delivery.reject())).delivery_count, 1);

for (const colour of ["red", "blue"]) {
  await send(sender, { body: colour, application_properties: { colour } });
}
const blue = await receiver({ address: "work", filter: rhea.filter.selector("colour = 'blue'") });
assert.equal((await blue.take()).body, "blue");
assert.equal((await work.take()).body, "red");

const replies = await receiver({ dynamic: true });
await send(sender, { body: "request", reply_to: replies.source.address });
await send(producer.open_sender({ target: {} }), {
  to: (await work.take()).reply_to,
  body: "reply",
});
assert.equal((await replies.take()).body, "reply");

work.on("message", () => assert.fail("the queue is not empty"));
work.add_credit(5);
work.drain_credit();
await once(work, "receiver_drained");

for (const connection of [producer, consumer]) {
  connection.close();
  await once(connection, "connection_close");
}
