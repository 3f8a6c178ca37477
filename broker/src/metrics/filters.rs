//! The Prometheus metric of type mismatches in message filters.
//!
//! A mismatch is a message with a field whose type an attached expression cannot compare.

use std::fmt;

use minimq_common::monitoring::Series;

use crate::services::Broker;

pub(super) fn write_metrics(broker: &Broker, series: &mut Series<'_>) -> fmt::Result {
    let mut family = series.family(
        "minimq_filter_mismatches",
        "Messages in which an expression met a type that does not fit",
    )?;
    for attached in broker.deployed.all_attached() {
        let kinds = attached.mismatches.lock().total.kinds.clone();
        for kind in kinds {
            let labels = [
                ("topic", attached.attachment.topic.as_str()),
                ("consumer_group", attached.attachment.group.as_str()),
                ("mismatch_path", kind.path.as_str()),
                ("mismatch_type", kind.found.as_str()),
                ("mismatch_hint", kind.hint.as_str()),
            ];
            family.add(labels, u64::try_from(kind.messages).unwrap_or(0))?;
        }
    }
    Ok(())
}
