// Uses a queue through Amazon's SDK, which checks the digests of bodies: node sqs.mjs ENDPOINT
import assert from "node:assert/strict";
import { QueueDoesNotExist, SQS } from "@aws-sdk/client-sqs";

const sqs = new SQS({ endpoint: process.argv[2] });
const { QueueUrl } = await sqs.createQueue({ QueueName: "from-node" });
const MessageAttributes = { picture: { DataType: "Binary", BinaryValue: new Uint8Array([0, 255]) } };
await sqs.sendMessage({ QueueUrl, MessageBody: "Köln 😀", MessageAttributes });
const sent = await sqs.sendMessageBatch({ QueueUrl, Entries: [{ Id: "a", MessageBody: "<a>", MessageAttributes }] });
assert.deepEqual(sent.Failed, []);

/** @type {(string | undefined)[]} */
const bodies = [];
while (bodies.length < 2) {
  const { Messages } = await sqs.receiveMessage({ QueueUrl, WaitTimeSeconds: 20, MessageAttributeNames: ["All"] });
  assert.ok(Messages);
  const [{ Body, ReceiptHandle, MessageAttributes: received }] = Messages;
  assert.deepEqual([...(received?.picture.BinaryValue ?? [])], [0, 255]);
  await sqs.changeMessageVisibility({ QueueUrl, ReceiptHandle, VisibilityTimeout: 60 });
  await sqs.deleteMessage({ QueueUrl, ReceiptHandle });
  bodies.push(Body);
}
assert.deepEqual(bodies.sort(), ["<a>", "Köln 😀"]);
await sqs.deleteQueue({ QueueUrl });
await assert.rejects(sqs.getQueueUrl({ QueueName: "from-node" }), QueueDoesNotExist);
