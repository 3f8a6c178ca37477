//! Adds `key: old -> new` lines to the report of a command that changes settings. The settings are read before and
//! after the change, so the report shows the values that brokers have actually stored.

use std::collections::BTreeSet;

use minimq_ops::connection::context::Context;
use minimq_ops::failure::Failure;
use minimq_ops::queries::settings::{Settings, value_text};
use minimq_ops::wording;
use serde_json::json;

use crate::syntax::command::Outcome;

/// Runs `change`, and adds the old and new values of `keys` to its report. `read` fetches each broker's settings.
pub(crate) async fn with_value_diff(
    cx: &Context,
    keys: &[String],
    read: impl AsyncFn(&Context) -> Result<Vec<Settings>, Failure>,
    change: impl Future<Output = Outcome>,
) -> Outcome {
    // Read through a separate context, so that a failed read is not reported as a failed change: an unreachable broker
    // may still get the change later, from the catalog.
    let read_cx = cx.fresh();
    let before = read(&read_cx).await;
    let report = change.await?;
    let before_and_after = match before {
        Ok(before) => read(&read_cx).await.map(|after| (before, after)),
        Err(failure) => Err(failure),
    };
    let (before, after) = match before_and_after {
        Ok(before_and_after) => before_and_after,
        // An account may be allowed to change settings but not to read them.
        Err(failure) if failure.is_denied() => return Ok(report),
        Err(failure) => {
            let warning = format!("cannot show the old and new values: {}", failure.describe());
            return Ok(report.with_warnings([warning]));
        }
    };
    let (mut lines, mut changes) = (Vec::new(), Vec::new());
    for key in keys {
        let (from, to) = (distinct_values(&before, key), distinct_values(&after, key));
        lines.push(if from == to {
            format!("  {key}: {} (unchanged)", format_values(key, &to))
        } else {
            format!(
                "  {key}: {} -> {}",
                format_values(key, &from),
                format_values(key, &to)
            )
        });
        changes.push(json!({ "key": key, "from": from, "to": to }));
    }
    Ok(report.lines(lines).with_field("changes", changes.into()))
}

/// The different values that `key` has at the brokers. `None` stands for brokers that lack the key.
fn distinct_values(brokers: &[Settings], key: &str) -> BTreeSet<Option<String>> {
    let value = |settings: &Settings| settings.get(key).map(|value| value_text(Some(value)));
    brokers.iter().map(value).collect()
}

fn format_values(key: &str, values: &BTreeSet<Option<String>>) -> String {
    let texts = values
        .iter()
        .map(|value| wording::setting(key, value.as_deref().unwrap_or("(not set)")));
    Vec::from_iter(texts).join(" or ")
}
