//! Single messages: finds them by id, key or offset, and shows who has consumed them.

use minimq_client::admin::{MessageLookup, TrackState};
use minimq_client::{Delivery, Message};
use minimq_protocol::body::MessageQueue;
use minimq_protocol::internal::dedup::DEDUP_ID;
use minimq_protocol::message_id::OffsetId;
use minimq_protocol::name;
use minimq_protocol::timer::is_timer_property;
use serde_json::json;

use super::message_files::is_reserved;
use super::sending::{receipt_json, status_name};
use super::shape::{describe, message_json, value_of};
use crate::columns::same;
use crate::command::{CommandSpec, Kind, Opt, Outcome, default, flag, long, optional, required};
use crate::context::Context;
use crate::failure::Failure;
use crate::queries::body::View;
use crate::queries::fate::{Failed, failed};
use crate::queries::messages::BROKERS_MOST;
use crate::queries::shape::body_text;
use crate::report::{Report, warn};
use crate::text;

/// How many messages of one broker a search by key shows, unless `--max` changes it.
const MAX_BY_KEY: &str = "64";
/// Most topics in which a producer's id is looked for.
const MOST_SEARCHED: usize = 1000;
const PRETTY: Opt = long(
    "pretty",
    Kind::Flag,
    "Shows a JSON body with indentation, and all of a binary one in hexadecimal",
);
const BODY_FILE: Opt = long(
    "bodyFile",
    Kind::Optional,
    "Writes the whole body to this file",
);

pub(crate) const COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "queryMsgById",
        about: "Find a message by the id that the broker or its producer gave it",
        example: "queryMsgById -i 7F00000100002A9F0000000000000000",
        options: &[
            required('i', "msgId", "The id, several with ,"),
            optional(
                't',
                "topic",
                "Where to look for a producer's id [default: all topics]",
            ),
            optional(
                'g',
                "consumerGroup",
                "With -d: has that group's member consume it",
            ),
            optional('d', "clientId", "The member"),
            default(
                's',
                "sendMessage",
                "false",
                "Sends the message again; a dead letter goes only to its group",
            ),
            optional(
                'u',
                "unitName",
                "Refused, because units have no meaning here",
            ),
            PRETTY,
            BODY_FILE,
        ],
        danger: None,
        run: |cx| Box::pin(by_id(cx)),
    },
    CommandSpec {
        name: "queryMsgByKey",
        about: "Find the messages of a topic that have a given key",
        example: "queryMsgByKey -t Orders -k order-17",
        options: &[
            required('t', "topic", "The topic"),
            required('k', "msgKey", "The key"),
            long(
                "begin",
                Kind::Optional,
                "Stored not before, as yesterday, \"2026-12-23 13:00\", -2h, or milliseconds",
            ),
            long("end", Kind::Optional, "Stored not after"),
            long(
                "max",
                Kind::Default(MAX_BY_KEY),
                "Maximum number of messages per broker",
            ),
        ],
        danger: None,
        run: |cx| Box::pin(by_key(cx)),
    },
    CommandSpec {
        name: "queryMsgByUniqueKey",
        about: "Find a message by the id that its producer gave it",
        example: "queryMsgByUniqueKey -t Orders -i 0A0000090DEF18B4AAC27E0F3A5C0001",
        options: &[
            required('i', "msgId", "The client's id"),
            required('t', "topic", "The topic"),
            optional(
                'g',
                "consumerGroup",
                "With -d: has that group's member consume it",
            ),
            optional('d', "clientId", "The member"),
            flag('a', "showAll", "All copies, not the first one only"),
            PRETTY,
            BODY_FILE,
        ],
        danger: None,
        run: |cx| Box::pin(by_unique_key(cx)),
    },
    CommandSpec {
        name: "queryMsgByOffset",
        about: "Show the message at a given offset of a queue",
        example: "queryMsgByOffset -t Orders -b broker-a -i 0 -o 17",
        options: &[
            required('t', "topic", "The topic"),
            required('b', "brokerName", "The broker's name"),
            required('i', "queueId", "The queue"),
            required('o', "offset", "The position in the queue"),
            PRETTY,
            BODY_FILE,
        ],
        danger: None,
        run: |cx| Box::pin(by_offset(cx)),
    },
];

