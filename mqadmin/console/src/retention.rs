//! Topic retention in the web console: the section of a topic's page that shows its oldest messages on disk and in the
//! archive, and the action that changes the retention time.

use maud::{Markup, html};
use minimq_ops::connection::context::Context;
use minimq_ops::connection::target::Target;
use minimq_ops::failure::Failure;
use minimq_ops::operations::risks::Caller;
use minimq_ops::operations::shorter_time::RetentionLoss;
use minimq_ops::operations::topics::TopicUpdate;
use minimq_ops::options::common_args::CommonArgs;
use minimq_ops::options::times;
use minimq_ops::options::values::WrongValue;
use minimq_ops::output::text;
use minimq_ops::queries::answers::is_unsupported_request;
use minimq_ops::queries::topics::is_broker_topic;
use minimq_protocol::body::{ArchiveStatus, TopicRetention};

use super::forms::{CLUSTER, RETENTION, UNSET};
use super::page::{Fields, MAX_WAIT, Table, banner, count, time, topic_link};
use super::prose::sentence;
use super::results::ActionResult;

/// Returns the "Retention" section, and notices about brokers that did not answer or whose archive is failing.
pub(super) async fn section(cx: &Context, topic: &str) -> Result<(Markup, Vec<String>), Failure> {
    let brokers = cx.admin.brokers_of(topic).await?;
    let admin = cx.admin.clone().timeout(MAX_WAIT);
    let answers = cx
        .map_concurrently(&brokers, |(_, addr)| {
            admin.archive_status(addr, Some(topic))
        })
        .await;
    let mut rows = Vec::new();
    let mut notices = Vec::new();
    for ((broker, addr), answer) in brokers.iter().zip(&answers) {
        match answer {
            Ok(status) => {
                rows.extend(
                    status
                        .topics
                        .iter()
                        .map(|retention| (broker, status, retention)),
                );
                if status.topics.iter().any(|retention| retention.is_archived) {
                    notices.extend(
                        status
                            .trouble
                            .as_ref()
                            .map(|problem| format!("{broker}: {problem}")),
                    );
                }
            }
            Err(error) if is_unsupported_request(error) => {}
            Err(error) => notices.push(Failure::describe_error_at(addr, error)),
        }
    }
    let table = Table::of(&rows)
        .text("Broker", |(broker, ..)| broker)
        .nowrap("Keeps", |(.., retention)| text::hours(retention.hours))
        .nowrap("Reaches back to", |(.., retention)| {
            let oldest_times = retention
                .archive_first_ms
                .into_iter()
                .chain(retention.local_first_ms);
            time(oldest_times.min().unwrap_or(0))
        })
        .nowrap("On disk since", |(.., retention)| {
            time(retention.local_first_ms.unwrap_or(0))
        })
        .text("Archive", |(_, status, retention)| {
            archive_cell(status, retention)
        });
    let section = html! {
        @if !rows.is_empty() {
            h2 #retention { "Retention" }
            (table)
        }
    };
    Ok((section, notices))
}

fn archive_cell(status: &ArchiveStatus, retention: &TopicRetention) -> Markup {
    html! {
        @if retention.is_archived {
            (count(retention.messages, "message")) " (" (text::size(retention.bytes.unsigned_abs())) ")"
            @if let Some(location) = &status.location { " in " code { (location) } }
            @if retention.waiting_messages > 0 { ", " (count(retention.waiting_messages, "message")) " to follow" }
            @if retention.lost_messages > 0 { ", " (count(retention.lost_messages, "message")) " lost" }
        } @else {
            "not archived"
        }
    }
}

struct RetentionChange<'f> {
    topic: &'f str,
    target: Target,
    /// `None` restores the brokers' default.
    hours: Option<i64>,
}

/// Parses a retention time such as `36`, `36h` or `30d`. Returns `None` for the brokers' default.
fn parse_hours(text: &str) -> Result<Option<i64>, WrongValue> {
    if text == UNSET {
        return Ok(None);
    }
    let with_unit = || i64::try_from(times::whole_hours(text)?).ok();
    let hours = text.parse::<i64>().ok().or_else(with_unit);
    let wrong = || {
        WrongValue::new(
            text,
            "one or more whole hours, such as 36h or 30d, or default",
        )
    };
    hours.filter(|hours| *hours > 0).map(Some).ok_or_else(wrong)
}

impl<'f> RetentionChange<'f> {
    fn from_form(fields: &'f Fields) -> Result<Self, Failure> {
        Ok(Self {
            topic: fields.required("topic")?,
            target: Target::of_cluster(Some(fields.required(CLUSTER.name)?)),
            hours: fields.parse(RETENTION.name, parse_hours)?,
        })
    }

    fn attribute_change(&self) -> String {
        match self.hours {
            Some(hours) => format!("+{}={hours}", RETENTION.name),
            None => format!("-{}", RETENTION.name),
        }
    }

    fn retention_text(&self) -> String {
        self.hours
            .map_or_else(|| "the brokers' default time".to_owned(), text::hours)
    }

    /// Returns a message for each part of the update that failed.
    async fn apply(&self, cx: &Context) -> Result<Vec<String>, Failure> {
        if is_broker_topic(self.topic, &cx.list_brokers(None).await?) {
            return Err(Failure::Usage(format!(
                "topic {} belongs to the brokers; the console changes only your own topics",
                self.topic
            )));
        }
        let update = TopicUpdate {
            caller: Caller::Console,
            name: self.topic,
            attributes: Some(self.attribute_change()),
            patch: true,
            only_existing: true,
            ..TopicUpdate::default()
        };
        Ok(update.run(cx, &self.target).await?.failures)
    }
}

pub(super) async fn preview_effect(cx: &Context, fields: &Fields) -> Result<Markup, Failure> {
    let requested = RetentionChange::from_form(fields)?;
    // Apply the change as a dry run, to validate it.
    let common = CommonArgs {
        dry_run: true,
        timeout: cx.common.timeout,
        ..CommonArgs::default()
    };
    let cx = &Context::new(cx.client.clone(), common.into());
    requested.apply(cx).await?;
    let brokers = requested
        .target
        .brokers_with_topic(cx, requested.topic)
        .await?;
    let change = requested.attribute_change();
    let expiry_previews = cx.map_concurrently(&brokers, |addr| {
        cx.admin.preview_attributes(addr, requested.topic, &change)
    });
    let mut loss = RetentionLoss::from_previews(&brokers, expiry_previews.await);
    // If some broker was not reached, the number of messages that would be deleted is unknown.
    let unreached = cx.reach.take_unreached();
    loss.has_failed_preview |= !unreached.is_empty();
    let details = html! {
        ul { @for line in loss.by_broker.iter().chain(&unreached) { li { (sentence(line)) } } }
    };
    Ok(html! {
        p {
            "Topic " (topic_link(requested.topic)) " will keep its messages for " b { (requested.retention_text()) } "."
        }
        @if let Some(summary) = loss.summary() { (banner("bad", &format!("{summary}."), details)) }
        @for warning in cx.reach.take_warnings() { p { b { "Note: " } (sentence(&warning)) } }
    })
}

pub(super) async fn change(cx: &Context, fields: &Fields) -> Result<ActionResult, Failure> {
    let requested = RetentionChange::from_form(fields)?;
    let failures = requested.apply(cx).await?;
    let done = html! {
        "Topic " (topic_link(requested.topic)) " now keeps its messages for " (requested.retention_text()) "."
    };
    Ok(ActionResult::new(done).with_failures(failures))
}
