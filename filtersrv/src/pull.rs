//! Pull requests (11). Each pull is forwarded to the broker under the consumer's own group, the answer passes through
//! the filter, and the consumer gets what the filter keeps. If it keeps nothing, the server pulls again.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use minimq_common::acl::internal::{AccessLevel, Rights};
use minimq_protocol::body::{ConsumerConnection, MessageModel};
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{
    FOR_ACCOUNT, FOR_GROUP, GetConsumerConnectionListRequest, OWN_FILTER, PullMessageRequest,
    PullMessageResponse,
};
use minimq_protocol::message::split_records;
use minimq_protocol::name::FILTERSRV_CONSUMER_GROUP;
use minimq_protocol::sys_flag::pull as pull_flag;
use minimq_protocol::{Command, SerializeType};
use minimq_remoting::{Answers, Responder};
use tokio_util::sync::CancellationToken;

use crate::active_filter::{ActiveFilter, Key};
use crate::batch::End;
use crate::filter_registry::Choice;
use crate::flow::Permit;
use crate::state::State;

/// The longest time for which the broker may hold a pull.
const LONGEST_SUSPEND: Duration = Duration::from_secs(19);
/// If no message matches, the server pulls up to this many batches, and for up to this time, before it answers.
const LOOP_BATCHES: usize = 16;
const LOOP_TIME: Duration = Duration::from_millis(500);
/// A filter that keeps few messages makes the server pull more than the consumer asks for, up to this many.
const LARGEST_PULL: u32 = 1024;
/// How long to wait for the broker's answer, in addition to the time for which it may hold the pull.
const ANSWER_TIME: Duration = Duration::from_secs(10);
/// How long a pull without a filter waits for an upload.
const UPLOAD_WAIT: Duration = Duration::from_secs(1);

/// The content of a pull, copied from the read buffer.
#[derive(Debug)]
struct Pull {
    key: Key,
    connection: u64,
    /// The consumer's account, whose quota the broker applies.
    account: Option<String>,
    /// The consumer takes no filter that another connection has uploaded.
    own_filter: bool,
    queue_id: i32,
    offset: i64,
    count: u32,
    suspend: Duration,
    /// The offset to commit for the group.
    commit: Option<i64>,
    sub_version: i64,
}

/// The answer to the consumer.
#[derive(Debug)]
struct Answer {
    code: i32,
    remark: Option<String>,
    header: Option<PullMessageResponse>,
    records: Vec<Bytes>,
}

impl Answer {
    fn refusal(code: i32, remark: String) -> Self {
        Self {
            code,
            remark: Some(remark),
            header: None,
            records: Vec::new(),
        }
    }

    fn error(remark: String) -> Self {
        Self::refusal(response::SYSTEM_ERROR, remark)
    }
}

/// The offsets known so far.
#[derive(Debug)]
struct Offsets {
    begin: i64,
    next: i64,
    min: i64,
    max: i64,
}

impl Offsets {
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
            header: Some(header),
            records,
        }
    }

    /// Tells the consumer to pull again from the offset reached so far.
    fn nothing_yet(&self) -> Answer {
        self.answer(response::PULL_RETRY_IMMEDIATELY, Vec::new())
    }

    /// If messages have been skipped, reports that progress instead of the failure.
    fn or_progress(&self, failed: Answer) -> Answer {
        if self.progressed() {
            self.nothing_yet()
        } else {
            failed
        }
    }
}

/// Handles code 11. `gone` is cancelled when the connection ends.
pub(crate) fn pull(
    state: &Arc<State>,
    gone: &CancellationToken,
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
    let permit = match state.flow.begin(&pull.key.group) {
        Ok(permit) => permit,
        Err(remark) => return answers.refuse(id, response::SYSTEM_BUSY, &remark),
    };
    let responder = answers.later(id);
    let (state, gone) = (state.clone(), gone.clone());
    tokio::spawn(async move {
        // The broker sees only this server's account.
        let key = pull.key.clone();
        let needed = AccessLevel::Consume.on_both(&key.group, &key.topic);
        tokio::select! {
            biased;
            () = gone.cancelled() => {}
            denied = rights.wait_until_denied(|rights| rights.require(needed)) => {
                responder.refuse(denied.code(), &denied.remark());
            }
            (answer, permit) = serve(&state, pull, permit) => {
                respond(responder, consumable(&rights, &key.topic, answer), permit);
            }
        }
    });
}

