//! Drives the proxy's routes below `/v1/`.

use anyhow::Context;
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};

use super::posting::{Connection, PostingApi};
use super::task::{TIMER_DELAY, Task};
use crate::access::Access;
use crate::options::Feature;

const MAX_RECEIVED: usize = 256;

pub(crate) struct Http(pub(crate) Access);

impl Http {
    fn post(
        &self,
        connection: &mut Connection,
        path: &str,
        body: &[u8],
    ) -> anyhow::Result<Vec<u8>> {
        let authorization = self.0.login.as_ref().map(|login| {
            let secret = BASE64_STANDARD.encode(format!("{}:{}", login.user, login.password));
            format!("Authorization: Basic {secret}\r\n")
        });
        connection.post(path, &authorization.unwrap_or_default(), body)
    }
}

impl PostingApi for Http {
    fn access(&self) -> &Access {
        &self.0
    }

    fn send_one(
        &self,
        connection: &mut Connection,
        task: &Task,
        sender: usize,
        number: u64,
    ) -> anyhow::Result<()> {
        let query = match task.feature {
            Feature::OrderedSend => format!("?messageGroup=customer-{sender}"),
            Feature::Timer => format!("?after={}ms", TIMER_DELAY.as_millis()),
            _ => String::new(),
        };
        let path = format!("/v1/topics/{}/messages{query}", task.topic);
        self.post(connection, &path, &task.bodies.get(number))
            .map(drop)
    }

    fn work_once(&self, connection: &mut Connection, task: &Task) -> anyhow::Result<()> {
        let group = format!("/v1/topics/{}/groups/{}", task.topic, task.group);
        let is_ordered = task.feature == Feature::OrderedConsume;
        let max = if task.feature == Feature::ReceiveOne {
            1
        } else {
            MAX_RECEIVED
        };
        let receive = format!("{group}/receive?max={max}&wait=200ms&ordered={is_ordered}");
        let answer: Value = serde_json::from_slice(&self.post(connection, &receive, b"")?)?;
        let messages = answer["messages"]
            .as_array()
            .context("an answer has no messages")?;
        if messages.is_empty() {
            return Ok(());
        }
        let settle = match task.feature {
            Feature::DeadLetter => format!("{group}/reject"),
            _ => format!("{group}/ack"),
        };
        let receipts = Vec::from_iter(messages.iter().map(|message| &message["receipt"]));
        self.post(
            connection,
            &settle,
            json!({ "receipts": receipts }).to_string().as_bytes(),
        )?;
        for message in messages {
            match message["bodyBase64"].as_str() {
                Some(encoded) => task.record(&BASE64_STANDARD.decode(encoded)?),
                None => task.record(message["body"].as_str().unwrap_or_default().as_bytes()),
            }
        }
        Ok(())
    }
}
