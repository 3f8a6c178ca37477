//! A client that does more than send: delayed, timed and transactional messages, recalls, retries, commits and changes
//! of topics. It notes which requests have succeeded.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use minimq_protocol::Command;
use minimq_protocol::body::{TopicConfigWrapper, TopicRouteData};
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{
    CreateTopicRequest, EndTransactionRequest, PullMessageRequest, SendMessageRequest,
    TRANSACTION_COMMIT,
};
use minimq_protocol::message::id::OffsetId;
use minimq_protocol::message::split_records;
use minimq_protocol::perm::{READ, WRITE};
use minimq_protocol::refusal::RefusalKind;
use minimq_remoting::{Client, ClientConfig};
use tokio::task::JoinHandle;

use super::WAIT;

const TOPIC: &str = "Work";
const GROUP: &str = "worker";
const TIMEOUT: Duration = Duration::from_secs(3);

/// What brokers have acknowledged.
#[derive(Debug, Default)]
pub(crate) struct Promised {
    /// Bodies that must reach the topic.
    messages: BTreeSet<String>,
    /// Bodies that must reach the retry topic.
    retries: BTreeSet<String>,
    /// Bodies that must never be delivered.
    recalled: BTreeSet<String>,
    /// Whether each topic exists.
    topics: BTreeMap<String, bool>,
    offset: i64,
}

#[derive(Clone)]
struct Caller {
    client: Client,
    name_servers: Vec<String>,
}

impl Caller {
    fn new(name_servers: &str) -> Self {
        let name_servers = name_servers.split(';').map(str::to_owned).collect();
        Self {
            client: Client::new(ClientConfig::default()).unwrap(),
            name_servers,
        }
    }

    /// The answer of the broker that the route names as master, if it is a success.
    async fn call(&self, request: Command) -> Option<Command> {
        let route = Command::request(request::GET_ROUTEINFO_BY_TOPIC).with_ext("topic", "TBW102");
        let route = self
            .client
            .call(&self.name_servers[0], route, TIMEOUT)
            .await
            .ok()?;
        let master = TopicRouteData::from_json(&route.body)
            .ok()?
            .broker_datas
            .pop()?
            .broker_addrs
            .remove(&0)?;
        self.client
            .call(&master, request, TIMEOUT)
            .await
            .ok()
            .filter(|answer| answer.code == response::SUCCESS)
    }

    /// Queue offset and place in the log.
    async fn send(&self, body: &str, properties: &str) -> Option<(i64, i64)> {
        let answer = self.call(send_request(TOPIC, body, properties)).await?;
        let id: OffsetId = answer.ext.get("msgId")?.parse().ok()?;
        Some((
            answer.ext.get("queueOffset")?.parse().ok()?,
            id.physical_offset,
        ))
    }

    /// How often each body is in a topic.
    async fn count(&self, topic: &str) -> BTreeMap<String, usize> {
        let (mut found, mut queue_offset) = (BTreeMap::new(), 0);
        loop {
            let header = PullMessageRequest {
                consumer_group: "checker",
                topic,
                queue_offset,
                max_msg_nums: 32,
                sys_flag: minimq_protocol::message::sys_flag::pull::SUBSCRIPTION,
                subscription: Some("*"),
                ..PullMessageRequest::default()
            };
            let Some(answer) = self
                .call(Command::request_with(request::PULL_MESSAGE, &header))
                .await
            else {
                return found;
            };
            for message in split_records(answer.body).map(Result::unwrap) {
                *found
                    .entry(String::from_utf8_lossy(message.body()).into_owned())
                    .or_default() += 1;
                queue_offset = message.queue_offset() + 1;
            }
        }
    }

    /// One of each kind of request.
    async fn round(&self, number: i64, promised: &mut Promised) {
        let body = format!("delayed {number}");
        if self.send(&body, "DELAY\u{1}1").await.is_some() {
            promised.messages.insert(body);
        }
        for (body, is_recalled) in [
            (format!("timed-{number}"), false),
            (format!("recalled-{number}"), true),
        ] {
            let properties = format!(
                "TIMER_DELAY_MS\u{1}{}\u{2}UNIQ_KEY\u{1}{body}",
                500 + number % 7 * 200
            );
            let Some(sent) = self.call(send_request(TOPIC, &body, &properties)).await else {
                continue;
            };
            // A broker of an earlier release gives no handle.
            let Some(handle) = sent.ext.get("recallHandle") else {
                continue;
            };
            let recall = Command::request(request::RECALL_MESSAGE).with_ext("topic", TOPIC);
            if !is_recalled {
                promised.messages.insert(body);
            } else if self
                .call(recall.with_ext("recallHandle", handle))
                .await
                .is_some()
            {
                promised.recalled.insert(body);
            }
        }
        let body = format!("committed {number}");
        if let Some((tran_state_table_offset, commit_log_offset)) =
            self.send(&body, "TRAN_MSG\u{1}true\u{2}PGROUP\u{1}P").await
        {
            let header = EndTransactionRequest {
                producer_group: "P",
                tran_state_table_offset,
                commit_log_offset,
                commit_or_rollback: TRANSACTION_COMMIT,
                ..EndTransactionRequest::default()
            };
            // As a producer that is asked again, it commits until it knows the outcome.
            let (commit, mut tries) = (
                Command::request_with(request::END_TRANSACTION, &header),
                ticks(),
            );
            while self.call(commit.clone()).await.is_none() {
                tries.tick().await;
            }
            promised.messages.insert(body);
        }
        let body = format!("retried {number}");
        if let Some((_, at)) = self.send(&body, "").await {
            let back = Command::request(request::CONSUMER_SEND_MSG_BACK)
                .with_ext("offset", &at.to_string());
            if self
                .call(back.with_ext("group", GROUP).with_ext("delayLevel", "1"))
                .await
                .is_some()
            {
                promised.retries.insert(body);
            }
        }
        // Each topic is changed in three rounds. Every other topic is deleted in the last of them.
        let topic = format!("Made{}", number / 3);
        let (exists, change) = match number % 6 {
            2 => (
                false,
                Command::request(request::DELETE_TOPIC_IN_BROKER).with_ext("topic", &topic),
            ),
            _ => (true, create_topic(&topic)),
        };
        // A slave answers a deletion with success and a refusal kind, and deletes nothing. After that, or after a
        // failure, it is unknown whether the topic exists.
        let answer = self.call(change).await;
        match answer.filter(|answer| RefusalKind::of(answer).is_none()) {
            Some(_) => promised.topics.insert(topic, exists),
            None => promised.topics.remove(&topic),
        };
        let commit = offset_request(request::UPDATE_CONSUMER_OFFSET)
            .with_ext("commitOffset", &number.to_string());
        if self.call(commit).await.is_some() {
            promised.offset = number;
        }
    }
}

