//! Drives the proxy as a client of Amazon's SQS. The group has the name of the topic, not that of the task's group.

use minimq_common::clock::Clock;
use minimq_protocol::wire::aws_signature::SignedPost;
use serde_json::{Value, json};

use super::posting::{Connection, PostingApi};
use super::task::Task;
use crate::access::Access;
use crate::options::Feature;

const MAX_RECEIVED: usize = 10;

pub(crate) struct Sqs(pub(crate) Access);

impl Sqs {
    fn call(
        &self,
        connection: &mut Connection,
        action: &str,
        request: &Value,
    ) -> anyhow::Result<Vec<u8>> {
        // The SDKs also sign for a cluster without users.
        let account = self
            .0
            .login
            .as_ref()
            .map_or(("any", "any"), |login| (&login.user, &login.password));
        let body = serde_json::to_vec(request)?;
        let signed = SignedPost::new(
            account,
            &connection.host,
            action,
            &body,
            Clock::system().now_ms(),
        );
        connection.post("/", &signed.header_lines, &body)
    }
}

impl PostingApi for Sqs {
    fn access(&self) -> &Access {
        &self.0
    }

    fn send_one(
        &self,
        connection: &mut Connection,
        task: &Task,
        _sender: usize,
        number: u64,
    ) -> anyhow::Result<()> {
        let request = json!({ "QueueUrl": task.topic, "MessageBody": str::from_utf8(&task.bodies.get(number))? });
        self.call(connection, "SendMessage", &request).map(drop)
    }

    fn work_once(&self, connection: &mut Connection, task: &Task) -> anyhow::Result<()> {
        let max = if task.feature == Feature::ReceiveOne {
            1
        } else {
            MAX_RECEIVED
        };
        let receive =
            json!({ "QueueUrl": task.topic, "MaxNumberOfMessages": max, "WaitTimeSeconds": 1 });
        let answer: Value =
            serde_json::from_slice(&self.call(connection, "ReceiveMessage", &receive)?)?;
        let Some(messages) = answer["Messages"].as_array() else {
            return Ok(());
        };
        if let [only] = &messages[..] {
            let request = json!({ "QueueUrl": task.topic, "ReceiptHandle": only["ReceiptHandle"] });
            self.call(connection, "DeleteMessage", &request)?;
        } else {
            let entry = |(id, message): (usize, &Value)| json!({ "Id": id.to_string(), "ReceiptHandle": message["ReceiptHandle"] });
            let entries = Vec::from_iter(messages.iter().enumerate().map(entry));
            let answer = self.call(
                connection,
                "DeleteMessageBatch",
                &json!({ "QueueUrl": task.topic, "Entries": entries }),
            )?;
            let failed = &serde_json::from_slice::<Value>(&answer)?["Failed"];
            anyhow::ensure!(*failed == json!([]), "some deletions have failed: {failed}");
        }
        for message in messages {
            task.record(message["Body"].as_str().unwrap_or_default().as_bytes());
        }
        Ok(())
    }
}
