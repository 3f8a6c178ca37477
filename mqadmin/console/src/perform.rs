//! Performs a web console action after the user has confirmed it, and describes the result.

use maud::html;
use minimq_ops::connection::context::Context;
use minimq_ops::connection::target::Target;
use minimq_ops::failure::Failure;
use minimq_ops::operations::catalog::topics::PlacedTopic;
use minimq_ops::operations::dead_letters::DeadLetterAction;
use minimq_ops::operations::groups::GroupUpdate;
use minimq_ops::operations::offsets::{NewOffsets, Reset};
use minimq_ops::operations::risks::Caller;
use minimq_ops::operations::sending::{Sent, TextMessage};
use minimq_ops::operations::topics::TopicUpdate;
use minimq_ops::operations::{dead_letters, groups, topics};
use minimq_ops::options::times;
use minimq_ops::options::values::{WrongValue, boolean, choice, integer, within};
use minimq_ops::output::text;
use minimq_protocol::name;

use super::dead_letters::required_selection;
use super::forms::{Change, Kind, MAX_QUEUES};
use super::one_queue;
use super::page::{Fields, count, group_link, message_url, number, topic_link};
use super::results::ActionResult;

pub(super) async fn perform(
    cx: &Context,
    kind: Kind,
    fields: &Fields,
) -> Result<ActionResult, Failure> {
    let outcome = match kind {
        Kind::CreateTopic => create_topic(cx, fields).await,
        Kind::Send => send(cx, fields).await,
        Kind::Reset => reset(cx, fields, Some(fields.required("time")?)).await,
        Kind::Skip => reset(cx, fields, None).await,
        Kind::SendAgain => resend_dead_letter(cx, fields).await,
        Kind::Replay => handle_dead_letters(cx, fields, DeadLetterAction::Replay).await,
        Kind::Discard => handle_dead_letters(cx, fields, DeadLetterAction::Discard).await,
        Kind::SkipOne | Kind::DeadLetterOne | Kind::SetOffset => {
            move_in_queue(cx, fields, kind).await
        }
        Kind::Retention => super::retention::change(cx, fields).await,
        Kind::Recall => recall(cx, fields).await,
        Kind::Settings(Change::EditTopic) => edit_topic(cx, fields).await,
        Kind::Settings(Change::DeleteTopic) => delete_topic(cx, fields).await,
        Kind::Settings(Change::EditGroup) => edit_group(cx, fields).await,
        Kind::Settings(Change::DeleteGroup) => delete_group(cx, fields).await,
    }?;
    Ok(outcome.with_warnings(cx.reach.take_warnings()))
}

fn target_cluster(fields: &Fields) -> Result<Target, Failure> {
    Ok(Target::of_cluster(Some(fields.required("cluster")?)))
}

fn parse_queue_count(text: &str) -> Result<i32, WrongValue> {
    within(1..=MAX_QUEUES as i32)(text)
}

pub(super) async fn refuse_existing_topic(cx: &Context, fields: &Fields) -> Result<(), Failure> {
    let name = fields.required("topic")?;
    // A catalog also knows the topics of sets that are down.
    let placed = PlacedTopic::read(cx, &target_cluster(fields)?, name).await?;
    if placed.is_some_and(|topic| !topic.configs_by_set.is_empty())
        || cx.admin.topics().await?.iter().any(|known| known == name)
    {
        return Err(Failure::Usage(format!(
            "topic {name} exists already; its page has a button to edit it"
        )));
    }
    Ok(())
}

async fn create_topic(cx: &Context, fields: &Fields) -> Result<ActionResult, Failure> {
    // Somebody else may have created the topic since the preview.
    refuse_existing_topic(cx, fields).await?;
    let name = fields.required("topic")?;
    let queues = Some(fields.parse("queues", parse_queue_count)?);
    let update = TopicUpdate {
        caller: Caller::Console,
        name,
        read_queues: queues,
        write_queues: queues,
        ..TopicUpdate::default()
    };
    let outcome = update.run(cx, &target_cluster(fields)?).await?;
    let brokers = text::count(outcome.stored.len(), "broker");
    let sentence = html! { "Topic " (topic_link(name)) " was created on " (brokers) "." };
    Ok(ActionResult::new(sentence).with_failures(outcome.failures))
}

