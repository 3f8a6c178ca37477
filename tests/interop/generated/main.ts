// Sends two jobs with the generated client, and works them off. See ../sdk/generated_clients.py.

import { readFileSync } from "node:fs";
import { Configuration, DefaultApi } from "./index";

async function main(basePath: string, topic: string, body: string): Promise<void> {
  const mq = new DefaultApi(new Configuration({ basePath }));
  const group = "workers";

  await mq.send({ topic, body: new Blob([readFileSync(body, "utf8")]) });
  await mq.sendBatch({ topic, sendBatchRequest: { messages: [{ body: "batched" }] } });
  for (let done = 0; done < 2; done++) {
    const [job] = (await mq.receive({ topic, group, worker: "typescript" })).messages;
    console.log(`${job.body} ${job.born}`);
    await mq.ack({ topic, group, receipts: { receipts: [job.receipt] } });
  }
  console.log(`${(await mq.getStatus({ topic, group })).backlog}`);
}

void main(process.argv[2], process.argv[3], process.argv[4]);
