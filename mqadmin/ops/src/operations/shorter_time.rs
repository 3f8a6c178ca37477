//! Detects changes that shorten message retention, such as a lower `reserve.time` attribute of a topic. On a terminal
//! and in a dry run, shows the new retention and how many messages the change would delete.

use std::collections::BTreeMap;

use minimq_client::Error;
use minimq_protocol::body::TopicConfig;
use minimq_protocol::catalog::broker_keys::KeyOrigins;
use minimq_protocol::header::PreviewExpiryResponse;

use crate::connection::context::Context;
use crate::failure::Failure;
use crate::options::confirmation;
use crate::output::report::warn;
use crate::output::text;
use crate::queries::answers::is_unsupported_request;
use crate::queries::brokers::config;
use crate::queries::topics::reserve_hours;

/// Completes the words "kept for".
pub fn retention_text(hours: i64) -> String {
    match hours {
        PreviewExpiryResponse::UNLIMITED_HOURS => "an unlimited time".to_owned(),
        _ => text::hours(hours),
    }
}

/// If setting `reserve.time` to `new_hours` would shorten the topic's retention, returns the current retention in
/// hours.
pub async fn current_hours_if_shortened(
    cx: &Context,
    addr: &str,
    topic: &TopicConfig,
    new_hours: i64,
) -> Result<Option<i64>, Error> {
    // A `new_hours` of 0 or -1 means the broker's default, and counts as shorter than any time of the topic's own.
    if let Some(before) = reserve_hours(topic).filter(|before| new_hours.max(0) < *before) {
        return Ok(Some(before));
    }
    // The current retention may also come from the broker's configuration or archive, so ask the broker to preview the
    // change. `preview.topics` counts the topics whose retention would get shorter.
    let change = format!("+reserve.time={new_hours}");
    match cx
        .admin
        .preview_attributes(addr, &topic.topic_name, &change)
        .await
    {
        Err(error) if is_unsupported_request(&error) => Ok(None),
        answer => answer.map(|preview| (preview.topics > 0).then_some(preview.old_hours)),
    }
}

/// Calls `preview` for each broker. Asks the user for confirmation if a retention would get shorter, or a preview
/// fails.
pub async fn confirm<'a, F>(
    cx: &Context,
    brokers: &'a [String],
    preview: impl Fn(&'a String) -> F,
) -> Result<(), Failure>
where
    F: Future<Output = Result<PreviewExpiryResponse, Error>>,
{
    if !would_show_or_ask(cx) {
        return Ok(());
    }
    let loss = RetentionLoss::from_previews(brokers, cx.map_concurrently(brokers, preview).await);
    loss.summary().map_or(Ok(()), |summary| {
        show_and_ask(cx, &loss.by_broker, &summary)
    })
}

/// Asks the user to confirm the removal of the retention setting `key` from the catalog, if that may shorten a
/// retention.
///
/// Each broker then falls back to the value in its own configuration. If that value is shorter, it applies only to new
/// messages, so nothing is deleted.
pub async fn confirm_unset(
    cx: &Context,
    brokers: &[String],
    key: &str,
    fallbacks: fn(&KeyOrigins) -> &BTreeMap<String, String>,
) -> Result<(), Failure> {
    if !would_show_or_ask(cx) {
        return Ok(());
    }
    let change_at = async |addr: &String| {
        let hours = |values: &BTreeMap<String, String>| values.get(key)?.parse::<i64>().ok();
        let fallback_hours = hours(fallbacks(&cx.admin.key_origins(addr).await.ok()??))?;
        let current_hours = hours(&config(cx, addr).await.ok()?)?;
        Some((current_hours, fallback_hours))
    };
    let changes = cx.map_concurrently(brokers, change_at).await;
    let lines = brokers
        .iter()
        .zip(changes)
        .filter_map(|(addr, change)| match change {
            Some((old, new)) => (new < old).then(|| {
                format!(
                    "{addr}: its own {key} is {}, instead of {}",
                    text::hours(new),
                    text::hours(old)
                )
            }),
            None => Some(format!(
                "{addr}: its own {key} is not known, and may be shorter"
            )),
        });
    let lines = Vec::from_iter(lines);
    if lines.is_empty() {
        return Ok(());
    }
    show_and_ask(
        cx,
        &lines,
        "This removes 0 messages: the stored ones keep their time, and only new ones get the shorter one",
    )
}

fn would_show_or_ask(cx: &Context) -> bool {
    cx.dry_run || confirmation::should_ask(&cx.common)
}

/// In a dry run, only warns instead of asking.
fn show_and_ask(cx: &Context, details: &[String], summary: &str) -> Result<(), Failure> {
    if cx.dry_run {
        cx.reach.warn(format!("{}. {summary}", details.join("; ")));
        return Ok(());
    }
    for line in details {
        warn(line);
    }
    confirmation::ask(summary)
}

/// The messages that a change of retention would delete.
#[derive(Default)]
pub struct RetentionLoss {
    /// A line for each broker at which a retention gets shorter, or whose preview failed.
    pub by_broker: Vec<String>,
    pub has_failed_preview: bool,
    messages: i64,
}

impl RetentionLoss {
    pub fn from_previews(
        brokers: &[String],
        previews: Vec<Result<PreviewExpiryResponse, Error>>,
    ) -> Self {
        let mut loss = Self::default();
        for (addr, answer) in brokers.iter().zip(previews) {
            match answer {
                Ok(preview) if preview.topics == 0 => {}
                Ok(preview) => {
                    loss.messages = loss.messages.saturating_add(preview.messages);
                    loss.by_broker.push(format!(
                        "{addr}: {} would keep messages for {} instead of {}",
                        text::count(preview.topics, "topic"),
                        text::hours(preview.new_hours),
                        retention_text(preview.old_hours)
                    ));
                }
                Err(error) => {
                    loss.has_failed_preview = true;
                    loss.by_broker
                        .push(Failure::describe_error_at(addr, &error));
                }
            }
        }
        loss
    }

    /// One sentence about the loss. `None` if no retention gets shorter.
    pub fn summary(&self) -> Option<String> {
        if self.has_failed_preview {
            return Some(
                "A shorter time removes messages, and not every broker can tell how many"
                    .to_owned(),
            );
        }
        let is_shorter = !self.by_broker.is_empty();
        is_shorter.then(|| format!("This removes {}", text::count(self.messages, "message")))
    }
}
