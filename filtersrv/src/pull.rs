//! Serves a consumer's pull: forwards it to the broker, filters the returned messages, and answers with those that the
//! filter keeps. If the filter keeps none, the server pulls again. Each pull from the broker is a *round*.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use minimq_common::acl::{AccessLevel, Rights};
use minimq_protocol::body::{ConsumerConnection, MessageModel};
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{
    FOR_ACCOUNT, FOR_GROUP, GetConsumerConnectionListRequest, OWN_FILTER, PullMessageRequest,
    PullMessageResponse,
};
use minimq_protocol::message::split_records;
use minimq_protocol::message::sys_flag::pull as pull_flag;
use minimq_protocol::name::FILTERSRV_CONSUMER_GROUP;
use minimq_protocol::refusal::RefusalKind;
use minimq_protocol::{Command, SerializeType};
use minimq_remoting::{Answers, Responder};
use tokio_util::sync::CancellationToken;

use crate::active_filter::{ActiveFilter, FilterKey};
use crate::batch::BatchEnd;
use crate::filter_registry::FilterChoice;
use crate::flow::PullPermit;
use crate::refusal::refuse;
use crate::state::State;

const MAX_LONG_POLL: Duration = Duration::from_secs(19);
/// If the filter keeps no message, the server answers after at most this many rounds, or after `MAX_ROUNDS_TIME`.
const MAX_ROUNDS: usize = 16;
const MAX_ROUNDS_TIME: Duration = Duration::from_millis(500);
/// If a filter keeps few messages, the server pulls more than the consumer asks for, but at most this many.
const MAX_PULL_MESSAGES: u32 = 1024;
/// How long to wait for the broker's answer, in addition to the time of the long poll.
const BROKER_TIMEOUT: Duration = Duration::from_secs(10);
const UPLOAD_WAIT: Duration = Duration::from_secs(1);

/// The content of a pull, copied from the read buffer.
#[derive(Debug)]
struct Pull {
    key: FilterKey,
    connection_id: u64,
    /// The consumer's account. The broker applies that account's quota.
    account: Option<String>,
    /// The consumer accepts only a filter that was uploaded on its own connection.
    requires_own_filter: bool,
    queue_id: i32,
    offset: i64,
    count: u32,
    long_poll_time: Duration,
    commit_offset: Option<i64>,
    sub_version: i64,
}

#[derive(Debug)]
struct Answer {
    code: i32,
    remark: Option<String>,
    kind: Option<RefusalKind>,
    header: Option<PullMessageResponse>,
    records: Vec<Bytes>,
}

impl Answer {
    fn refusal(code: i32, remark: String) -> Self {
        Self {
            code,
            remark: Some(remark),
            kind: None,
            header: None,
            records: Vec::new(),
        }
    }

    fn error(remark: String) -> Self {
        Self::refusal(response::SYSTEM_ERROR, remark)
    }
}

/// The offsets of a pull: its first, the next to read, and the queue's bounds as the broker last reported them.
#[derive(Debug)]
struct PullProgress {
    begin: i64,
    next: i64,
    min: i64,
    max: i64,
}

impl PullProgress {
    fn progressed(&self) -> bool {
        self.next > self.begin
    }

    fn answer(&self, code: i32, records: Vec<Bytes>) -> Answer {
        let header = PullMessageResponse {
            suggest_which_broker_id: 0,
            next_begin_offset: self.next,
            min_offset: self.min,
            max_offset: self.max,
        };
        Answer {
            code,
            remark: None,
            kind: None,
            header: Some(header),
            records,
        }
    }

    fn retry_immediately(&self) -> Answer {
        self.answer(response::PULL_RETRY_IMMEDIATELY, Vec::new())
    }

    /// If the filter has already dropped messages during this pull, tells the consumer to pull again from the offset
    /// after them, so that the progress is not lost. Otherwise returns `failed`.
    fn retry_if_progressed_or(&self, failed: Answer) -> Answer {
        if self.progressed() {
            self.retry_immediately()
        } else {
            failed
        }
    }
}