/// Ends an answer before the first retry or dead letter of a topic that the consumer may not read.
fn consumable(rights: &Rights, topic: &str, mut answer: Answer) -> Answer {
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
    if let Some((next, header)) = messages.get(count).zip(answer.header.as_mut()) {
        header.next_begin_offset = next.queue_offset();
    }
    answer.records = messages
        .into_iter()
        .take(count)
        .map(|message| message.into_raw())
        .collect();
    answer
}

fn parse(command: &Command, connection: u64, rights: &Rights) -> Result<Pull, String> {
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
    let suspend = if has(pull_flag::SUSPEND) {
        header.suspend_timeout_millis.max(0) as u64
    } else {
        0
    };
    Ok(Pull {
        key: Key {
            topic: header.topic.into(),
            group: header.consumer_group.into(),
        },
        connection,
        account: rights.caller().map(|caller| caller.name().to_owned()),
        own_filter: command.ext.get(OWN_FILTER) == Some("true"),
        queue_id: header.queue_id,
        offset: header.queue_offset,
        count: header.max_msg_nums.unsigned_abs(),
        suspend: Duration::from_millis(suspend).min(LONGEST_SUSPEND),
        commit: has(pull_flag::COMMIT_OFFSET).then_some(header.commit_offset),
        sub_version: header.sub_version,
    })
}

fn respond(responder: Responder, mut answer: Answer, permit: Permit) {
    // All records are slices of one buffer, which is freed when the last of them is written. So it is enough to track
    // one.
    if let Some(largest) = answer.records.iter_mut().max_by_key(|part| part.len()) {
        *largest = permit.until_taken(std::mem::take(largest));
    }
    responder.respond_head(
        answer.code,
        answer.remark.as_deref(),
        answer.header.as_ref(),
        &answer.records,
    );
}

async fn serve(state: &State, pull: Pull, mut permit: Permit) -> (Answer, Permit) {
    let answer = match ready(state, &pull).await {
        Ok(filter) => pull_on(state, &pull, &filter, &mut permit).await,
        Err(answer) => answer,
    };
    (answer, permit)
}

/// The filter, if the broker is to be asked: this server is registered, and the filter is not paused.
async fn ready(state: &State, pull: &Pull) -> Result<Arc<ActiveFilter>, Answer> {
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
    match filter.why_paused() {
        None => Ok(filter),
        Some(why) => Err(Answer::error(format!(
            "do Message Filter Exception, {} {why}",
            pull.key
        ))),
    }
}

/// Whether a pull must not get the filter of another member. That holds in a group that broadcasts.
async fn needs_own_filter(state: &State, pull: &Pull) -> bool {
    if pull.own_filter {
        return true;
    }
    // Only members that share their queues commit with a pull.
    if pull.commit.is_some() {
        return false;
    }
    let has_own = !state
        .registry
        .lock()
        .lacks_upload(pull.connection, &pull.key);
    has_own || may_broadcast(state, &pull.key.group).await
}

