//! An operator who reads and replays dead letters.

use minimq_protocol::code::request;
use minimq_protocol::header::{
    GetDeadLettersRequest, HandleDeadLettersRequest, HandleDeadLettersResponse, ranges_of,
    ranges_text,
};
use minimq_protocol::name;

use crate::simulation::client::Client;
use crate::simulation::model::{GROUPS, number_of};
use crate::simulation::now_ms;

use super::Manner;
use super::pulls::{Pulled, Reader};

/// The group in whose name operators pull.
pub(in crate::simulation) const INSPECTOR: &str = "Inspector";

impl Client {
    async fn letters_from(&mut self, group: &'static str, offset: i64) -> Option<Pulled> {
        let reader = Reader {
            group: INSPECTOR,
            topic: &name::dlq_topic(group),
            queue_id: 0,
        };
        let pulled = self.pull_at(reader, offset, Manner::Thorough).await?;
        for number in pulled.records.iter().filter_map(number_of) {
            self.model.get().consumption(group, number).is_finished = true;
        }
        Some(pulled)
    }
}

pub(super) async fn read(mut client: Client, group: &'static str) -> Option<()> {
    let _turn = client.take_turn(&name::dlq_topic(group))?;
    let mut pulled = client.letters_from(group, 0).await?;
    while pulled.has_more {
        pulled = client.letters_from(group, pulled.next_offset).await?;
    }
    Some(())
}

/// Replays the oldest open letter of a group, which then has to get the message again.
pub(super) async fn replay(mut client: Client) -> Option<()> {
    let group = client.rng.choice(GROUPS)?;
    let open = client
        .ask(request::GET_DEAD_LETTERS, &GetDeadLettersRequest { group })
        .await
        .ok()?;
    let first = ranges_of(str::from_utf8(&open.body).unwrap())?
        .first()?
        .start;
    let number = number_of(client.letters_from(group, first).await?.records.first()?)?;
    let offsets = ranges_text(std::slice::from_ref(&(first..first + 1)));
    let header = HandleDeadLettersRequest {
        group,
        offsets: &offsets,
        replay: true,
    };
    client.model.get().replayed.insert(group);
    let begun_ms = now_ms();
    let deliveries = client.model.get().consumption(group, number).deliveries;
    let answer = client
        .ask(request::HANDLE_DEAD_LETTERS, &header)
        .await
        .ok()?;
    let HandleDeadLettersResponse { count } = answer.header().unwrap();
    client.note(format!(
        "message {number} is replayed for {group} {count} times"
    ));
    let mut model = client.model.get();
    if count > 0
        && model.wants(group, number)
        && model.consumption(group, number).deliveries == deliveries
    {
        model.consumption(group, number).replayed_ms = Some(begun_ms);
    }
    Some(())
}
