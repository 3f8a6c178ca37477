//! The `queryMsgBy…` commands find messages by id, key or offset. A message's *tracks* say which groups have consumed
//! it. Some commands can also resend the message, or have a chosen consumer process it.
//!
//! RocketMQ calls the producer's id of a message its "unique key".

use std::fmt;
use std::str::FromStr;

use clap::ArgAction::Set;
use clap::Args;
use minimq_client::admin::{MessageLookup, TrackState};
use minimq_client::{Delivery, Message, RefusalKind};
use minimq_ops::connection::context::Context;
use minimq_ops::connection::target::Target;
use minimq_ops::failure::Failure;
use minimq_ops::operations::dead_letters;
use minimq_ops::operations::sending::Stored;
use minimq_ops::options::period::{Period, TimeRange};
use minimq_ops::options::values::{List, WrongValue, choice, integer, within};
use minimq_ops::output::columns::plain_cell;
use minimq_ops::output::report::{Report, warn};
use minimq_ops::output::text;
use minimq_ops::queries::body::View;
use minimq_ops::queries::failed_delivery::{FailureOutcome, failure_outcome};
use minimq_ops::queries::messages::MAX_LOOKUP_RESULTS;
use minimq_protocol::body::MessageQueue;
use minimq_protocol::message::dedup::DEDUP_ID;
use minimq_protocol::message::id::OffsetId;
use minimq_protocol::message::timer::is_timer_property;
use minimq_protocol::name;
use serde::Serialize;
use serde_json::json;

use super::print_messages::refuse_light_queues;
use super::send_message::receipt_json;
use crate::message::files::is_reserved;
use crate::syntax::command::{CommandSpec, Outcome, Run};
use crate::views::formats::{Charset, describe, message_json, parse_json_or_null};

/// Maximum number of topics that are searched for a producer's id.
const MAX_SEARCHED_TOPICS: usize = 1000;

pub(crate) const COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "queryMsgById",
        about: "Find a message by the id that the broker or its producer gave it",
        example: "queryMsgById -i 7F00000100002A9F0000000000000000",
        confirmation: None,
        run: &Run::of(by_id),
    },
    CommandSpec {
        name: "queryMsgByKey",
        about: "Find the messages of a topic that have a given key",
        example: "queryMsgByKey -t Orders -k order-17",
        confirmation: None,
        run: &Run::of(by_key),
    },
    CommandSpec {
        name: "queryMsgByUniqueKey",
        about: "Find a message by the id that its producer gave it",
        example: "queryMsgByUniqueKey -t Orders -i 0A0000090DEF18B4AAC27E0F3A5C0001",
        confirmation: None,
        run: &Run::of(by_unique_key),
    },
    CommandSpec {
        name: "queryMsgByOffset",
        about: "Show the message at a given offset of a queue",
        example: "queryMsgByOffset -t Orders -b broker-a -i 0 -o 17",
        confirmation: None,
        run: &Run::of(by_offset),
    },
];

/// How the body of a message is shown.
#[derive(Args)]
struct BodyDisplay {
    /// Shows a JSON body with indentation, and all of a binary one in hexadecimal
    #[arg(long)]
    pretty: bool,
    /// Writes the whole body to this file
    #[arg(long = "bodyFile")]
    body_file: Option<String>,
    /// The body's character set: UTF-8, ISO-8859-1, or hex to see bytes
    #[arg(short = 'f', long = "bodyFormat", conflicts_with_all = ["pretty", "body_file"])]
    body_format: Option<Charset>,
}

/// A member that is to consume the message.
#[derive(Args)]
struct Recipient {
    /// With -d: the group whose member consumes the message
    #[arg(short, long = "consumerGroup")]
    group: Option<String>,
    /// With -g: that member's client id
    #[arg(short = 'd', long = "clientId")]
    client_id: Option<String>,
}

