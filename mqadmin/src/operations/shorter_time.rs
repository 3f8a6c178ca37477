//! Finds out whether a time gets shorter. On a terminal, says what that would remove, and asks.

use minimq_client::Error;
use minimq_protocol::body::FullTopic;
use minimq_protocol::header::PreviewExpiryResponse;

use crate::context::Context;
use crate::failure::Failure;
use crate::queries::answers::is_foreign;
use crate::queries::topics::reserve_hours;
use crate::report::warn;
use crate::{question, text};

/// The hours for which the topic keeps messages now, if a `reserve.time` of `hours` is shorter.
pub(crate) async fn shortened_from(
    cx: &Context,
    addr: &str,
    topic: &FullTopic,
    hours: i64,
) -> Result<Option<i64>, Error> {
    if let Some(before) = reserve_hours(topic).filter(|before| hours.max(0) < *before) {
        return Ok(Some(before));
    }
    // Only the broker knows a time that comes from its keys or from the archive.
    let change = format!("+reserve.time={hours}");
    match cx
        .admin
        .preview_attributes(addr, &topic.topic_name, &change)
        .await
    {
        Err(error) if is_foreign(&error) => Ok(None),
        answer => answer.map(|preview| (preview.topics > 0).then_some(preview.old_hours)),
    }
}

/// Asks unless the `preview` of every broker shows that no time gets shorter.
pub(crate) async fn confirm<'a, F>(
    cx: &Context,
    brokers: &'a [String],
    preview: impl Fn(&'a String) -> F,
) -> Result<(), Failure>
where
    F: Future<Output = Result<PreviewExpiryResponse, Error>>,
{
    if !question::is_wanted(&cx.common) {
        return Ok(());
    }
    let mut is_shorter = false;
    let mut is_unknown = false;
    let mut messages = 0i64;
    for (addr, answer) in brokers.iter().zip(cx.all(brokers, preview).await) {
        match answer {
            Ok(preview) if preview.topics == 0 => {}
            Ok(preview) => {
                is_shorter = true;
                messages = messages.saturating_add(preview.messages);
                warn(&format!(
                    "{addr}: {} would keep messages for {} instead of {}",
                    text::count(preview.topics, "topic"),
                    text::hours(preview.new_hours),
                    text::hours(preview.old_hours)
                ));
            }
            Err(error) => {
                is_unknown = true;
                warn(&Failure::describe_error_at(addr, &error));
            }
        }
    }
    if is_unknown {
        question::ask("A shorter time removes messages, and not every broker can tell how many")
    } else if is_shorter {
        question::ask(&format!(
            "This removes {}",
            text::count(messages, "message")
        ))
    } else {
        Ok(())
    }
}
