//! A topic's retention: the part of its page that shows how far back it reaches, and the action that changes its time.

use maud::{Markup, html};
use minimq_protocol::body::{ArchiveStatus, TopicRetention};

use super::forms::{CLUSTER, RETENTION, UNSET};
use super::page::{Fields, MAX_WAIT, Table, banner, count, time, topic_link};
use super::prose::sentence;
use super::results::Done;
use crate::connection::context::Context;
use crate::connection::target::Target;
use crate::failure::Failure;
use crate::operations::risks::Caller;
use crate::operations::shorter_time::Loss;
use crate::operations::topics::TopicUpdate;
use crate::options::common_args::CommonArgs;
use crate::options::times;
use crate::options::values::WrongValue;
use crate::output::text;
use crate::queries::answers::is_foreign;
use crate::queries::topics::is_of_brokers;

/// The section, and notices about brokers that did not answer or whose archive fails.
pub(super) async fn section(cx: &Context, topic: &str) -> Result<(Markup, Vec<String>), Failure> {
    let brokers = cx.admin.brokers_of(topic).await?;
    let admin = cx.admin.clone().timeout(MAX_WAIT);
    let answers = cx
        .all(&brokers, |(_, addr)| {
            admin.archive_status(addr, Some(topic))
        })
        .await;
    let mut rows = Vec::new();
    let mut notices = Vec::new();
    for ((broker, addr), answer) in brokers.iter().zip(&answers) {
        match answer {
            Ok(status) => {
                rows.extend(status.topics.iter().map(|kept| (broker, status, kept)));
                if status.topics.iter().any(|kept| kept.is_archived) {
                    notices.extend(
                        status
                            .trouble
                            .as_ref()
                            .map(|trouble| format!("{broker}: {trouble}")),
                    );
                }
            }
            Err(error) if is_foreign(error) => {}
            Err(error) => notices.push(Failure::describe_error_at(addr, error)),
        }
    }
    let table = Table::of(&rows)
        .text("Broker", |(broker, ..)| broker)
        .whole("Keeps", |(.., kept)| text::hours(kept.hours))
        .whole("Reaches back to", |(.., kept)| {
            let firsts = kept.archive_first_ms.into_iter().chain(kept.local_first_ms);
            time(firsts.min().unwrap_or(0))
        })
        .whole("On disk since", |(.., kept)| {
            time(kept.local_first_ms.unwrap_or(0))
        })
        .text("Archive", |(_, status, kept)| archive(status, kept));
    let section = html! {
        @if !rows.is_empty() {
            h2 #retention { "Retention" }
            (table)
        }
    };
    Ok((section, notices))
}

fn archive(status: &ArchiveStatus, kept: &TopicRetention) -> Markup {
    html! {
        @if kept.is_archived {
            (count(kept.messages, "message")) " (" (text::size(kept.bytes.unsigned_abs())) ")"
            @if let Some(location) = &status.location { " in " code { (location) } }
            @if kept.waiting_messages > 0 { ", " (count(kept.waiting_messages, "message")) " to follow" }
            @if kept.lost_messages > 0 { ", " (count(kept.lost_messages, "message")) " lost" }
        } @else {
            "not archived"
        }
    }
}

/// The change that a form asks for.
struct NewTime<'f> {
    topic: &'f str,
    target: Target,
    /// `None`: the brokers' time.
    hours: Option<i64>,
}

fn hours(text: &str) -> Result<Option<i64>, WrongValue> {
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

impl<'f> NewTime<'f> {
    fn of(fields: &'f Fields) -> Result<Self, Failure> {
        Ok(Self {
            topic: fields.must("topic")?,
            target: Target::of_cluster(Some(fields.must(CLUSTER.name)?)),
            hours: fields.parse(RETENTION.name, hours)?,
        })
    }

    fn attribute_change(&self) -> String {
        match self.hours {
            Some(hours) => format!("+{}={hours}", RETENTION.name),
            None => format!("-{}", RETENTION.name),
        }
    }

    fn text(&self) -> String {
        self.hours
            .map_or_else(|| "the brokers' default time".to_owned(), text::hours)
    }

    /// Returns what was not done.
    async fn apply(&self, cx: &Context) -> Result<Vec<String>, Failure> {
        if is_of_brokers(self.topic, &cx.places(None).await?) {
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
        Ok(update.run(cx, &self.target).await?.missing)
    }
}

pub(super) async fn consequence(cx: &Context, fields: &Fields) -> Result<Markup, Failure> {
    let new = NewTime::of(fields)?;
    // A dry run makes the checks of `topic alter`, and collects its warnings.
    let common = CommonArgs {
        dry_run: true,
        timeout: cx.common.timeout,
        ..CommonArgs::default()
    };
    let cx = &Context::new(cx.client.clone(), common.into());
    new.apply(cx).await?;
    let brokers = new.target.serving(cx, new.topic).await?;
    let change = new.attribute_change();
    let previews = cx.all(&brokers, |addr| {
        cx.admin.preview_attributes(addr, new.topic, &change)
    });
    let mut loss = Loss::of(&brokers, previews.await);
    let unreached = cx.reach.take_unreached();
    loss.is_unknown |= !unreached.is_empty();
    let details = html! {
        ul { @for line in loss.by_broker.iter().chain(&unreached) { li { (sentence(line)) } } }
    };
    Ok(html! {
        p { "Topic " (topic_link(new.topic)) " will keep its messages for " b { (new.text()) } "." }
        @if let Some(summary) = loss.summary() { (banner("bad", &format!("{summary}."), details)) }
        @for warning in cx.reach.take_warnings() { p { b { "Note: " } (sentence(&warning)) } }
    })
}

pub(super) async fn change(cx: &Context, fields: &Fields) -> Result<Done, Failure> {
    let new = NewTime::of(fields)?;
    let missing = new.apply(cx).await?;
    let done =
        html! { "Topic " (topic_link(new.topic)) " now keeps its messages for " (new.text()) "." };
    Ok(Done::new(done).missing(missing))
}