#[derive(Args)]
struct QueryMsgByIdArgs {
    /// Message ids, separated by commas
    #[arg(short, long = "msgId")]
    id: List,
    /// The topic to search for a producer's id [default: all topics]
    #[arg(short, long)]
    topic: Option<String>,
    #[command(flatten)]
    recipient: Recipient,
    /// Sends the message again; a dead letter goes only to its group
    #[arg(short, long = "sendMessage", default_value = "false", action = Set)]
    send_message: bool,
    /// Not supported: give the unit's name servers with -n
    #[arg(short, long = "unitName")]
    unit_name: Option<String>,
    #[command(flatten)]
    display: BodyDisplay,
    /// Only this cluster's brokers
    #[arg(short, long)]
    cluster: Option<String>,
}

#[derive(Args)]
#[command(mut_arg("begin", |arg| arg.short('b').visible_alias("beginTimestamp")))]
#[command(mut_arg("end", |arg| arg.help("Latest store time").short('e').visible_alias("endTimestamp")))]
struct QueryMsgByKeyArgs {
    /// The topic
    #[arg(short, long)]
    topic: String,
    /// The key
    #[arg(short, long = "msgKey")]
    key: String,
    #[command(flatten)]
    period: Period,
    /// Maximum number of messages per broker
    #[arg(short, long, default_value = "64", value_parser = within::<i32>(1..=10_000), visible_alias = "maxNum")]
    max: i32,
    /// Only this cluster's brokers
    #[arg(short, long)]
    cluster: Option<String>,
    /// K for keys; T is refused, because tags have no index
    #[arg(short = 'p', long = "keyType", default_value = "K")]
    key_type: KeyType,
    /// Not supported: use --end for older messages
    #[arg(short, long = "lastKey")]
    last_key: Option<String>,
}

#[derive(Args)]
#[command(mut_arg("begin", |arg| arg.short('s').visible_alias("startTime")))]
#[command(mut_arg("end", |arg| arg.short('e').help("Latest store time").visible_alias("endTime")))]
struct QueryMsgByUniqueKeyArgs {
    /// The message id from the producer
    #[arg(short, long = "msgId")]
    id: String,
    /// The topic
    #[arg(short, long)]
    topic: String,
    #[command(flatten)]
    recipient: Recipient,
    /// Shows all copies, not only the first
    #[arg(short = 'a', long = "showAll", conflicts_with = "group")]
    show_all: bool,
    #[command(flatten)]
    display: BodyDisplay,
    /// Only this cluster's brokers
    #[arg(short, long)]
    cluster: Option<String>,
    #[command(flatten)]
    period: Period,
}

#[derive(Args)]
struct QueryMsgByOffsetArgs {
    /// The topic
    #[arg(short, long)]
    topic: String,
    /// The broker's name
    #[arg(short, long = "brokerName")]
    broker: String,
    /// The queue
    #[arg(short = 'i', long = "queueId", value_parser = integer::<i32>)]
    queue_id: i32,
    /// The position in the queue
    #[arg(short, long, value_parser = integer::<i64>)]
    offset: i64,
    #[command(flatten)]
    display: BodyDisplay,
    /// Must equal -t: light message queues are not supported
    #[arg(short, long = "routeTopic")]
    route_topic: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum KeyType {
    Key,
    Tag,
}

impl FromStr for KeyType {
    type Err = WrongValue;

    fn from_str(text: &str) -> Result<Self, WrongValue> {
        choice(text, &[("K", Self::Key), ("T", Self::Tag)])
    }
}

fn state_name(state: TrackState, failed_delivery: Option<FailureOutcome>) -> &'static str {
    match state {
        _ if failed_delivery == Some(FailureOutcome::DeadLetter) => "DEAD_LETTER",
        _ if failed_delivery == Some(FailureOutcome::Retried) => "RETRIED",
        TrackState::Consumed => "CONSUMED",
        TrackState::ConsumedButFiltered => "CONSUMED_BUT_FILTERED",
        TrackState::Pull => "PULL",
        TrackState::NotConsumedYet => "NOT_CONSUME_YET",
        TrackState::NotOnline => "NOT_ONLINE",
        _ => "UNKNOWN",
    }
}

/// The display options have no effect when the message is resent, or passed to a consumer.
fn refuse_display_options(display: &BodyDisplay) -> Result<(), Failure> {
    if display.pretty || display.body_file.is_some() || display.body_format.is_some() {
        return Err(Failure::Usage(
            "--pretty, --bodyFormat and --bodyFile are for reading a message: leave them out to pass it on"
                .to_owned(),
        ));
    }
    Ok(())
}

