//! Says what a change has done. The settings are read before and after it, so the report has the values that brokers keep.

use std::collections::BTreeSet;

use serde_json::json;

use crate::connection::context::Context;
use crate::dialect;
use crate::failure::Failure;
use crate::queries::settings::{Settings, value_text};
use crate::syntax::command::Outcome;

/// Makes a change, and adds the old and the new values of its keys to its report. `read` returns the settings of each broker.
pub(super) async fn compared(
    cx: &Context,
    keys: &[String],
    read: impl AsyncFn(&Context) -> Result<Vec<Settings>, Failure>,
    change: impl Future<Output = Outcome>,
) -> Outcome {
    // A set that cannot be read may still get the change from the catalog, so it must not count as unreached.
    let aside = cx.fresh();
    let before = read(&aside).await;
    let report = change.await?;
    let both = match before {
        Ok(before) => read(&aside).await.map(|after| (before, after)),
        Err(failure) => Err(failure),
    };
    let (before, after) = match both {
        Ok(both) => both,
        // An account may have the right to change without the right to look.
        Err(failure) if failure.is_denied() => return Ok(report),
        Err(failure) => {
            let warning = format!("cannot show the old and new values: {}", failure.describe());
            return Ok(report.with_warnings([warning]));
        }
    };
    let (mut lines, mut changes) = (Vec::new(), Vec::new());
    for key in keys {
        let (from, to) = (values(&before, key), values(&after, key));
        lines.push(if from == to {
            format!("  {key}: {} (unchanged)", listed(key, &to))
        } else {
            format!("  {key}: {} -> {}", listed(key, &from), listed(key, &to))
        });
        changes.push(json!({ "key": key, "from": from, "to": to }));
    }
    Ok(report.lines(lines).with_field("changes", changes.into()))
}

/// Brokers may differ. `None` stands for those that lack the key.
fn values(brokers: &[Settings], key: &str) -> BTreeSet<Option<String>> {
    let value = |settings: &Settings| settings.get(key).map(|value| value_text(Some(value)));
    brokers.iter().map(value).collect()
}

fn listed(key: &str, values: &BTreeSet<Option<String>>) -> String {
    let texts = values
        .iter()
        .map(|value| dialect::setting(key, value.as_deref().unwrap_or("(not set)")));
    Vec::from_iter(texts).join(" or ")
}
