//! Actors that read and replay a group's dead letters, as an operator would.

use minimq_protocol::code::request;
use minimq_protocol::header::{
    GetDeadLettersRequest, HandleDeadLettersRequest, HandleDeadLettersResponse, ranges_of,
    ranges_text,
};
use minimq_protocol::name;

use crate::simulation::client::Client;
use crate::simulation::model::{GROUPS, number_of};
use crate::simulation::now_ms;

use super::ConsumeStyle;
use super::pulls::{Pulled, QueueReader};

pub(in crate::simulation) const INSPECTOR_GROUP: &str = "Inspector";

impl Client {
    /// Pulls from the group's dead-letter queue, and marks the messages found there as finished for that group.
    async fn pull_dead_letters(&mut self, group: &'static str, offset: i64) -> Option<Pulled> {
        let reader = QueueReader {
            group: INSPECTOR_GROUP,
            topic: &name::dlq_topic(group),
            queue_id: 0,
        };
        let pulled = self.pull_at(reader, offset, ConsumeStyle::Reliable).await?;
        for number in pulled.records.iter().filter_map(number_of) {
            assert!(
                !self.model.get().retries_without_limit(group),
                "{group} has given up on message {number}"
            );
            self.model.get().consumption_mut(group, number).is_finished = true;
        }
        Some(pulled)
    }
}

pub(super) async fn read(mut client: Client, group: &'static str) -> Option<()> {
    let _guard = client.try_lock(&name::dlq_topic(group))?;
    let mut pulled = client.pull_dead_letters(group, 0).await?;
    while pulled.has_more {
        pulled = client.pull_dead_letters(group, pulled.next_offset).await?;
    }
    Some(())
}

/// Replays the oldest unhandled dead letter of a random group. The model then requires that the group gets the message
/// again.
pub(super) async fn replay(mut client: Client) -> Option<()> {
    let group = client.rng.choice(GROUPS)?;
    let unhandled = client
        .call_with_header(request::GET_DEAD_LETTERS, &GetDeadLettersRequest { group })
        .await
        .ok()?;
    let first_offset = ranges_of(str::from_utf8(&unhandled.body).unwrap())?
        .first()?
        .start;
    let number = number_of(
        client
            .pull_dead_letters(group, first_offset)
            .await?
            .records
            .first()
            .filter(|letter| letter.queue_offset() == first_offset)?,
    )?;
    let offsets = ranges_text(std::slice::from_ref(&(first_offset..first_offset + 1)));
    let header = HandleDeadLettersRequest {
        group,
        offsets: &offsets,
        replay: true,
    };
    client.model.get().replayed.insert(group);
    client
        .model
        .get()
        .consumption_mut(group, number)
        .may_be_replayed = true;
    let started_ms = now_ms();
    let deliveries_before = client.model.get().consumption_mut(group, number).deliveries;
    let answer = client
        .call_with_header(request::HANDLE_DEAD_LETTERS, &header)
        .await
        .ok()?;
    let HandleDeadLettersResponse { count } = answer.header().unwrap();
    client.log_event(format!(
        "message {number} is replayed for {group} {count} times"
    ));
    let mut model = client.model.get();
    // Expect a redelivery only if the broker replayed the message, the group's filter lets it through, and it has not
    // already arrived during the call.
    if count > 0
        && model.passes_filters(group, number)
        && model.consumption_mut(group, number).deliveries == deliveries_before
    {
        model.consumption_mut(group, number).replayed_ms = Some(started_ms);
    }
    Some(())
}