/// Adds the message to `report`, and writes its body to the file of `--bodyFile`.
fn describe_with_body(display: &BodyDisplay, report: Report, message: &Delivery) -> Outcome {
    let body = message.body();
    let mut body_text = String::new();
    if let Some(path) = &display.body_file {
        std::fs::write(path, body)
            .map_err(|error| Failure::io(format!("cannot write {path}"), error))?;
        body_text = format!("{} written to {path}", text::count(body.len(), "byte"));
    }
    if display.pretty {
        // The first view is the one that suits the body best.
        let pretty = View::all_for(body)[0].show(body);
        return Ok(describe(report, message, body_text).paragraph(&pretty));
    }
    if body_text.is_empty() {
        body_text = display.body_format.unwrap_or(Charset::Utf8).decode(body);
    }
    Ok(describe(report, message, body_text))
}

/// Whether a group has consumed a message.
#[derive(Serialize)]
pub(crate) struct Track {
    pub(crate) group: String,
    pub(crate) state: &'static str,
    /// Why the state is unknown, or the verdict of the group's filter.
    pub(crate) error: Option<String>,
}

/// The groups of a message's topic could not be listed.
pub(crate) struct TracksError(minimq_client::Error);

impl fmt::Display for TracksError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "what became of it is not known: {}", self.0)
    }
}

pub(crate) async fn tracks(cx: &Context, message: &Delivery) -> Result<Vec<Track>, TracksError> {
    let tracks = cx.admin.message_tracks(message).await;
    let tracks = tracks.map_err(TracksError)?;
    let with_states = cx.map_concurrently(&tracks, async |track| Track {
        group: track.group.clone(),
        state: state_name(track.state, failure_outcome(cx, message, track).await),
        error: track.error.clone(),
    });
    Ok(with_states.await)
}

/// In JSON, a single message is an object and several are a list.
async fn report_with_tracks(cx: &Context, display: &BodyDisplay, messages: &[Delivery]) -> Outcome {
    if let Some(path) = &display.body_file {
        let [message] = messages else {
            return Err(Failure::Usage(format!(
                "--bodyFile takes the body of one message, but there are {}: give one broker's id",
                messages.len()
            )));
        };
        if cx.dry_run {
            let bytes = text::count(message.body().len(), "byte");
            return Ok(Report::done(format!("would write {bytes} to {path}")));
        }
    }
    let (mut json, mut report) = (Vec::new(), Report::default());
    for message in messages {
        report = describe_with_body(display, report, message)?
            .line("")
            .line("");
        let mut value = message_json(message);
        match tracks(cx, message).await {
            Ok(tracks) => {
                value["tracks"] = json!(tracks);
                if tracks.is_empty() {
                    report = report.line("WARN: No Consumer");
                }
                report = report.lines(tracks.iter().map(|track| {
                    format!(
                        "MessageTrack [consumerGroup={}, trackType={}, exceptionDesc={}]",
                        track.group,
                        track.state,
                        track.error.as_deref().unwrap_or_default()
                    )
                }));
            }
            Err(error) => report = report.with_failure(error.to_string()),
        }
        json.push(value);
    }
    let json = match json.len() {
        1 => json.pop().unwrap_or_default(),
        _ => json.into(),
    };
    Ok(report.with_json(json))
}

/// The `(group, client id)` of the consumer that `-g` and `-d` select.
fn selected_member(recipient: &Recipient) -> Result<Option<(&str, &str)>, Failure> {
    match (recipient.group.as_deref(), recipient.client_id.as_deref()) {
        (Some(group), Some(client)) => Ok(Some((group, client))),
        (None, None) => Ok(None),
        _ => Err(Failure::Usage(
            "to have a member consume the message give both its group with -g and its client id with -d".to_owned(),
        )),
    }
}