fn state_name(state: TrackState, failed: Option<Failed>) -> &'static str {
    match state {
        _ if failed == Some(Failed::DeadLetter) => "DEAD_LETTER",
        _ if failed == Some(Failed::Retried) => "RETRIED",
        TrackState::Consumed => "CONSUMED",
        TrackState::ConsumedButFiltered => "CONSUMED_BUT_FILTERED",
        TrackState::Pull => "PULL",
        TrackState::NotConsumedYet => "NOT_CONSUME_YET",
        TrackState::NotOnline => "NOT_ONLINE",
        TrackState::Unknown => "UNKNOWN",
    }
}

/// Refuses the options that show a body, for a command that passes the message on instead.
fn shows_no_body(cx: &Context) -> Result<(), Failure> {
    if cx.flag(PRETTY.long) || cx.optional(BODY_FILE.long).is_some() {
        return Err(Failure::Usage(
            "--pretty and --bodyFile are for reading a message: leave them out to pass it on"
                .to_owned(),
        ));
    }
    Ok(())
}

/// Describes a message with its body as the options want it shown. Writes the file of `--bodyFile`.
fn describe_with_body(cx: &Context, report: Report, message: &Delivery) -> Outcome {
    let body = message.body();
    let mut shown = String::new();
    if let Some(path) = cx.optional(BODY_FILE.long) {
        std::fs::write(path, body)
            .map_err(|error| Failure::io(format!("cannot write {path}"), error))?;
        shown = format!("{} written to {path}", text::count(body.len(), "byte"));
    }
    if cx.flag(PRETTY.long) {
        let pretty = View::all_for(body)[0].show(body);
        return Ok(describe(report, message, shown).paragraph(&pretty));
    }
    if shown.is_empty() {
        shown = body_text(body).into_owned();
    }
    Ok(describe(report, message, shown))
}

/// Describes messages and who has consumed them. In JSON, a single message is an object and several are a list.
async fn with_tracks(cx: &Context, messages: &[Delivery]) -> Outcome {
    if let Some(path) = cx.optional(BODY_FILE.long) {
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
        report = describe_with_body(cx, report, message)?.line("").line("");
        let mut value = message_json(message);
        match cx.admin.message_tracks(message).await {
            Ok(tracks) => {
                let states = cx
                    .all(&tracks, async |track| {
                        state_name(track.state, failed(cx, message, track).await)
                    })
                    .await;
                let tracks: Vec<_> = tracks.iter().zip(states).collect();
                value["tracks"] = tracks
                    .iter()
                    .map(|(track, state)| json!({ "group": track.group, "state": state, "error": track.error }))
                    .collect();
                if tracks.is_empty() {
                    report = report.line("WARN: No Consumer");
                }
                report = report.lines(tracks.iter().map(|(track, state)| {
                    format!(
                        "MessageTrack [consumerGroup={}, trackType={}, exceptionDesc={}]",
                        track.group,
                        state,
                        track.error.as_deref().unwrap_or_default()
                    )
                }));
            }
            Err(error) => {
                report = report.partly(format!("what became of it is not known: {error}"))
            }
        }
        json.push(value);
    }
    let json = match json.len() {
        1 => json.pop().unwrap_or_default(),
        _ => json.into(),
    };
    Ok(report.with_json(json))
}

/// The member selected by `-g` and `-d`, which must be used together.
fn member(cx: &Context) -> Result<Option<(&str, &str)>, Failure> {
    match (cx.optional("consumerGroup"), cx.optional("clientId")) {
        (Some(group), Some(client)) => Ok(Some((group, client))),
        (None, None) => Ok(None),
        _ => Err(Failure::Usage(
            "to have a member consume the message give both its group with -g and its client id with -d".to_owned(),
        )),
    }
}

