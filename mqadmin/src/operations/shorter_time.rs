//! On a terminal, says what a shorter time would remove, and asks.

use minimq_client::Error;
use minimq_protocol::header::PreviewExpiryResponse;

use crate::context::Context;
use crate::failure::Failure;
use crate::report::warn;
use crate::{question, text};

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