/// If the connection closes, the pull ends without an answer.
pub(crate) fn pull(
    state: &Arc<State>,
    disconnected: &CancellationToken,
    rights: Rights,
    command: &Command,
    answers: &mut Answers<'_>,
) {
    let id = command.id();
    let connection = answers.connection().id();
    let pull = match parse(command, connection, &rights) {
        Ok(pull) => pull,
        Err(remark) => return answers.refuse(id, response::SYSTEM_ERROR, &remark),
    };
    let permit = match state.flow.try_acquire(&pull.key.group) {
        Ok(permit) => permit,
        Err(remark) => return answers.refuse(id, response::SYSTEM_BUSY, &remark),
    };
    let responder = answers.later(id);
    let (state, disconnected) = (state.clone(), disconnected.clone());
    tokio::spawn(async move {
        // The broker sees only this server's account. So this server itself must end the pull if the consumer's rights
        // are revoked meanwhile.
        let key = pull.key.clone();
        let needed = AccessLevel::Consume.on_both(&key.group, &key.topic);
        tokio::select! {
            biased;
            () = disconnected.cancelled() => {}
            denied = rights.wait_until_denied(|rights| rights.require(needed)) => {
                responder.refuse(denied.code(), &denied.remark());
            }
            (answer, permit) = serve(&state, pull, permit) => {
                respond(responder, truncate_to_permitted(&rights, &key.topic, answer), permit);
            }
        }
    });
}

/// Truncates the answer before the first message whose original topic the consumer may not read. Only retried messages
/// and dead letters come from other topics.
fn truncate_to_permitted(rights: &Rights, topic: &str, mut answer: Answer) -> Answer {
    if !rights.checks_each_message_of(topic) {
        return answer;
    }
    let records = answer.records.iter().cloned().flat_map(split_records);
    let messages: Vec<_> = match records.collect() {
        Ok(messages) => messages,
        Err(error) => return Answer::error(format!("a message is damaged: {error}")),
    };
    let count = match rights.consumable_prefix_len(&messages) {
        Ok(count) => count,
        Err(denied) => return Answer::refusal(denied.code(), denied.remark()),
    };
    if let Some((first_denied, header)) = messages.get(count).zip(answer.header.as_mut()) {
        header.next_begin_offset = first_denied.queue_offset();
    }
    answer.records = messages
        .into_iter()
        .take(count)
        .map(|message| message.into_raw())
        .collect();
    answer
}

fn parse(command: &Command, connection_id: u64, rights: &Rights) -> Result<Pull, String> {
    let header: PullMessageRequest<'_> = command.header().map_err(|error| error.to_string())?;
    if header.queue_offset < 0 {
        return Err(format!(
            "queueOffset is {}, it must not be negative",
            header.queue_offset
        ));
    }
    if header.max_msg_nums <= 0 {
        return Err(format!(
            "maxMsgNums is {}, it must be positive",
            header.max_msg_nums
        ));
    }
    let has = |bit| pull_flag::has(header.sys_flag, bit);
    let long_poll_ms = if has(pull_flag::SUSPEND) {
        header.suspend_timeout_millis.max(0) as u64
    } else {
        0
    };
    Ok(Pull {
        key: FilterKey {
            topic: header.topic.into(),
            group: header.consumer_group.into(),
        },
        connection_id,
        account: rights.caller().map(|caller| caller.name().to_owned()),
        requires_own_filter: command.ext.get(OWN_FILTER) == Some("true"),
        queue_id: header.queue_id,
        offset: header.queue_offset,
        count: header.max_msg_nums.unsigned_abs(),
        long_poll_time: Duration::from_millis(long_poll_ms).min(MAX_LONG_POLL),
        commit_offset: has(pull_flag::COMMIT_OFFSET).then_some(header.commit_offset),
        sub_version: header.sub_version,
    })
}

fn respond(responder: Responder, mut answer: Answer, permit: PullPermit) {
    if answer.kind.is_some() {
        return refuse(responder, answer.remark.unwrap_or_default(), answer.kind);
    }
    // The records are slices of one buffer, whose bytes must stay counted while they wait to be sent. Attach the permit
    // to the largest slice, because short ones are copied and dropped at once.
    if let Some(largest) = answer.records.iter_mut().max_by_key(|part| part.len()) {
        *largest = permit.release_when_sent(std::mem::take(largest));
    }
    responder.respond_head(
        answer.code,
        answer.remark.as_deref(),
        answer.header.as_ref(),
        &answer.records,
    );
}