async fn edit_topic(cx: &Context, fields: &Fields) -> Result<ActionResult, Failure> {
    let name = fields.required("topic")?;
    let update = TopicUpdate {
        caller: Caller::Console,
        name,
        read_queues: fields.parse_optional("readQueueNums", parse_queue_count)?,
        write_queues: fields.parse_optional("writeQueueNums", parse_queue_count)?,
        // 2 is write, 4 is read, and 6 is both.
        perm: fields
            .parse_optional("perm", |text| choice(text, &[("2", 2), ("4", 4), ("6", 6)]))?,
        patch: true,
        only_existing: true,
        ..TopicUpdate::default()
    };
    let outcome = update.run(cx, &target_cluster(fields)?).await?;
    let brokers = text::count(outcome.stored.len(), "broker");
    let sentence = html! { "Topic " (topic_link(name)) " was changed on " (brokers) "." };
    Ok(ActionResult::new(sentence).with_failures(outcome.failures))
}

async fn delete_topic(cx: &Context, fields: &Fields) -> Result<ActionResult, Failure> {
    let outcome =
        topics::delete_topic(cx, fields.required("topic")?, fields.required("cluster")?).await?;
    let brokers = text::count(outcome.brokers.len(), "broker");
    let sentence = html! { "Topic " b { (outcome.topic) } " was deleted from " (brokers) "." };
    Ok(ActionResult::new(sentence)
        .with_warnings(outcome.warning)
        .with_failures(outcome.failures))
}

async fn edit_group(cx: &Context, fields: &Fields) -> Result<ActionResult, Failure> {
    let name = fields.required("group")?;
    let update = GroupUpdate {
        name,
        consume_enable: fields.parse_optional("consumeEnable", boolean)?,
        consume_broadcast_enable: fields.parse_optional("consumeBroadcastEnable", boolean)?,
        retry_max_times: fields.parse_optional("retryMaxTimes", integer)?,
        retry_queue_nums: fields.parse_optional("retryQueueNums", parse_queue_count)?,
        patch: true,
        ..GroupUpdate::default()
    };
    let outcome = update.run(cx, &target_cluster(fields)?).await?;
    let brokers = text::count(outcome.brokers.len(), "broker");
    let sentence = html! { "Group " (group_link(name)) " was changed on " (brokers) "." };
    Ok(ActionResult::new(sentence).with_failures(outcome.failures))
}

async fn delete_group(cx: &Context, fields: &Fields) -> Result<ActionResult, Failure> {
    let name = fields.required("group")?;
    let with_offsets = fields.parse_optional("removeOffset", boolean)? == Some(true);
    let outcome = groups::delete_group(cx, &target_cluster(fields)?, name, with_offsets).await?;
    let brokers = text::count(outcome.brokers.len(), "broker");
    let sentence = html! { "Group " b { (name) } " was deleted from " (brokers) "." };
    Ok(ActionResult::new(sentence)
        .with_warnings(outcome.warning)
        .with_failures(outcome.failures))
}

async fn send(cx: &Context, fields: &Fields) -> Result<ActionResult, Failure> {
    let topic = fields.required("topic")?;
    let message = TextMessage {
        topic,
        body: fields.verbatim("body"),
        keys: fields.get("key"),
        tag: fields.get("tag"),
        queue: None,
        is_traced: false,
    };
    let Some(Sent { stored, .. }) = message.send(cx).await? else {
        // `None` means a dry run, in which nothing is sent.
        return Ok(ActionResult::default());
    };
    let receipt = &stored.receipt;
    let broker = &receipt.queue.broker_name;
    let (queue, offset) = (receipt.queue.queue_id, receipt.queue_offset);
    let sentences = html! {
        a href=(message_url(topic, broker, queue, offset)) { "The message" }
        " was sent to topic " (topic_link(topic)) ". "
        "Broker " (broker) " stored it in queue " (queue) " at offset " (offset) "."
    };
    Ok(ActionResult::new(sentences).with_unconfirmed(stored.unconfirmed))
}

