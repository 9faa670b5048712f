// What a service does with KafkaJS: node client.js BROKERS TOPIC
import assert from "node:assert/strict";
import kafkajs from "kafkajs";

const { CompressionTypes, Kafka, Partitioners, logLevel } = kafkajs;
const [brokers, topic] = process.argv.slice(2);
const kafka = new Kafka({ brokers: brokers.split(","), logLevel: logLevel.NOTHING });
const values = Array.from({ length: 20 }, (_, number) => `value ${number}`);

/** Reads as a member of the group until it has `count` records, and commits them. */
async function consume(count) {
  const consumer = kafka.consumer({ groupId: topic, maxWaitTimeInMs: 100 });
  await consumer.subscribe({ topic, fromBeginning: true });
  const found = [];
  const { promise, resolve } = deferred();
  const eachMessage = async ({ message }) => {
    assert.equal(message.headers.kind.toString(), "new");
    if (found.length < count && found.push(message.value.toString()) === count) {
      await consumer.commitOffsets([{ topic, partition: 0, offset: `${+message.offset + 1}` }]);
      resolve();
    }
  };
  await consumer.run({ autoCommit: false, eachMessage });
  await promise;
  await consumer.disconnect();
  return found;
}

function deferred() {
  let resolve;
  const promise = new Promise((given) => (resolve = given));
  return { promise, resolve };
}

const admin = kafka.admin();
await admin.createTopics({ topics: [{ topic, numPartitions: 1 }] });
const producer = kafka.producer({
  idempotent: true,
  createPartitioner: Partitioners.DefaultPartitioner,
});
await producer.connect();
const messages = values.map((value) => ({ key: "key", value, headers: { kind: "new" } }));
await producer.send({ topic, messages, compression: CompressionTypes.GZIP });
await producer.disconnect();

// The second member begins inside the batch.
assert.deepEqual(await consume(7), values.slice(0, 7));
assert.deepEqual(await consume(13), values.slice(7));
assert.equal((await admin.fetchTopicOffsets(topic))[0].high, "20");

// The consumer passes aborted records, also at the end of the partition.
const writer = kafka.producer({
  transactionalId: topic,
  createPartitioner: Partitioners.DefaultPartitioner,
});
await writer.connect();
for (const [number, end] of ["abort", "commit", "abort", "commit", "abort"].entries()) {
  const transaction = await writer.transaction();
  await transaction.send({ topic, messages: [messages[number]] });
  const topics = [{ topic, partitions: [{ partition: 0, offset: `${number}` }] }];
  await transaction.sendOffsets({ consumerGroupId: `${topic}-input`, topics });
  await transaction[end]();
}
await writer.disconnect();
assert.deepEqual(await consume(2), [values[1], values[3]]);
const [input] = await admin.fetchOffsets({ groupId: `${topic}-input`, topics: [topic] });
assert.equal(input.partitions[0].offset, "3");
await admin.disconnect();
console.log("all good");
