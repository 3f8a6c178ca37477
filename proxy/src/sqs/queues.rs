//! The actions that ask about queues: `GetQueueUrl`, `GetQueueAttributes` and `ListQueues`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::try_join_all;
use minimq_common::sqs::{Error, ErrorCode, QueueName, QueueSettings, Result, parse_request};
use minimq_protocol::Command;
use minimq_protocol::code::request;
use minimq_protocol::header::{DescribeSqsQueueRequest, ListSqsQueuesRequest};
use minimq_protocol::report::sqs::{SqsQueueDescription, SqsQueueNames};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::calls::call::Call;
use crate::calls::membership::no_master;
use crate::http::body::AtMost;
use crate::http::error::{Reply, to_json};
use crate::sqs::request::Request;
use crate::upstream::routes::Route;
use crate::wire::status::{self, Refusal, code};

/// The most names that a request may list, of attributes or their prefixes.
pub(super) const MAX_NAMES: usize = 128;
const MAX_LISTED: i32 = 1000;
/// No name of a queue is longer.
const MAX_PREFIX_LEN: usize = 80;

const WAITING: &str = "ApproximateNumberOfMessages";
const IN_FLIGHT: &str = "ApproximateNumberOfMessagesNotVisible";
const TIMED: &str = "ApproximateNumberOfMessagesDelayed";
/// The attributes that a queue may lack. An answer then leaves them out.
const OPTIONAL: [&str; 9] = [
    "ContentBasedDeduplication",
    "DeduplicationScope",
    "FifoQueue",
    "FifoThroughputLimit",
    "KmsDataKeyReusePeriodSeconds",
    "KmsMasterKeyId",
    "Policy",
    "RedriveAllowPolicy",
    "RedrivePolicy",
];

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
struct GetQueueUrl {
    queue_name: Option<String>,
    /// A cluster has one account, which stands for any.
    #[serde(rename = "QueueOwnerAWSAccountId")]
    _owner: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
struct GetQueueAttributes {
    queue_url: Option<String>,
    attribute_names: Option<AtMost<String, MAX_NAMES>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
struct ListQueues {
    queue_name_prefix: Option<String>,
    next_token: Option<String>,
    max_results: Option<i32>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct QueueList {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    queue_urls: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    next_token: Option<String>,
}

/// The queue's settings, which may be a few seconds old. If so, no broker has checked the caller's rights yet.
pub(super) async fn cached_settings(
    request: &mut Request<'_>,
    call: &Call,
    queue: &QueueName,
) -> Result<QueueSettings> {
    let Some(settings) = call.context.queue_settings.get(queue.topic()) else {
        return Ok(Box::pin(fetch_settings(call, queue)).await?);
    };
    request.unchecked_queue = Some(queue.clone());
    Ok(settings)
}

/// Lets a broker check the rights of a caller whose request the proxy has refused by cached settings. Such a refusal shows
/// that the queue exists, and may show its settings.
pub(super) async fn authorize_refusal(request: &Request<'_>) -> Result<()> {
    if let (Some(call), Some(queue)) = (&request.call, &request.unchecked_queue) {
        fetch_settings(call, queue).await?;
    }
    Ok(())
}

async fn fetch_settings(call: &Call, queue: &QueueName) -> status::Result<QueueSettings> {
    let topic = queue.topic();
    let header = DescribeSqsQueueRequest {
        topic,
        ..Default::default()
    };
    let request = Command::request_with(request::SQS_DESCRIBE_QUEUE, &header);
    let mut route = route_of(call, queue).await?;
    let (address, answer) = loop {
        route = match call
            .call_any(route.masters().cloned().collect(), &request)
            .await
        {
            Ok(answered) => break answered,
            Err(refusal) if refusal.code == code::TOPIC_NOT_FOUND => {
                call.changed_route(topic, &route).await.ok_or(refusal)?
            }
            Err(refusal) => call.backoff_and_refresh_route(topic, refusal).await?,
        };
        if route.brokers.is_empty() {
            return Err(call.refuse_missing_topic(topic).await);
        }
    };
    let settings = QueueSettings::of(&description_in(&answer, &address)?.attributes);
    call.context.queue_settings.insert(topic, settings.clone());
    Ok(settings)
}

/// The sets of a queue that exists.
pub(super) async fn route_of(call: &Call, queue: &QueueName) -> status::Result<Arc<Route>> {
    let route = call.route(queue.topic()).await?;
    if route.brokers.is_empty() {
        return Err(call.refuse_missing_topic(queue.topic()).await);
    }
    Ok(route)
}

fn description_in(answer: &Command, broker: &str) -> status::Result<SqsQueueDescription> {
    SqsQueueDescription::from_json(&answer.body)
        .map_err(|error| Refusal::damaged_answer(broker, &error))
}

pub(super) async fn get_url(request: &mut Request<'_>) -> Result<Reply> {
    let GetQueueUrl { queue_name, .. } = parse_request(&request.body)?;
    let queue = QueueName::new(&queue_name.ok_or_else(|| Error::missing("QueueName"))?)?;
    fetch_settings(&request.open_call()?, &queue).await?;
    Ok(url_reply(request, &queue))
}

pub(super) fn url_reply(request: &Request<'_>, queue: &QueueName) -> Reply {
    Reply::Admitted(to_json(&json!({ "QueueUrl": request.url_of(queue) })))
}

pub(super) async fn get_attributes(request: &mut Request<'_>) -> Result<Reply> {
    let GetQueueAttributes {
        queue_url,
        attribute_names,
    } = parse_request(&request.body)?;
    let queue = QueueName::of_url(queue_url.as_deref())?;
    let names = attribute_names.map_or(Vec::new(), |names| names.0);
    let is_wanted = |name: &str| names.iter().any(|wanted| wanted == name || wanted == "All");
    let header = DescribeSqsQueueRequest {
        topic: queue.topic(),
        counts_backlog: is_wanted(WAITING) || is_wanted(IN_FLIGHT),
        counts_timed: is_wanted(TIMED),
    };
    let (call, question) = (
        request.open_call()?,
        Command::request_with(request::SQS_DESCRIBE_QUEUE, &header),
    );
    let ask = async |set: &str| {
        description_in(
            &call
                .call_master(header.topic, set, question.clone())
                .await?,
            set,
        )
    };
    let route = route_of(&call, &queue).await?;
    // A set that does not answer fails the request. An autoscaler would take a partial count for a smaller backlog.
    let sets = try_join_all(route.brokers.iter().map(|set| ask(&set.name))).await?;
    let sum =
        |count: fn(&SqsQueueDescription) -> i64| sets.iter().map(count).sum::<i64>().to_string();
    let retention_hours = sets
        .iter()
        .map(|set| set.retention_hours)
        .min()
        .unwrap_or_default();
    let settings = QueueSettings::of(&sets[0].attributes);
    let mut attributes =
        BTreeMap::from_iter(settings.in_words_of_sqs(&queue, request.region(), retention_hours));
    attributes.extend([
        (WAITING, sum(|set| set.backlog.waiting)),
        (
            IN_FLIGHT,
            sum(|set| set.backlog.in_flight + set.backlog.delayed),
        ),
        (TIMED, sum(|set| set.timed)),
    ]);
    let is_offered =
        |name: &str| name == "All" || attributes.contains_key(name) || OPTIONAL.contains(&name);
    if let Some(name) = names.iter().find(|name| !is_offered(name)) {
        let message = format!(
            "mini-MQ's queues have no attribute \"{name:.200}\": ask for All to see theirs"
        );
        return Err(ErrorCode::InvalidAttributeName.because(message));
    }
    attributes.retain(|name, _| is_wanted(name));
    Ok(Reply::Admitted(to_json(
        &json!({ "Attributes": attributes }),
    )))
}

pub(super) async fn list(request: &mut Request<'_>) -> Result<Reply> {
    let query: ListQueues = parse_request(&request.body)?;
    let max = query.max_results.unwrap_or(MAX_LISTED);
    if !(1..=MAX_LISTED).contains(&max) {
        return Err(Error::invalid(format!(
            "MaxResults must be from 1 to {MAX_LISTED}"
        )));
    }
    let (prefix, after) = (
        query.queue_name_prefix.as_deref(),
        query.next_token.as_deref(),
    );
    if prefix
        .into_iter()
        .chain(after)
        .any(|text| text.len() > MAX_PREFIX_LEN)
    {
        return Err(Error::invalid(format!(
            "QueueNamePrefix and NextToken have at most {MAX_PREFIX_LEN} characters"
        )));
    }
    // One more name shows whether there is another page.
    let header = ListSqsQueuesRequest {
        prefix,
        after,
        max: max + 1,
    };
    let (call, question) = (
        request.open_call()?,
        Command::request_with(request::SQS_LIST_QUEUES, &header),
    );
    let names = until_answered(&call, || names_at_all_masters(&call, &question)).await?;
    let page: Vec<_> = names.iter().take(max as usize).collect();
    let queues = page.iter().filter_map(|name| QueueName::new(name).ok());
    Ok(Reply::Admitted(to_json(&QueueList {
        queue_urls: queues.map(|queue| request.url_of(&queue)).collect(),
        next_token: page
            .last()
            .filter(|_| query.max_results.is_some() && page.len() < names.len())
            .map(ToString::to_string),
    })))
}

async fn names_at_all_masters(call: &Call, question: &Command) -> status::Result<BTreeSet<String>> {
    let masters = call.context.routes.all_masters().await?;
    if masters.is_empty() {
        return Err(no_master());
    }
    let answers = try_join_all(
        masters
            .iter()
            .map(|address| call.call_broker(address, question.clone())),
    )
    .await?;
    let mut names = BTreeSet::new();
    for (address, answer) in masters.iter().zip(answers) {
        let list = SqsQueueNames::from_json(&answer.body)
            .map_err(|error| Refusal::damaged_answer(address, &error))?;
        names.extend(list.names);
    }
    Ok(names)
}

/// Repeats `attempt` after a transient failure, such as a failover, while the call has time.
pub(super) async fn until_answered<T, F: Future<Output = status::Result<T>>>(
    call: &Call,
    attempt: impl Fn() -> F,
) -> status::Result<T> {
    loop {
        match attempt().await {
            Err(refusal) if refusal.is_transient() && call.back_off().await => {}
            result => return result,
        }
    }
}