/// Without a `time`, the group skips all messages.
async fn reset(cx: &Context, fields: &Fields, time: Option<&str>) -> Result<ActionResult, Failure> {
    let (group, topic) = (fields.required("group")?, fields.required("topic")?);
    let timestamp = time
        .map_or(Ok(times::LATEST), times::reset_target)
        .map_err(Failure::Usage)?;
    let outcome = Reset::to(timestamp, group, topic)
        .run(cx, &Target::default())
        .await?;
    let (queues, is_online) = match &outcome.queues {
        NewOffsets::Online(queues) => (queues.len(), true),
        NewOffsets::Offline(queues) => (queues.len(), false),
    };
    let sentence = html! {
        "Group " (group_link(group))
        @if let Some(time) = time { " was reset to " b { (time) } } @else { " now continues after the last message" }
        " in " (count(queues as i64, "queue")) " of topic " (topic_link(topic)) "."
    };
    Ok(ActionResult::new(sentence)
        .with_group_online(is_online)
        .with_failures(outcome.failures))
}

async fn move_in_queue(cx: &Context, fields: &Fields, kind: Kind) -> Result<ActionResult, Failure> {
    let (position, change) = one_queue::requested_offset_change(cx, kind, fields).await?;
    position.apply(cx, &change).await?;
    let queue = &position.queue;
    let sentences = html! {
        @if kind != Kind::SetOffset {
            "The message at offset " (number(change.from))
            @if change.makes_dead_letter { " was moved to the dead letters. " } @else { " was skipped. " }
        }
        "Group " (group_link(position.group)) " now continues at offset " (number(change.to))
        " in queue " (queue.queue_id) " of topic " (topic_link(&queue.topic)) " on " (queue.broker_name) "."
    };
    Ok(ActionResult::new(sentences).with_group_online(position.has_members))
}

async fn resend_dead_letter(cx: &Context, fields: &Fields) -> Result<ActionResult, Failure> {
    let letter = super::message::find(cx, fields).await?;
    let topic = letter.record().topic();
    let group = name::group_of_dlq_topic(topic)
        .ok_or_else(|| Failure::Usage(format!("{topic} is not a topic of dead letters")))?;
    dead_letters::send_again(cx, group, &letter).await?;
    Ok(ActionResult::new(
        html! { "The dead letter was sent to group " (group_link(group)) " again." },
    ))
}

async fn handle_dead_letters(
    cx: &Context,
    fields: &Fields,
    handling: DeadLetterAction,
) -> Result<ActionResult, Failure> {
    let group = fields.required("group")?;
    let outcome = dead_letters::handle(cx, group, &required_selection(fields)?, handling).await?;
    let letters = count(outcome.count, "dead letter");
    let left = count(outcome.remaining, "dead letter");
    let sentences = match handling {
        DeadLetterAction::Replay => html! {
            "You sent " (letters) " to group " (group_link(group)) " again. The group has " (left) " left. "
            "Replayed messages wait in the group's retry topic until a member reads them. Pull consumers do not read \
             that topic."
        },
        DeadLetterAction::Discard => html! {
            "You discarded " (letters) " of group " (group_link(group)) ". The group has " (left) " left."
        },
    };
    Ok(ActionResult::new(sentences).with_failures(outcome.failures))
}

async fn recall(cx: &Context, fields: &Fields) -> Result<ActionResult, Failure> {
    let id = cx.admin.recall(fields.required("handle")?).await?;
    Ok(ActionResult::new(
        html! { "Message " (id) " was recalled, and will not be delivered." },
    ))
}