async fn push_to(cx: &Context, (group, client): (&str, &str), topic: &str, id: &str) -> Outcome {
    if cx.dry_run {
        return Ok(Report::done(format!(
            "would have member {client} of group {group} consume {id}"
        )));
    }
    let result = cx.admin.consume_directly(group, client, topic, id).await?;
    let name = result.consume_result.map(|r| r.to_string());
    let line = format!(
        "ConsumeMessageDirectlyResult [order={}, autoCommit={}, consumeResult={}, remark={}, spentTimeMills={}]",
        result.order,
        result.auto_commit,
        name.as_deref().unwrap_or_default(),
        result.remark.as_deref().unwrap_or_default(),
        result.spent_time_mills
    );
    let json = value_of(&result.to_json(minimq_protocol::json::Flavour::Standard));
    Ok(Report::new(json).line(line))
}

async fn send_again(cx: &Context, message: &Delivery) -> Outcome {
    let id = message.id();
    let topic = message.record().topic();
    if let Some(group) = name::group_of_dlq_topic(topic) {
        // A message that is sent to the dead-letter topic would not be delivered to the group, so it takes another way.
        super::dead_letters::send_again(cx, group, message).await?;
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
        // With its DEDUP_ID, the copy would be taken for a repeat.
        if !is_reserved(name) && !is_timer_property(name) && name != DEDUP_ID {
            copy = copy.property(name, value);
        }
    }
    let producer = cx.client.producer("ReSendMsgById").build().await?;
    let receipt = producer.send(copy).await?;
    producer.shutdown().await;
    let line = format!(
        "prepare resend msg. originalMsgId={id} SendResult [sendStatus={}, msgId={}, offsetMsgId={}, messageQueue={}, queueOffset={}]",
        status_name(receipt.status),
        receipt.id,
        receipt.offset_id,
        receipt.queue,
        receipt.queue_offset
    );
    Ok(Report::new(json!({ "original": id, "sent": receipt_json(&receipt) })).line(line))
}

/// The message with a broker's id, or else the first one with a producer's.
async fn with_any_id(cx: &Context, id: &str) -> Result<Delivery, Failure> {
    let error = match cx.admin.message_by_offset_id(id).await {
        Ok(message) => return Ok(message),
        Err(error) => error,
    };
    let is_producers = id.len() >= 32 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    let topics = match cx.optional("topic") {
        Some(topic) => vec![topic.to_owned()],
        // A broker has answered, so the id was a broker's.
        None if !is_producers || error.code().is_some() => return Err(error.into()),
        None => cx.admin.topics().await?,
    };
    if topics.len() > MOST_SEARCHED {
        return Err(Failure::Usage(format!(
            "{id} is not found as a broker's id, and there are more than {MOST_SEARCHED} topics to search for a producer's: give the topic with -t"
        )));
    }
    let found = cx
        .all(&topics, |topic| cx.admin.message_by_unique_id(topic, id))
        .await;
    let (found, failed): (Vec<_>, Vec<_>) = found.into_iter().partition(Result::is_ok);
    // Messages wait in the system's topics before they reach their own.
    let first = found.into_iter().flatten().flatten().min_by_key(|message| {
        (
            name::is_system_topic(message.record().topic()),
            message.stored_ms(),
        )
    });
    // Other failures are usual here, such as a topic that the account may not read.
    let mut failed = failed.into_iter().filter_map(Result::err);
    if first.is_none()
        && let Some(outage) = failed.find(|error| error.to_string().contains("the archive: "))
    {
        return Err(outage.into());
    }
    first.ok_or_else(|| match id.parse::<OffsetId>() {
        Ok(_) => error.into(),
        Err(_) => Failure::NotFound(format!(
            "query message by key finished, but no message. (CODE: 208): no message has the id {id}"
        )),
    })
}