pub(crate) fn send_request(topic: &str, body: &str, properties: &str) -> Command {
    let header = SendMessageRequest {
        producer_group: "P",
        topic,
        default_topic: "TBW102",
        default_topic_queue_nums: 1,
        properties: Some(properties),
        ..SendMessageRequest::default()
    };
    Command::request_with(request::SEND_MESSAGE, &header).with_body(body.to_owned())
}

/// Keeps the client from taking the whole machine.
fn ticks() -> tokio::time::Interval {
    let mut ticks = tokio::time::interval(Duration::from_millis(20));
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    ticks
}

fn create_topic(topic: &str) -> Command {
    let header = CreateTopicRequest {
        topic,
        read_queue_nums: 1,
        write_queue_nums: 1,
        perm: READ | WRITE,
        topic_filter_type: "SINGLE_TAG",
        ..CreateTopicRequest::default()
    };
    Command::request_with(request::UPDATE_AND_CREATE_TOPIC, &header)
}

fn offset_request(code: i32) -> Command {
    Command::request(code)
        .with_ext("consumerGroup", GROUP)
        .with_ext("topic", TOPIC)
        .with_ext("queueId", "0")
}

pub(crate) struct Work {
    caller: Caller,
    ends: Arc<AtomicBool>,
    task: JoinHandle<Promised>,
}

impl Work {
    pub(crate) fn start(name_servers: &str) -> Self {
        let (caller, ends) = (Caller::new(name_servers), Arc::<AtomicBool>::default());
        let (worker, is_over) = (caller.clone(), ends.clone());
        let task = tokio::spawn(async move {
            let (mut promised, mut rounds) = (Promised::default(), ticks());
            for number in (0..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                rounds.tick().await;
                worker.round(number, &mut promised).await;
            }
            promised
        });
        Self { caller, ends, task }
    }

    /// Ends the work, and checks that the master has all that was acknowledged. Returns how many messages it has twice.
    pub(crate) async fn check(self) -> usize {
        self.ends.store(true, Ordering::Relaxed);
        let ended = tokio::time::timeout(WAIT.0, self.task).await;
        let (caller, promised) = (
            self.caller,
            ended.expect("its last commit is answered").unwrap(),
        );
        assert!(
            promised
                .messages
                .len()
                .min(promised.retries.len())
                .min(promised.topics.len())
                > 1,
            "{promised:?}"
        );
        let mut twice = 0;
        for (topic, bodies) in [
            (TOPIC.to_owned(), &promised.messages),
            (format!("%RETRY%{GROUP}"), &promised.retries),
        ] {
            let missing = async || {
                let found = caller.count(&topic).await;
                Vec::from_iter(bodies.iter().filter(|body| !found.contains_key(*body)))
            };
            WAIT.attempt_async(async || missing().await.is_empty().then_some(()))
                .await;
            assert_eq!(missing().await, [""; 0], "{topic}");
            twice += caller
                .count(&topic)
                .await
                .values()
                .filter(|count| **count > 1)
                .count();
        }
        let found = caller.count(TOPIC).await;
        assert_eq!(
            promised
                .recalled
                .iter()
                .find(|body| found.contains_key(*body)),
            None
        );
        let topics = caller
            .call(Command::request(request::GET_ALL_TOPIC_CONFIG))
            .await
            .unwrap();
        let topics = TopicConfigWrapper::from_json(&topics.body)
            .unwrap()
            .topic_config_table;
        for (topic, exists) in &promised.topics {
            assert_eq!(topics.contains_key(topic), *exists, "{topic}");
        }
        let offset = caller
            .call(offset_request(request::QUERY_CONSUMER_OFFSET))
            .await
            .unwrap();
        assert!(offset.ext.get("offset").unwrap().parse::<i64>().unwrap() >= promised.offset);
        twice
    }
}