/// Stock consumers tell only the broker that they broadcast. They do so before each upload.
async fn may_broadcast(state: &State, group: &str) -> bool {
    let header = GetConsumerConnectionListRequest {
        consumer_group: group,
    };
    let question = Command::request_with(request::GET_CONSUMER_CONNECTION_LIST, &header);
    let broker = &state.config.connect_which_broker;
    let Ok(answer) = state.client.call(broker, question, ANSWER_TIME).await else {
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

/// The filter for this pull. Waits a moment for an upload if there is none.
async fn filter_for(state: &State, pull: &Pull) -> Result<Arc<ActiveFilter>, Answer> {
    // In repository mode the whole group has one filter, which nobody uploads.
    let wants_own =
        state.config.client_upload_filter_class_enable && needs_own_filter(state, pull).await;
    let deadline = tokio::time::Instant::now() + UPLOAD_WAIT;
    loop {
        let uploaded = state.uploaded.notified();
        tokio::pin!(uploaded);
        uploaded.as_mut().enable();
        let choice = {
            let mut registry = state.registry.lock();
            match wants_own && registry.lacks_upload(pull.connection, &pull.key) {
                true => Choice::None(None),
                false => registry.choose(pull.connection, &pull.key, Instant::now()),
            }
        };
        if let Choice::Filter(filter) = choice {
            return Ok(filter);
        }
        if tokio::time::timeout_at(deadline, uploaded).await.is_err() {
            return Err(Answer::error(why_none(&choice, &pull.key)));
        }
    }
}

fn why_none(choice: &Choice, key: &Key) -> String {
    match choice {
        Choice::NoClass(why) => {
            let why = why
                .as_deref()
                .unwrap_or("the repository has not been asked yet");
            format!("Find Filter class failed, registered but no class: {why}, {key}")
        }
        Choice::None(Some(why)) => {
            format!(
                "Find Filter class failed, not registered: the upload was refused: {why}, {key}"
            )
        }
        Choice::Ambiguous => format!(
            "Find Filter class failed, upload first: members of the group use different filters and this connection has uploaded none, {key}"
        ),
        Choice::None(None) | Choice::Filter(_) => {
            format!("Find Filter class failed, not registered, upload first, {key}")
        }
    }
}

async fn pull_on(state: &State, pull: &Pull, filter: &ActiveFilter, permit: &mut Permit) -> Answer {
    let begin = Instant::now();
    let mut offsets = Offsets {
        begin: pull.offset,
        next: pull.offset,
        min: 0,
        max: 0,
    };
    for round in 0..LOOP_BATCHES {
        let elapsed = begin.elapsed();
        if round > 0 && elapsed >= LOOP_TIME {
            break;
        }
        let suspend = if round == 0 {
            pull.suspend
        } else {
            pull.suspend.min(LOOP_TIME).saturating_sub(elapsed)
        };
        let count = filter
            .needs_for(pull.count)
            .min(LARGEST_PULL)
            .max(pull.count);
        let request = forward(state, pull, (offsets.next, count), suspend, round == 0);
        let broker = &state.config.connect_which_broker;
        let call = state.client.call(broker, request, suspend + ANSWER_TIME);
        let answered = tokio::select! {
            answered = call => answered,
            () = state.stop.cancelled() => return offsets.nothing_yet(),
        };
        let command = match answered {
            Ok(command) => command,
            Err(error) => {
                return offsets
                    .or_progress(Answer::error(format!("Pull Callback Exception, {error}")));
            }
        };
        match after_answer(state, pull, &command, &mut offsets, permit).await {
            Step::On => {}
            Step::Answer(answer) => return answer,
        }
    }
    offsets.nothing_yet()
}

/// What to do after an answer of the broker.
enum Step {
    /// Pull again, because there is nothing for the consumer.
    On,
    /// Send this answer.
    Answer(Answer),
}

async fn after_answer(
    state: &State,
    pull: &Pull,
    command: &Command,
    offsets: &mut Offsets,
    permit: &mut Permit,
) -> Step {
    let code = command.code;
    let known = [
        response::SUCCESS,
        response::PULL_NOT_FOUND,
        response::PULL_RETRY_IMMEDIATELY,
        response::PULL_OFFSET_MOVED,
    ];
    if !known.contains(&code) {
        let failed = Answer::error(format!(
            "Pull Callback Exception, CODE: {code} DESC: {}",
            command.remark()
        ));
        return Step::Answer(offsets.or_progress(failed));
    }
    let header: PullMessageResponse = match command.header() {
        Ok(header) => header,
        Err(error) => {
            let failed = Answer::error(format!(
                "Pull Callback Exception, the broker's answer {code}: {error}"
            ));
            return Step::Answer(offsets.or_progress(failed));
        }
    };
    (offsets.min, offsets.max) = (header.min_offset, header.max_offset);
    if code != response::SUCCESS {
        // First report the skipped messages. The consumer's next pull gets this answer again.
        return Step::Answer(if offsets.progressed() {
            offsets.nothing_yet()
        } else {
            offsets.next = header.next_begin_offset;
            offsets.answer(code, Vec::new())
        });
    }
    if let Err(overload) = permit.hold(command.body.len()) {
        return Step::Answer(offsets.or_progress(Answer::refusal(response::SYSTEM_BUSY, overload)));
    }
    // Another filter may have been uploaded while the broker held the pull.
    let filter = match filter_for(state, pull).await {
        Ok(filter) => filter,
        Err(answer) => return Step::Answer(offsets.or_progress(answer)),
    };
    let batch = match state
        .batches
        .run(&filter, command.body.clone(), pull.count.into())
        .await
    {
        Ok(batch) => batch,
        Err(reason) => {
            return Step::Answer(offsets.or_progress(failure(offsets, &pull.key, &reason)));
        }
    };
    let failed = match batch.end {
        End::All => {
            offsets.next = header.next_begin_offset;
            None
        }
        End::Undecided(next) => {
            offsets.next = next;
            None
        }
        End::Failed { offset, reason, .. } => {
            offsets.next = offset;
            Some(failure(
                offsets,
                &pull.key,
                &format!("queue offset {offset}: {reason}"),
            ))
        }
        End::Damaged { behind, reason } => {
            offsets.next = behind.unwrap_or(offsets.next);
            Some(Answer::error(format!(
                "Pull Callback Exception, the broker's answer is damaged: {reason}"
            )))
        }
    };
    match failed {
        _ if !batch.kept.is_empty() => Step::Answer(offsets.answer(response::SUCCESS, batch.kept)),
        Some(failed) => Step::Answer(offsets.or_progress(failed)),
        None => Step::On,
    }
}

fn failure(offsets: &Offsets, key: &Key, reason: &str) -> Answer {
    Answer {
        remark: Some(format!("do Message Filter Exception, {key} {reason}")),
        ..offsets.answer(response::SYSTEM_ERROR, Vec::new())
    }
}

/// The pull request for the broker.
fn forward(
    state: &State,
    pull: &Pull,
    (offset, count): (i64, u32),
    suspend: Duration,
    first: bool,
) -> Command {
    let own = state.config.pull_as_own_group;
    let commit = pull.commit.filter(|_| first && own);
    let header = PullMessageRequest {
        consumer_group: if own {
            &pull.key.group
        } else {
            FILTERSRV_CONSUMER_GROUP
        },
        topic: &pull.key.topic,
        queue_id: pull.queue_id,
        queue_offset: offset,
        max_msg_nums: count as i32,
        sys_flag: pull_flag::build(commit.is_some(), !suspend.is_zero(), true, false, false),
        commit_offset: commit.unwrap_or(0),
        suspend_timeout_millis: suspend.as_millis() as i64,
        subscription: Some("*"),
        sub_version: pull.sub_version,
        expression_type: Some("TAG"),
        max_msg_bytes: None,
        bname: None,
    };
    // Binary headers, because encoding and decoding JSON would take longer than all other work on the request. The
    // broker answers in the same encoding.
    let mut request = Command::request_with(request::PULL_MESSAGE, &header)
        .with_serialize(SerializeType::Rocketmq);
    if let Some(account) = &pull.account {
        request.ext.push(FOR_ACCOUNT, account);
    }
    match own {
        true => request,
        false => request.with_ext(FOR_GROUP, &pull.key.group),
    }
}
