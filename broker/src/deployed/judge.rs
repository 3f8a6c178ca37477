//! Asks a filter server which messages a deployed filter keeps, and applies the error policy of its attachment.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use minimq_protocol::body::FilterAttachment;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{JudgeMessagesRequest, JudgeMessagesResponse, LoadFilterRequest};
use minimq_protocol::message::MessageView;
use minimq_protocol::properties::name as property;
use minimq_protocol::{Command, SerializeType, name};
use minimq_remoting::{CallError, Connection};

use crate::broker::Broker;
use crate::offset::{Copy, copy};
use crate::request::Refusal;

use super::table::{Attached, note};

pub(super) const NO_SERVER: &str = "no filter server of this release is registered at this broker. Start mqfiltersrv with it as connectWhichBroker";
/// How long a request waits for a filter server. Stock clients give a pull 10 s or more.
const WAIT: Duration = Duration::from_secs(3);
const LOOK_AGAIN: Duration = Duration::from_millis(50);
/// Time for a filter server to judge a batch.
const JUDGE_TIME: Duration = Duration::from_secs(5);
/// Time for it to compile a module. The tools wait for 15 s.
const LOAD_TIME: Duration = Duration::from_secs(12);
/// After this time, the messages that are judged so far are enough.
const ENOUGH: Duration = Duration::from_millis(500);

/// Why a message is not judged.
pub(crate) enum NoVerdict {
    /// No filter server answers. Asking about other messages would take as long.
    NoServer(Refusal),
    Refused(Refusal),
}

