// What a service does with the AWS SDK for JavaScript 3: node client.js http://HOST:PORT
import assert from "node:assert/strict";
import { NotFoundException, SNS } from "@aws-sdk/client-sns";
import {
  DeleteMessageCommand,
  GetQueueUrlCommand,
  QueueDoesNotExist,
  ReceiptHandleIsInvalid,
  ReceiveMessageCommand,
  SendMessageBatchCommand,
  SendMessageCommand,
  SQSClient,
} from "@aws-sdk/client-sqs";

const HOUR_MS = 3_600_000;
const options = {
  endpoint: process.argv[2],
  region: "eu-west-1",
  credentials: { accessKeyId: "AKSERVICE", secretAccessKey: "secret-of-service" },
};
const sqs = new SQSClient(options);
const { QueueUrl } = await sqs.send(new GetQueueUrlCommand({ QueueName: "orders" }));

const attributes = {
  price: { DataType: "Number", StringValue: "1.50" },
  image: { DataType: "Binary", BinaryValue: new Uint8Array([0, 255]) },
};
const order = { QueueUrl, MessageBody: "größe 🎉", MessageAttributes: attributes };
await sqs.send(new SendMessageCommand(order));

// One bad entry of a batch does not harm the other.
const entries = [
  { Id: "good", MessageBody: "second" },
  { Id: "bad", MessageBody: "\u0001" },
];
const batch = await sqs.send(new SendMessageBatchCommand({ QueueUrl, Entries: entries }));
assert.deepEqual(batch.Successful.map((entry) => entry.Id), ["good"]);
assert.deepEqual(batch.Failed.map((entry) => entry.Code), ["InvalidMessageContents"]);

const found = new Map();
while (found.size < 2) {
  const wanted = { MessageAttributeNames: ["All"], MaxNumberOfMessages: 10, WaitTimeSeconds: 10 };
  const { Messages } = await sqs.send(new ReceiveMessageCommand({ QueueUrl, ...wanted }));
  for (const message of Messages ?? []) {
    found.set(message.Body, message.MessageAttributes);
    const { ReceiptHandle } = message;
    await sqs.send(new DeleteMessageCommand({ QueueUrl, ReceiptHandle }));
  }
}
assert.equal(found.get("größe 🎉").price.StringValue, "1.50");
assert.deepEqual([...found.get("größe 🎉").image.BinaryValue], [0, 255]);
assert.ok(found.has("second"));

await assert.rejects(sqs.send(new GetQueueUrlCommand({ QueueName: "none" })), QueueDoesNotExist);
const invented = new DeleteMessageCommand({ QueueUrl, ReceiptHandle: "invented" });
await assert.rejects(sqs.send(invented), ReceiptHandleIsInvalid);

const sns = new SNS(options);
const { TopicArn } = await sns.createTopic({ Name: "news", Tags: [], Attributes: {} });
const Endpoint = "arn:aws:sqs:eu-west-1:default:orders";
const Attributes = { FilterPolicy: '{"price": [1.5]}' };
const { SubscriptionArn } = await sns.subscribe({ TopicArn, Protocol: "sqs", Endpoint, Attributes });
assert.equal((await sns.getSubscriptionAttributes({ SubscriptionArn })).Attributes.Endpoint, Endpoint);
await sns.publish({ TopicArn, Message: "filtered out" });
const news = [{ Id: "a", Message: "news", MessageAttributes: attributes }];
const { Successful } = await sns.publishBatch({ TopicArn, PublishBatchRequestEntries: news });
const { Messages } = await sqs.send(new ReceiveMessageCommand({ QueueUrl, WaitTimeSeconds: 10 }));
assert.equal(JSON.parse(Messages[0].Body).MessageId, Successful[0].MessageId);
await sns.deleteTopic({ TopicArn });
await assert.rejects(sns.publish({ TopicArn, Message: "late" }), NotFoundException);

// The SDK notices by the time in the refusal that its own clock is wrong.
const now = Date.now;
Date.now = () => now() - HOUR_MS;
const late = new SQSClient(options);
await late.send(new GetQueueUrlCommand({ QueueName: "orders" }));
console.log("all good");
