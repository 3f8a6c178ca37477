// Makes the calls of the Node.js SDK that the cases ask for; ../harness.py describes the requests.
import { randomUUID } from 'node:crypto';
import { EventEmitter, once } from 'node:events';
import { createInterface } from 'node:readline';
import { ConsumeResult, FilterExpression, Producer, PushConsumer, SimpleConsumer } from 'rocketmq-client-nodejs';
import definitions from 'rocketmq-client-nodejs/proto/apache/rocketmq/v2/definition_pb.js';

/** @import { MessageView } from 'rocketmq-client-nodejs' */
/**
 * @typedef {Record<'call' | 'client' | 'endpoint' | 'topic' | 'group' | 'secret' | 'body' | 'handle', string>
 *   & Partial<Record<'key' | 'namespace' | 'tags' | 'sql' | 'tag' | 'message_group', string>>
 *   & { seconds: number, success: boolean, keys?: string[], properties?: Record<string, string>, due?: number, priority?: number, transaction?: boolean, tls?: boolean }} Request
 */

const { FilterType, TransactionResolution } = definitions;
/** @type {Record<string, any>} */
const objects = {};
/** @type {Record<string, object[]>} */
const inboxes = {};
const arrivals = new EventEmitter();

/** @param {unknown} object */
function keep(object) {
  const handle = randomUUID();
  objects[handle] = object;
  return handle;
}

/** @type {(message: MessageView, handle: string) => object} */
const fields = (message, handle) => ({
  handle,
  id: message.messageId,
  topic: message.topic,
  body: message.body.toString(),
  tag: message.tag,
  keys: message.keys,
  properties: Object.fromEntries(message.properties),
  message_group: message.messageGroup,
  due: message.deliveryTimestamp?.getTime(),
  born: message.bornTimestamp?.getTime(),
  born_host: message.bornHost,
  attempt: message.deliveryAttempt,
});

/** @type {(client: string, message: MessageView) => Promise<boolean>} */
const ask = (client, message) => new Promise(answer => {
  inboxes[client].push(fields(message, keep(answer)));
  arrivals.emit(client);
});

/** @param {Request} r */
function create(r) {
  const sessionCredentials = r.key ? { accessKey: r.key, accessSecret: r.secret } : undefined;
  const common = { endpoints: r.endpoint, namespace: r.namespace ?? '', sessionCredentials, sslEnabled: r.tls };
  const filter = r.sql ? new FilterExpression(r.sql, FilterType.SQL) : r.tags ?? '*';
  const consumer = { ...common, consumerGroup: r.group, subscriptions: new Map([[r.topic, filter]]) };
  /** @param {MessageView} message */
  const check = async message => await ask(r.client, message) ? TransactionResolution.COMMIT : TransactionResolution.ROLLBACK;
  /** @param {MessageView} message */
  const consume = async message => await ask(r.client, message) ? ConsumeResult.SUCCESS : ConsumeResult.FAILURE;
  if (r.call === 'producer') return new Producer({ ...common, topic: r.topic, checker: { check } });
  return r.call === 'simple' ? new SimpleConsumer(consumer) : new PushConsumer({ ...consumer, messageListener: { consume } });
}

/** @param {Request} r */
async function run(r) {
  /** @type {Producer} */
  const producer = objects[r.client];
  /** @type {SimpleConsumer} */
  const consumer = objects[r.client];
  switch (r.call) {
    case 'producer':
    case 'simple':
    case 'push':
      inboxes[r.client] = [];
      objects[r.client] = create(r);
      return objects[r.client].startup();
    case 'send': {
      const transaction = r.transaction ? producer.beginTransaction() : undefined;
      const receipt = await producer.send({
        topic: r.topic,
        body: Buffer.from(r.body),
        tag: r.tag,
        keys: r.keys,
        properties: r.properties && new Map(Object.entries(r.properties)),
        messageGroup: r.message_group,
        priority: r.priority,
        deliveryTimestamp: r.due ? new Date(r.due) : undefined,
      }, transaction);
      return { id: receipt.messageId, handle: transaction ? keep(transaction) : receipt.recallHandle };
    }
    case 'commit': return objects[r.handle].commit();
    case 'rollback': return objects[r.handle].rollback();
    case 'recall': return (await producer.recallMessage(r.topic, r.handle)).messageId;
    case 'receive': return (await consumer.receive(32, r.seconds * 1000)).map(message => fields(message, keep(message)));
    case 'ack': return consumer.ack(objects[r.handle]);
    case 'change': return consumer.changeInvisibleDuration(objects[r.handle], r.seconds * 1000);
    case 'next':
      if (inboxes[r.client].length === 0) await once(arrivals, r.client, { signal: AbortSignal.timeout(1000) }).catch(() => {});
      return inboxes[r.client].splice(0, 1);
    case 'answer': return objects[r.handle](r.success);
    case 'close': return objects[r.client].shutdown();
    default: throw new Error(`no such call: ${r.call}`);
  }
}

/** @type {(error: unknown) => string} */
const causes = error => error instanceof Error && error.cause ? `${error}: ${causes(error.cause)}` : `${error}`;

for await (const line of createInterface({ input: process.stdin })) {
  const request = JSON.parse(line);
  run(request)
    .then(result => ({ result }), error => ({ error: causes(error) }))
    .then(response => console.log(JSON.stringify({ request: request.request, ...response })));
}
process.exit(0);
