//! Admin requests that list and recall timed messages.

use minimq_protocol::Command;
use minimq_protocol::body::{WaitingMessage, WaitingMessageList};
use minimq_protocol::code::request;
use minimq_protocol::header::GetWaitingMessagesRequest;

use super::Admin;
use crate::connection::timers::recall_request;
use crate::error::Result;

impl Admin {
    /// Lists the first `max` timed messages of a topic that are not due yet, across all its masters and sorted by due
    /// time. With `key`, lists only messages with that key or id.
    ///
    /// Unlike the other methods of `Admin`, it adds the client's namespace to `topic`, unless the name already has it.
    pub async fn waiting_messages(
        &self,
        topic: &str,
        key: Option<&str>,
        max: usize,
    ) -> Result<Vec<WaitingMessage>> {
        let topic = self.core.add_namespace(topic);
        let (route, mut all) = (self.core.route(&topic).await?, Vec::new());
        for (broker, _) in route.each_broker() {
            let addr = self.core.master(&topic, broker).await?;
            all.extend(self.waiting_messages_at(&addr, &topic, key, max).await?);
        }
        all.sort_by_key(|message| message.due_timestamp);
        all.truncate(max);
        Ok(all)
    }

    /// As [`waiting_messages`](Self::waiting_messages), at one master. `topic` must already include the namespace.
    pub async fn waiting_messages_at(
        &self,
        addr: &str,
        topic: &str,
        key: Option<&str>,
        max: usize,
    ) -> Result<Vec<WaitingMessage>> {
        // The cursor is the timestamp and offset at which the previous page ended; (-1, -1) requests the first page.
        let (mut messages, mut cursor) = (Vec::new(), Some((-1, -1)));
        while let Some((after_timestamp, after_offset)) = cursor.filter(|_| messages.len() < max) {
            let max_num = i32::try_from(max - messages.len()).unwrap_or(i32::MAX);
            let header = GetWaitingMessagesRequest {
                topic,
                key,
                max_num,
                after_timestamp,
                after_offset,
                ..Default::default()
            };
            let request = Command::request_with(request::GET_WAITING_MESSAGES, &header);
            let list = self
                .fetch_with_long_timeout(addr, request, WaitingMessageList::from_json)
                .await?;
            cursor = list.last_timestamp.zip(list.last_offset);
            messages.extend(list.messages);
        }
        Ok(messages)
    }

    /// Cancels a timed message, given the recall handle from its send receipt, and returns the message's id. Unlike
    /// [`Producer::recall`](crate::Producer::recall), it makes only one attempt.
    pub async fn recall(&self, handle: &str) -> Result<String> {
        let (request, handle) = recall_request(None, handle)?;
        let addr = self.core.master(&handle.topic, &handle.broker_name).await?;
        self.call(&addr, request).await?;
        Ok(handle.id)
    }
}