impl From<Refusal> for NoVerdict {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

impl From<NoVerdict> for Refusal {
    fn from((NoVerdict::NoServer(refusal) | NoVerdict::Refused(refusal)): NoVerdict) -> Self {
        refusal
    }
}

/// Returns for the first messages whether the group gets them: for at least one, and usually for all.
pub(crate) async fn sift(
    broker: &Arc<Broker>,
    group: &str,
    messages: &[MessageView],
) -> Result<Vec<bool>, NoVerdict> {
    let (begun, mut verdicts) = (Instant::now(), Vec::with_capacity(messages.len()));
    while verdicts.len() < messages.len() && (verdicts.is_empty() || begun.elapsed() < ENOUGH) {
        match sift_some(broker, group, &messages[verdicts.len()..], &mut verdicts).await {
            Ok(()) => {}
            Err(refusal) if verdicts.is_empty() => return Err(refusal),
            // The next request begins with that message, and gets the reason.
            Err(_) => break,
        }
    }
    Ok(verdicts)
}

/// The topic whose attachment judges a message.
fn topic_of(message: &MessageView) -> &str {
    let is_retry = message.topic().starts_with(name::RETRY_PREFIX);
    let first = is_retry.then(|| message.properties().get(property::RETRY_TOPIC));
    first.flatten().unwrap_or(message.topic())
}

/// Adds verdicts for the first messages that have one topic. Adds none if their attachment has changed meanwhile.
async fn sift_some(
    broker: &Arc<Broker>,
    group: &str,
    messages: &[MessageView],
    verdicts: &mut Vec<bool>,
) -> Result<(), NoVerdict> {
    let topic = topic_of(&messages[0]);
    let messages = &messages[..messages
        .iter()
        .take_while(|one| topic_of(one) == topic)
        .count()];
    let Some(attached) = broker.deployed.attached(group, topic) else {
        verdicts.extend(messages.iter().map(|_| true));
        return Ok(());
    };
    let refusal = |why: &str| {
        let filter = attached.attachment.filter();
        Refusal::error(format!(
            "the filter {filter} of group {group} for topic {topic}: {why}"
        ))
    };
    let now_ms = || broker.clock.now_ms();
    let answer = ask(broker, &attached, messages).await;
    let now = broker.deployed.attached(group, topic);
    if now.is_none_or(|now| now.attachment.id != attached.attachment.id) {
        return Ok(());
    }
    let answer = answer.map_err(|why| NoVerdict::NoServer(refusal(&why)))?;
    if answer.code != response::SUCCESS {
        return Err(refusal(answer.remark()).into());
    }
    let header: JudgeMessagesResponse<'_> = answer.header().map_err(Refusal::from)?;
    let (judged, kept) = (header.verdicts.len(), header.verdicts.matches('1').count());
    if !(1..=messages.len()).contains(&(judged + usize::from(header.failure.is_some()))) {
        return Err(refusal("the filter server's answer does not fit the messages").into());
    }
    verdicts.extend(header.verdicts.bytes().map(|verdict| verdict == b'1'));
    let failure = header.failure.map(|why| {
        let message = &messages[judged];
        (
            message,
            format!(
                "offset {} of {}: {why}",
                message.queue_offset(),
                message.topic()
            ),
        )
    });
    {
        let mut figures = attached.figures.lock();
        figures.kept += kept as i64;
        figures.dropped += (judged - kept) as i64;
        for line in String::from_utf8_lossy(&answer.body).lines() {
            note(&mut figures.log, line, now_ms());
        }
        if let Some((_, why)) = &failure {
            figures.failed += 1;
            note(&mut figures.failures, why, now_ms());
        }
    }
    let Some((message, why)) = failure else {
        return Ok(());
    };
    match &*attached.attachment.on_error {
        "pass" => verdicts.push(true),
        "drop" => verdicts.push(false),
        "dead-letter" => {
            let buried = bury(broker, &attached, message, refusal(&why).remark.into()).await;
            if let Err(not) = buried {
                let why = format!("{why}; it did not become a dead letter: {}", not.remark);
                note(&mut attached.figures.lock().failures, &why, now_ms());
                return Err(refusal(&why).into());
            }
            verdicts.push(false);
        }
        _ => {
            return Err(refusal(&format!(
                "{why}. Attach another version, or this one with --on-error"
            ))
            .into());
        }
    }
    Ok(())
}

/// Makes a message a dead letter. That is durable before the group passes the message.
async fn bury(
    broker: &Arc<Broker>,
    attached: &Attached,
    message: &MessageView,
    why: String,
) -> Result<(), Refusal> {
    let (worker, group, original) = (
        broker.clone(),
        attached.attachment.group.clone(),
        message.clone(),
    );
    let copied = tokio::task::spawn_blocking(move || {
        let place = (
            original.topic(),
            original.queue_id(),
            original.queue_offset(),
        );
        let attempts = original.reconsume_times().saturating_add(1);
        copy(
            &worker,
            &group,
            place,
            Copy::Exhausted {
                why: &why,
                attempts,
            },
        )
    });
    let done = copied
        .await
        .map_err(|error| Refusal::error(error.to_string()))??;
    done.finish(broker).await.map(drop)
}

/// The answer of a filter server to code 31012. If one does not answer, another one is asked.
async fn ask(
    broker: &Broker,
    attached: &Attached,
    messages: &[MessageView],
) -> Result<Command, String> {
    let mut records = Vec::with_capacity(messages.iter().map(MessageView::size).sum());
    messages
        .iter()
        .for_each(|one| records.extend_from_slice(one.raw()));
    let header = JudgeMessagesRequest {
        id: attached.attachment.id,
    };
    let request = Command::request_with(request::JUDGE_MESSAGES, &header)
        .with_serialize(SerializeType::Rocketmq)
        .with_body(records);
    // The queues of a topic are spread over the servers.
    let turn = (attached.attachment.id as usize).wrapping_add(messages[0].queue_id() as usize);
    let (begun, mut why) = (Instant::now(), NO_SERVER.to_owned());
    while begun.elapsed() < WAIT && !broker.stopping.is_cancelled() {
        if let Some(server) = broker.filter_servers.judge(turn) {
            match ask_at(&server, attached, &request).await {
                // Attachments that followed each other quickly have displaced this one.
                Ok(answer) if answer.code == response::QUERY_NOT_FOUND => {
                    why = "the filter server has not kept it".to_owned()
                }
                Ok(answer) => return Ok(answer),
                Err(error) => {
                    broker.filter_servers.has_failed(&server);
                    why = format!("the filter server does not answer: {error}");
                }
            }
        }
        tokio::time::sleep(LOOK_AGAIN).await;
    }
    Err(why)
}

async fn ask_at(
    server: &Connection,
    attached: &Attached,
    request: &Command,
) -> Result<Command, CallError> {
    let answer = server.call(request.clone(), JUDGE_TIME).await?;
    if answer.code != response::QUERY_NOT_FOUND {
        return Ok(answer);
    }
    let loading = attached.loading_at(server.id());
    let Ok(turn) = loading.try_lock() else {
        // Another request loads it. Those that wait for that do not also wait for each other.
        drop(loading.lock().await);
        return server.call(request.clone(), JUDGE_TIME).await;
    };
    // Whoever had the turn before may have loaded it.
    let answer = server.call(request.clone(), JUDGE_TIME).await?;
    if answer.code != response::QUERY_NOT_FOUND {
        return Ok(answer);
    }
    let loaded = load(server, Some(&attached.attachment), &attached.module).await?;
    drop(turn);
    match loaded.code {
        response::SUCCESS => server.call(request.clone(), JUDGE_TIME).await,
        _ => Ok(loaded),
    }
}

async fn load(
    server: &Connection,
    attachment: Option<&FilterAttachment>,
    module: &Bytes,
) -> Result<Command, CallError> {
    let json = attachment.map(FilterAttachment::to_wire);
    let json = json.as_deref().map(String::from_utf8_lossy);
    let header = LoadFilterRequest {
        attachment: json.as_deref(),
    };
    let request = Command::request_with(request::LOAD_FILTER, &header).with_body(module.clone());
    server.call(request, LOAD_TIME).await
}

/// Gives a module to all filter servers, and waits on this thread. Returns whether one has taken it; an error if one refuses it.
pub(super) fn load_everywhere(
    broker: &Broker,
    attachment: Option<&FilterAttachment>,
    module: &Bytes,
) -> Result<bool, Refusal> {
    let servers = broker.filter_servers.judges();
    let loads = servers
        .iter()
        .map(|server| load(server, attachment, module));
    let answers = tokio::runtime::Handle::current().block_on(futures_util::future::join_all(loads));
    if let Some(refused) = answers
        .iter()
        .flatten()
        .find(|answer| answer.code != response::SUCCESS)
    {
        return Err(Refusal::error(format!(
            "the filter server refuses the filter: {}",
            refused.remark()
        )));
    }
    let is_loaded = answers.iter().any(Result::is_ok);
    match answers
        .iter()
        .flat_map(|answer| answer.as_ref().err())
        .next()
    {
        Some(error @ CallError::Timeout { .. }) if !is_loaded => Err(Refusal::error(format!(
            "no filter server has compiled the filter in time; try again, or make it smaller: {error}"
        ))),
        _ => Ok(is_loaded),
    }
}

impl Broker {
    /// Says so if a group gets nothing for want of a filter server.
    pub(crate) fn deployed_trouble(&self) -> Option<String> {
        if self.config.get().is_slave() || self.filter_servers.judge(0).is_some() {
            return None;
        }
        let all = self.deployed.all_attached();
        let needed = all
            .iter()
            .find(|one| self.topics.get(&one.attachment.topic).is_some())?;
        let FilterAttachment { group, topic, .. } = &needed.attachment;
        Some(format!(
            "group {group} has a filter for topic {topic} and gets nothing: {NO_SERVER}"
        ))
    }
}