async fn serve(state: &State, pull: Pull, mut permit: PullPermit) -> (Answer, PullPermit) {
    let answer = match filter_if_ready(state, &pull).await {
        Ok(filter) => pull_until_match(state, &pull, &filter, &mut permit).await,
        Err(answer) => answer,
    };
    (answer, permit)
}

async fn filter_if_ready(state: &State, pull: &Pull) -> Result<Arc<ActiveFilter>, Answer> {
    if state.stop.is_cancelled() {
        return Err(Answer::error(
            "the filter server is stopping; pull from another one".to_owned(),
        ));
    }
    if state.registration.broker().is_none() {
        return Err(Answer::error(format!(
            "the filter server is not registered with its broker {} yet; pull again later",
            state.config.connect_which_broker
        )));
    }
    let filter = filter_for(state, pull).await?;
    match filter.backoff_reason() {
        None => Ok(filter),
        Some(reason) => Err(Answer::error(format!(
            "do Message Filter Exception, {} {reason}",
            pull.key
        ))),
    }
}

/// Whether the pull must use a filter that was uploaded on its own connection, and not the filter of another member of
/// the group. Members of a broadcasting group must, because each of them gets every message and may filter differently.
async fn needs_own_filter(state: &State, pull: &Pull) -> bool {
    if pull.requires_own_filter {
        return true;
    }
    // Only consumers in clustering mode commit offsets with a pull, so this group does not broadcast.
    if pull.commit_offset.is_some() {
        return false;
    }
    // A connection that has uploaded a filter always uses that filter, so the group's mode does not matter.
    let has_uploaded = !state
        .registry
        .lock()
        .lacks_upload(pull.connection_id, &pull.key);
    has_uploaded || may_broadcast(state, &pull.key.group).await
}

/// Asks the broker whether the group broadcasts, and assumes that it does after an error. RocketMQ's consumers report
/// their mode only to the broker. They do so before each filter upload, so the broker knows the mode in time.
async fn may_broadcast(state: &State, group: &str) -> bool {
    let header = GetConsumerConnectionListRequest {
        consumer_group: group,
    };
    let query = Command::request_with(request::GET_CONSUMER_CONNECTION_LIST, &header);
    let broker = &state.config.connect_which_broker;
    let Ok(answer) = state.client.call(broker, query, BROKER_TIMEOUT).await else {
        return true;
    };
    match answer.code {
        response::CONSUMER_NOT_ONLINE => false,
        response::SUCCESS => match ConsumerConnection::from_json(&answer.body) {
            Ok(group) => group.message_model == Some(MessageModel::Broadcasting),
            Err(_) => true,
        },
        _ => true,
    }
}

/// Waits up to `UPLOAD_WAIT` for an upload if there is no filter.
async fn filter_for(state: &State, pull: &Pull) -> Result<Arc<ActiveFilter>, Answer> {
    // In repository mode, the whole group has one filter.
    let wants_own =
        state.config.client_upload_filter_class_enable && needs_own_filter(state, pull).await;
    let deadline = tokio::time::Instant::now() + UPLOAD_WAIT;
    loop {
        // Register for the notification before checking, so that no upload is missed in between.
        let uploaded = state.uploaded.notified();
        tokio::pin!(uploaded);
        uploaded.as_mut().enable();
        let choice = {
            let mut registry = state.registry.lock();
            match wants_own && registry.lacks_upload(pull.connection_id, &pull.key) {
                true => FilterChoice::None(None),
                false => registry.choose(pull.connection_id, &pull.key, Instant::now()),
            }
        };
        if let FilterChoice::Filter(filter) = choice {
            return Ok(filter);
        }
        if tokio::time::timeout_at(deadline, uploaded).await.is_err() {
            return Err(missing_filter(&choice, &pull.key));
        }
    }
}