async fn consume_directly(
    cx: &Context,
    (group, client): (&str, &str),
    topic: &str,
    id: &str,
) -> Outcome {
    if cx.dry_run {
        return Ok(Report::done(format!(
            "would have member {client} of group {group} consume {id}"
        )));
    }
    let result = cx.admin.consume_directly(group, client, topic, id).await?;
    let result_name = result.consume_result.map(|r| r.to_string());
    let line = format!(
        "ConsumeMessageDirectlyResult [order={}, autoCommit={}, consumeResult={}, remark={}, spentTimeMills={}]",
        result.order,
        result.auto_commit,
        result_name.as_deref().unwrap_or_default(),
        result.remark.as_deref().unwrap_or_default(),
        result.spent_time_mills
    );
    let json = parse_json_or_null(&result.to_json(minimq_protocol::json::Flavour::Standard));
    Ok(Report::new(json).line(line))
}

async fn send_again(cx: &Context, message: &Delivery) -> Outcome {
    let id = message.id();
    let topic = message.record().topic();
    if let Some(group) = name::group_of_dlq_topic(topic) {
        // A copy sent to the dead-letter topic would not reach the group, so replay the dead letter instead.
        dead_letters::send_again(cx, group, message).await?;
        let line = format!("group {group} gets {id} once more");
        return Ok(Report::new(json!({ "original": id, "group": group })).line(line));
    }
    if cx.dry_run {
        return Ok(Report::done(format!("would send {id} again to {topic}")));
    }
    let mut copy = Message::new(topic, message.body().clone()).flag(message.flag());
    for key in message.keys() {
        copy = copy.key(key);
    }
    if let Some(tag) = message.tag() {
        copy = copy.tag(tag);
    }
    for (name, value) in message.properties().iter() {
        // With its DEDUP_ID, the copy would be dropped as a duplicate.
        if !is_reserved(name) && !is_timer_property(name) && name != DEDUP_ID {
            copy = copy.property(name, value);
        }
    }
    let producer = cx.client.producer("ReSendMsgById").build().await?;
    let stored = Stored::of(producer.send(copy).await)?;
    let receipt = &stored.receipt;
    producer.shutdown().await;
    let line = format!(
        "prepare resend msg. originalMsgId={id} SendResult [sendStatus={}, msgId={}, offsetMsgId={}, messageQueue={}, \
         queueOffset={}]",
        stored.status_name(),
        receipt.id,
        receipt.offset_id,
        receipt.queue,
        receipt.queue_offset
    );
    Ok(Report::new(json!({ "original": id, "sent": receipt_json(&stored) })).line(line))
}

/// Looks `id` up as an offset id, and then as a producer's id. Of several messages with that producer's id, returns the
/// earliest.
async fn find_by_any_id(
    cx: &Context,
    args: &QueryMsgByIdArgs,
    id: &str,
) -> Result<Delivery, Failure> {
    let offset_id_error = match cx.admin.message_by_offset_id(id).await {
        Ok(message) => return Ok(message),
        Err(error) => error,
    };
    let may_be_producer_id = id.len() >= 32 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    let topics = match args.topic.as_deref() {
        Some(topic) => vec![topic.to_owned()],
        // Search all topics only if `id` may be a producer's id. An error with a response code shows that `id` is an
        // offset id, because a broker has answered at the address that `id` encodes.
        None if !may_be_producer_id || offset_id_error.code().is_some() => {
            return Err(offset_id_error.into());
        }
        None => cx.admin.topics().await?,
    };
    if topics.len() > MAX_SEARCHED_TOPICS {
        return Err(Failure::Usage(format!(
            "{id} is not found as a broker's id, and there are more than {MAX_SEARCHED_TOPICS} topics to search for a \
             producer's: give the topic with -t"
        )));
    }
    let found = cx
        .map_concurrently(&topics, |topic| cx.admin.message_by_unique_id(topic, id))
        .await;
    let (found, failed): (Vec<_>, Vec<_>) = found.into_iter().partition(Result::is_ok);
    // A delayed or transactional message first waits in a system topic. Prefer the copy in its own topic.
    let first = found.into_iter().flatten().flatten().min_by_key(|message| {
        (
            name::is_system_topic(message.record().topic()),
            message.stored_ms(),
        )
    });
    // If nothing was found and a broker could not read its archive, the message may be in that archive, so report the
    // error. Other failures are expected when searching many topics, because the account may not be allowed to read
    // them all.
    let mut failed = failed.into_iter().filter_map(Result::err);
    if first.is_none()
        && let Some(outage) =
            failed.find(|error| error.refusal_kind() == Some(RefusalKind::ArchiveUnreadable))
    {
        return Err(outage.into());
    }
    first.ok_or_else(|| match id.parse::<OffsetId>() {
        Ok(_) => offset_id_error.into(),
        Err(_) => Failure::NotFound(format!(
            "query message by key finished, but no message. (CODE: 208): no message has the id {id}"
        )),
    })
}

