//! The route `status`, which adds up a group's backlog over all broker sets of a topic. It creates nothing, and its
//! caller does not join the group.

use futures_util::future::try_join_all;
use hyper::body::Incoming;
use minimq_protocol::Command;
use minimq_protocol::code::request;
use minimq_protocol::header::GetGroupBacklogRequest;
use minimq_protocol::report::lag::GroupBacklog;
use serde::Serialize;

use crate::calls::call::Call;
use crate::http::body;
use crate::http::error::{Result, to_json};
use crate::http::query::Query;
use crate::http::route::Route;
use crate::wire::Resource;
use crate::wire::status::{self, Refusal};

#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Status {
    /// `waiting` and `in_flight` together, because an autoscaler reads a single number.
    backlog: i64,
    waiting: i64,
    in_flight: i64,
    delayed: i64,
    dead: i64,
    oldest_age_ms: i64,
}

impl Status {
    fn add(&mut self, set: &GroupBacklog) {
        self.backlog += set.waiting + set.in_flight;
        self.waiting += set.waiting;
        self.in_flight += set.in_flight;
        self.delayed += set.delayed;
        self.dead += set.dead;
        self.oldest_age_ms = self.oldest_age_ms.max(set.oldest_age_ms);
    }
}

pub(super) async fn status(
    call: &Call,
    route: &Route,
    query: Query,
    body: &mut Incoming,
) -> Result<Vec<u8>> {
    query.finish()?;
    body::read_empty(&call.context, body).await?;
    let (topic, group) = (Resource::named(&route.topic), Resource::named(&route.group));
    let header = GetGroupBacklogRequest {
        topic: &call.topic(&topic)?,
        consumer_group: &call.group(&group)?,
    };
    let sets = call.route(header.topic).await?;
    if sets.brokers.is_empty() {
        return Err(call.refuse_missing_topic(header.topic).await.into());
    }
    // A set that does not answer fails the request. An autoscaler would take a partial count for a smaller backlog.
    let asked = (sets.brokers.iter()).map(|set| backlog_at(call, &set.name, &header));
    let mut status = Status::default();
    for backlog in try_join_all(asked).await? {
        status.add(&backlog);
    }
    Ok(to_json(&status))
}

async fn backlog_at(
    call: &Call,
    set: &str,
    header: &GetGroupBacklogRequest<'_>,
) -> status::Result<GroupBacklog> {
    let request = Command::request_with(request::GET_GROUP_BACKLOG, header);
    let answer = call.call_master(header.topic, set, request).await?;
    GroupBacklog::from_json(&answer.body).map_err(|error| Refusal::damaged_answer(set, &error))
}