fn missing_filter(choice: &FilterChoice, key: &FilterKey) -> Answer {
    let remark = match choice {
        FilterChoice::NotFetched(reason) => {
            let reason = reason
                .as_deref()
                .unwrap_or("the repository has not been asked yet");
            format!("Find Filter class failed, registered but no class: {reason}, {key}")
        }
        FilterChoice::None(Some(reason)) => {
            format!(
                "Find Filter class failed, not registered: the upload was refused: {reason}, {key}"
            )
        }
        FilterChoice::Ambiguous => format!(
            "Find Filter class failed, upload first: members of the group use different filters and this connection \
             has uploaded none, {key}"
        ),
        FilterChoice::None(None) | FilterChoice::Filter(_) => {
            format!("Find Filter class failed, not registered, upload first, {key}")
        }
    };
    let needs_upload = !matches!(
        choice,
        FilterChoice::NotFetched(_) | FilterChoice::None(Some(_))
    );
    Answer {
        kind: needs_upload.then_some(RefusalKind::FilterMissing),
        ..Answer::error(remark)
    }
}

/// If the rounds or their time run out, tells the consumer to pull again from the offset reached.
async fn pull_until_match(
    state: &State,
    pull: &Pull,
    filter: &ActiveFilter,
    permit: &mut PullPermit,
) -> Answer {
    let started = Instant::now();
    let mut offsets = PullProgress {
        begin: pull.offset,
        next: pull.offset,
        min: 0,
        max: 0,
    };
    for round in 0..MAX_ROUNDS {
        let is_first_round = round == 0;
        let elapsed = started.elapsed();
        if !is_first_round && elapsed >= MAX_ROUNDS_TIME {
            break;
        }
        // Only the first round may use the consumer's full long-poll time.
        let long_poll_time = if is_first_round {
            pull.long_poll_time
        } else {
            pull.long_poll_time
                .min(MAX_ROUNDS_TIME)
                .saturating_sub(elapsed)
        };
        let count = filter
            .estimate_reads_for(pull.count)
            .min(MAX_PULL_MESSAGES)
            .max(pull.count);
        let request = broker_request(
            state,
            pull,
            (offsets.next, count),
            long_poll_time,
            is_first_round,
        );
        let broker = &state.config.connect_which_broker;
        let call = state
            .client
            .call(broker, request, long_poll_time + BROKER_TIMEOUT);
        let answered = tokio::select! {
            answered = call => answered,
            () = state.stop.cancelled() => return offsets.retry_immediately(),
        };
        let command = match answered {
            Ok(command) => command,
            Err(error) => {
                return offsets.retry_if_progressed_or(Answer::error(format!(
                    "Pull Callback Exception, {error}"
                )));
            }
        };
        match handle_broker_answer(state, pull, &command, &mut offsets, permit).await {
            Step::PullAgain => {}
            Step::Answer(answer) => return answer,
        }
    }
    offsets.retry_immediately()
}

enum Step {
    PullAgain,
    Answer(Answer),
}