async fn by_id(cx: &Context) -> Outcome {
    let ids: Vec<&str> = cx
        .text("msgId")?
        .split(',')
        .map(str::trim)
        .filter(|id| !id.is_empty())
        .collect();
    if ids.is_empty() {
        return Err(Failure::Usage("--msgId names no id".to_owned()));
    }
    if cx.was_given("unitName") {
        return Err(Failure::Usage(
            "--unitName has no effect here: give the unit's name servers with -n".to_owned(),
        ));
    }
    let member = member(cx)?;
    let again = cx.boolean("sendMessage")?;
    let mut found = Vec::new();
    for id in &ids {
        found.push(with_any_id(cx, id).await?);
    }
    if !again && member.is_none() {
        return with_tracks(cx, &found).await;
    }
    shows_no_body(cx)?;
    let mut last = Report::default();
    for message in &found {
        let report = match member {
            Some(member) => {
                push_to(cx, member, message.record().topic(), &message.offset_id()).await?
            }
            None => send_again(cx, message).await?,
        };
        if found.len() > 1 {
            cx.show(&report)?;
            last = Report::shown();
        } else {
            last = report;
        }
    }
    Ok(last)
}

/// The messages with a key, or with `unique` a producer's id, the oldest first. Also a line for each broker that did not tell.
async fn look_up(
    cx: &Context,
    lookup: MessageLookup<'_>,
    unique: bool,
) -> Result<(Vec<Delivery>, Vec<String>), Failure> {
    cx.expect_sets_of(lookup.topic).await?;
    let brokers = cx.admin.brokers_of(lookup.topic).await?;
    let addrs: Vec<String> = brokers.into_iter().map(|(_, addr)| addr).collect();
    let (done, missing) = cx
        .each(&addrs, |addr| cx.admin.query_at(addr, lookup, unique))
        .await?;
    let mut found: Vec<Delivery> = done.into_iter().flat_map(|(_, found)| found).collect();
    found.sort_by_key(|message| (message.stored_ms(), message.queue_offset()));
    Ok((found, missing))
}

async fn by_key(cx: &Context) -> Outcome {
    let (begin_ms, end_ms) = cx.period("begin", "end")?;
    let lookup = MessageLookup {
        topic: cx.text("topic")?,
        key: cx.text("msgKey")?,
        max: cx.number_in("max", 1..=10_000)?,
        begin_ms: begin_ms.unwrap_or(0),
        end_ms: end_ms.unwrap_or(i64::MAX),
    };
    let (found, missing) = look_up(cx, lookup, false).await?;
    if found.is_empty() && missing.is_empty() {
        return Err(Failure::NotFound(format!(
            "query message by key finished, but no message. (CODE: 208): topic {} holds no message with key {}",
            lookup.topic, lookup.key
        )));
    }
    if found.len() >= BROKERS_MOST.min(lookup.max as usize) {
        warn(
            "mqadmin queryMsgByKey: these are the newest matches, and there may be more: --end shows older ones",
        );
    }
    let report = Report::new(found.iter().map(message_json).collect()).missing(missing);
    Ok(report.text_columns(
        &found,
        &[
            ("#Message ID", |m| same(m.id())),
            ("#QID", |m| same(m.record().queue_id())),
            ("#Offset", |m| same(m.queue_offset())),
        ],
    ))
}

async fn by_unique_key(cx: &Context) -> Outcome {
    let (topic, id) = (cx.text("topic")?, cx.text("msgId")?);
    if let Some(member) = member(cx)? {
        shows_no_body(cx)?;
        return push_to(cx, member, topic, id).await;
    }
    let (found, missing) = if cx.flag("showAll") {
        let lookup = MessageLookup {
            topic,
            key: id,
            max: BROKERS_MOST as i32,
            begin_ms: 0,
            end_ms: i64::MAX,
        };
        look_up(cx, lookup, true).await?
    } else {
        let first = cx.admin.message_by_unique_id(topic, id).await?;
        (first.into_iter().collect(), Vec::new())
    };
    if found.is_empty() && missing.is_empty() {
        return Err(Failure::NotFound(format!(
            "query message by key finished, but no message. (CODE: 208): topic {topic} holds no message with id {id}"
        )));
    }
    Ok(with_tracks(cx, &found).await?.missing(missing))
}

async fn by_offset(cx: &Context) -> Outcome {
    let queue = MessageQueue::new(
        cx.text("topic")?,
        cx.text("brokerName")?,
        cx.number("queueId")?,
    );
    let offset = cx.number("offset")?;
    let pulled = cx.admin.pull(&queue, "*", offset, 1).await?;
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
    with_tracks(cx, &[message]).await
}