async fn check_cluster(
    cx: &Context,
    args: &QueryMsgByIdArgs,
    message: &Delivery,
) -> Result<(), Failure> {
    let Some(cluster) = &args.cluster else {
        return Ok(());
    };
    let id = message.record().message_id();
    let registered = cx.admin.registered_broker_of(id).await;
    let host = registered.unwrap_or_else(|| id.host.to_string());
    let brokers = cx.list_brokers(Some(cluster)).await?;
    if brokers
        .iter()
        .any(|broker| broker.addr == host || broker.broker_name == message.queue().broker_name)
    {
        return Ok(());
    }
    Err(Failure::NotFound(format!(
        "message {} was stored by {host}, which is not in cluster {cluster}: leave out -c",
        message.id()
    )))
}

async fn by_id(cx: &Context, args: &QueryMsgByIdArgs) -> Outcome {
    let ids: Vec<&str> = args.id.non_empty().collect();
    if ids.is_empty() {
        return Err(Failure::Usage("--msgId names no id".to_owned()));
    }
    if args.unit_name.is_some() {
        return Err(Failure::Usage(
            "--unitName has no effect here: give the unit's name servers with -n".to_owned(),
        ));
    }
    let member = selected_member(&args.recipient)?;
    if args.send_message && member.is_some() {
        return Err(Failure::Usage(
            "--sendMessage has no effect with --consumerGroup: give only one of them".to_owned(),
        ));
    }
    let mut found = Vec::new();
    for id in &ids {
        let message = find_by_any_id(cx, args, id).await?;
        check_cluster(cx, args, &message).await?;
        found.push(message);
    }
    if !args.send_message && member.is_none() {
        return report_with_tracks(cx, &args.display, &found).await;
    }
    refuse_display_options(&args.display)?;
    let mut final_report = Report::default();
    for message in &found {
        let report = match member {
            Some(member) => {
                consume_directly(cx, member, message.record().topic(), &message.offset_id()).await?
            }
            None => send_again(cx, message).await?,
        };
        if found.len() > 1 {
            cx.show(&report)?;
            final_report = Report::already_printed();
        } else {
            final_report = report;
        }
    }
    Ok(final_report)
}

/// Finds the messages with a key, or with a producer's id if `is_unique_key`, oldest first. Also returns an error line
/// for each broker that failed.
async fn look_up(
    cx: &Context,
    cluster: Option<&str>,
    lookup: MessageLookup<'_>,
    is_unique_key: bool,
) -> Result<(Vec<Delivery>, Vec<String>), Failure> {
    let addrs = Target::of_cluster(cluster)
        .brokers_with_topic(cx, lookup.topic)
        .await?;
    let (answers, failures) = cx
        .fan_out(&addrs, |addr| {
            cx.admin.query_at(addr, lookup, is_unique_key)
        })
        .await?;
    let mut found: Vec<Delivery> = answers.into_iter().flat_map(|(_, found)| found).collect();
    found.sort_by_key(|message| (message.stored_ms(), message.queue_offset()));
    Ok((found, failures))
}