/// Runs the messages in the broker's answer through the filter, and advances `offsets` past those that it has kept or
/// dropped.
async fn handle_broker_answer(
    state: &State,
    pull: &Pull,
    command: &Command,
    offsets: &mut PullProgress,
    permit: &mut PullPermit,
) -> Step {
    let code = command.code;
    let expected_codes = [
        response::SUCCESS,
        response::PULL_NOT_FOUND,
        response::PULL_RETRY_IMMEDIATELY,
        response::PULL_OFFSET_MOVED,
    ];
    if !expected_codes.contains(&code) {
        let failed = Answer::error(format!(
            "Pull Callback Exception, CODE: {code} DESC: {}",
            command.remark()
        ));
        return Step::Answer(offsets.retry_if_progressed_or(failed));
    }
    let header: PullMessageResponse = match command.header() {
        Ok(header) => header,
        Err(error) => {
            let failed = Answer::error(format!(
                "Pull Callback Exception, the broker's answer {code}: {error}"
            ));
            return Step::Answer(offsets.retry_if_progressed_or(failed));
        }
    };
    (offsets.min, offsets.max) = (header.min_offset, header.max_offset);
    if code != response::SUCCESS {
        // The broker has returned no messages. If earlier rounds dropped messages, report that progress first. The
        // consumer's next pull will then get the broker's response code.
        return Step::Answer(if offsets.progressed() {
            offsets.retry_immediately()
        } else {
            offsets.next = header.next_begin_offset;
            offsets.answer(code, Vec::new())
        });
    }
    if let Err(overload) = permit.reserve_bytes(command.body.len()) {
        return Step::Answer(
            offsets.retry_if_progressed_or(Answer::refusal(response::SYSTEM_BUSY, overload)),
        );
    }
    // Another filter may have been uploaded while the broker held the pull.
    let filter = match filter_for(state, pull).await {
        Ok(filter) => filter,
        Err(answer) => return Step::Answer(offsets.retry_if_progressed_or(answer)),
    };
    let batch = match state
        .batches
        .run(&filter, command.body.clone(), pull.count.into())
        .await
    {
        Ok(batch) => batch,
        Err(reason) => {
            return Step::Answer(
                offsets.retry_if_progressed_or(filter_failure(offsets, &pull.key, &reason)),
            );
        }
    };
    let failed = match batch.end {
        BatchEnd::AllDecided => {
            offsets.next = header.next_begin_offset;
            None
        }
        BatchEnd::Undecided(next) => {
            offsets.next = next;
            None
        }
        BatchEnd::Failed { offset, reason, .. } => {
            offsets.next = offset;
            Some(filter_failure(
                offsets,
                &pull.key,
                &format!("queue offset {offset}: {reason}"),
            ))
        }
        BatchEnd::Damaged {
            next_offset,
            reason,
        } => {
            offsets.next = next_offset.unwrap_or(offsets.next);
            Some(Answer::error(format!(
                "Pull Callback Exception, the broker's answer is damaged: {reason}"
            )))
        }
    };
    // Deliver kept messages even after a failure. The next pull then starts at the failed message.
    match failed {
        _ if !batch.kept.is_empty() => Step::Answer(offsets.answer(response::SUCCESS, batch.kept)),
        Some(failed) => Step::Answer(offsets.retry_if_progressed_or(failed)),
        None => Step::PullAgain,
    }
}

fn filter_failure(offsets: &PullProgress, key: &FilterKey, reason: &str) -> Answer {
    Answer {
        remark: Some(format!("do Message Filter Exception, {key} {reason}")),
        ..offsets.answer(response::SYSTEM_ERROR, Vec::new())
    }
}

fn broker_request(
    state: &State,
    pull: &Pull,
    (offset, count): (i64, u32),
    long_poll_time: Duration,
    is_first_round: bool,
) -> Command {
    let as_consumer_group = state.config.pull_as_own_group;
    // Commit the consumer's offset only once. A pull in the name of `FILTERSRV_CONSUMER_GROUP` must not commit it,
    // because the offset would go to the wrong group.
    let commit = pull
        .commit_offset
        .filter(|_| is_first_round && as_consumer_group);
    let (has_subscription, has_class_filter, is_lite_pull) = (true, false, false);
    let header = PullMessageRequest {
        consumer_group: if as_consumer_group {
            &pull.key.group
        } else {
            FILTERSRV_CONSUMER_GROUP
        },
        topic: &pull.key.topic,
        queue_id: pull.queue_id,
        queue_offset: offset,
        max_msg_nums: count as i32,
        sys_flag: pull_flag::build(
            commit.is_some(),
            !long_poll_time.is_zero(),
            has_subscription,
            has_class_filter,
            is_lite_pull,
        ),
        commit_offset: commit.unwrap_or(0),
        suspend_timeout_millis: long_poll_time.as_millis() as i64,
        subscription: Some("*"),
        sub_version: pull.sub_version,
        expression_type: Some("TAG"),
        max_msg_bytes: None,
        bname: None,
    };
    // Use binary headers, because encoding and decoding JSON would take longer than all other work on the request. The
    // broker answers in the same encoding.
    let mut request = Command::request_with(request::PULL_MESSAGE, &header)
        .with_serialize(SerializeType::Rocketmq);
    if let Some(account) = &pull.account {
        request.ext.push(FOR_ACCOUNT, account);
    }
    match as_consumer_group {
        true => request,
        false => request.with_ext(FOR_GROUP, &pull.key.group),
    }
}
