//! Detects changes that shorten message retention, such as a lower `reserve.time` attribute of a topic. On a terminal,
//! shows how many messages that would delete and asks for confirmation.

use minimq_client::Error;
use minimq_protocol::body::FullTopic;
use minimq_protocol::header::PreviewExpiryResponse;

use crate::connection::context::Context;
use crate::failure::Failure;
use crate::options::confirmation;
use crate::output::report::warn;
use crate::output::text;
use crate::queries::answers::is_unsupported_request;
use crate::queries::topics::reserve_hours;

/// If setting `reserve.time` to `new_hours` would shorten the topic's retention, returns the current retention in
/// hours.
pub(crate) async fn current_hours_if_shortened(
    cx: &Context,
    addr: &str,
    topic: &FullTopic,
    new_hours: i64,
) -> Result<Option<i64>, Error> {
    if let Some(before) = reserve_hours(topic).filter(|before| new_hours.max(0) < *before) {
        return Ok(Some(before));
    }
    // The current retention may also come from the broker's configuration or its archive, so ask the broker. Its
    // preview counts, in `topics`, the topics whose retention would get shorter.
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

/// Asks the user for confirmation, unless every broker's `preview` shows that no retention gets shorter.
pub(crate) async fn confirm<'a, F>(
    cx: &Context,
    brokers: &'a [String],
    preview: impl Fn(&'a String) -> F,
) -> Result<(), Failure>
where
    F: Future<Output = Result<PreviewExpiryResponse, Error>>,
{
    if !confirmation::should_ask(&cx.common) {
        return Ok(());
    }
    let loss = RetentionLoss::from_previews(brokers, cx.map_concurrently(brokers, preview).await);
    for line in &loss.by_broker {
        warn(line);
    }
    loss.summary()
        .map_or(Ok(()), |summary| confirmation::ask(&summary))
}

/// The messages that a change of retention would delete.
#[derive(Default)]
pub(crate) struct RetentionLoss {
    /// A line for each broker at which a retention gets shorter, or whose preview failed.
    pub(crate) by_broker: Vec<String>,
    pub(crate) has_failed_preview: bool,
    messages: i64,
}

impl RetentionLoss {
    pub(crate) fn from_previews(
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
                        text::hours(preview.old_hours)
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
    pub(crate) fn summary(&self) -> Option<String> {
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
