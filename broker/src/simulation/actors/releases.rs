//! A rolling release that widens a group's filter. A member of the old release consumes while one of the new release
//! runs. The model expects the group to get all that the new filter matches, so the old member must skip none of it.

use minimq_remoting::CloseReason;

use crate::simulation::client::{Client, Release};
use crate::simulation::model::{ORDERED_GROUP, PULL_GROUP, RECEIVE_GROUP};

use super::{pulls, receives};

pub(super) async fn consume_as_old_member(mut client: Client) -> Option<()> {
    let group = client
        .rng
        .choice([PULL_GROUP, PULL_GROUP, RECEIVE_GROUP, ORDERED_GROUP])?;
    let mut old = client.with_dedicated_connection().await?;
    old.release = Release::Old;
    let new = client.with_dedicated_connection().await;
    let connections = Vec::from_iter(
        std::iter::once(&old)
            .chain(&new)
            .map(|member| member.connection.clone()),
    );
    let consumed = async move {
        let new = new?;
        pulls::join(&old, group).await?;
        pulls::join(&new, group).await?;
        old.log_event(format!("an old member of {group} runs beside a new one"));
        match group {
            PULL_GROUP => pulls::pull_batch(old, group).await,
            _ => receives::receive_batch(old, group).await,
        }
    };
    let consumed = consumed.await;
    for connection in connections {
        connection.close(CloseReason::Requested("the release is done"));
    }
    consumed
}