async fn by_key(cx: &Context, args: &QueryMsgByKeyArgs) -> Outcome {
    if args.key_type == KeyType::Tag {
        return Err(Failure::Usage(
            "brokers keep no index of tags: use `mqadmin topic search TOPIC -s TAG`".to_owned(),
        ));
    }
    if args.last_key.is_some() {
        return Err(Failure::Usage(
            "--lastKey has no effect here: --end shows older messages".to_owned(),
        ));
    }
    let TimeRange { begin_ms, end_ms } = args.period.validated_range()?;
    let lookup = MessageLookup {
        topic: &args.topic,
        key: &args.key,
        max: args.max,
        begin_ms: begin_ms.unwrap_or(0),
        end_ms: end_ms.unwrap_or(i64::MAX),
    };
    let is_unique_key = false;
    let (found, failures) = look_up(cx, args.cluster.as_deref(), lookup, is_unique_key).await?;
    if found.is_empty() && failures.is_empty() {
        return Err(Failure::NotFound(format!(
            "query message by key finished, but no message. (CODE: 208): topic {} holds no message with key {}",
            lookup.topic, lookup.key
        )));
    }
    if found.len() >= MAX_LOOKUP_RESULTS.min(lookup.max as usize) {
        warn(
            "mqadmin queryMsgByKey: these are the newest matches, and there may be more: --end shows older ones",
        );
    }
    let report = Report::new(found.iter().map(message_json).collect()).with_failures(failures);
    Ok(report.text_columns(
        &found,
        &[
            ("#Message ID", |m| plain_cell(m.id())),
            ("#QID", |m| plain_cell(m.record().queue_id())),
            ("#Offset", |m| plain_cell(m.queue_offset())),
        ],
    ))
}

async fn by_unique_key(cx: &Context, args: &QueryMsgByUniqueKeyArgs) -> Outcome {
    let (topic, id) = (&args.topic, &args.id);
    let range = args.period.validated_range()?;
    let has_cluster_or_period = args.cluster.is_some() || range != TimeRange::default();
    let member = selected_member(&args.recipient)?;
    if member.is_some() {
        refuse_display_options(&args.display)?;
    }
    // Without a cluster or period to check, the message need not be looked up here: the broker finds it by its id, and
    // passes it to the consumer.
    if let Some(member) = member
        && !has_cluster_or_period
    {
        return consume_directly(cx, member, topic, id).await;
    }
    let (mut found, failures) = if args.show_all || has_cluster_or_period {
        let lookup = MessageLookup {
            topic,
            key: id,
            max: MAX_LOOKUP_RESULTS as i32,
            begin_ms: range.begin_ms.unwrap_or(0),
            end_ms: range.end_ms.unwrap_or(i64::MAX),
        };
        let is_unique_key = true;
        look_up(cx, args.cluster.as_deref(), lookup, is_unique_key).await?
    } else {
        let first = cx.admin.message_by_unique_id(topic, id).await?;
        (first.into_iter().collect(), Vec::new())
    };
    if found.is_empty() && failures.is_empty() {
        return Err(Failure::NotFound(format!(
            "query message by key finished, but no message. (CODE: 208): topic {topic} holds no message with id {id}"
        )));
    }
    if let (Some(member), Some(first)) = (member, found.first()) {
        return consume_directly(cx, member, topic, &first.offset_id()).await;
    }
    if !args.show_all {
        found.truncate(1);
    }
    Ok(report_with_tracks(cx, &args.display, &found)
        .await?
        .with_failures(failures))
}

async fn by_offset(cx: &Context, args: &QueryMsgByOffsetArgs) -> Outcome {
    refuse_light_queues(args.route_topic.as_deref(), &args.topic)?;
    let queue = MessageQueue::new(&args.topic, &args.broker, args.queue_id);
    let offset = args.offset;
    let max_messages = 1;
    let pulled = cx.admin.pull(&queue, "*", offset, max_messages).await?;
    let message = pulled
        .messages
        .into_iter()
        .find(|m| m.queue_offset() == offset)
        .ok_or_else(|| {
            let (from, to) = (pulled.min_offset, pulled.max_offset);
            let why = if (from..to).contains(&offset) {
                "; its record is gone or damaged: `mqadmin damagedRecords` shows damaged ones"
            } else {
                ""
            };
            Failure::NotFound(format!(
                "{queue} has no message at {offset}: it begins at {from} and ends before {to}{why}"
            ))
        })?;
    report_with_tracks(cx, &args.display, &[message]).await
}
