//! The form in which a broker reports all epochs (terms of masters) of its log to another member of its set: a JSON
//! array with one `[number, start, mark]` for each epoch.

use minimq_store::{Epoch, PhysicalOffset};

/// The key of the epochs in the answer to `GET_BROKER_RUNTIME_INFO`. There may be a thousand of them, so the answer has
/// this key only if the request has a field of the same name.
pub(crate) const KEY: &str = "commitLogEpochs";

pub(crate) fn encode(epochs: &[Epoch]) -> String {
    let rows = epochs
        .iter()
        .map(|epoch| serde_json::json!([epoch.number, epoch.start.get(), epoch.mark]));
    serde_json::Value::from_iter(rows).to_string()
}

pub(super) fn decode(text: &str) -> serde_json::Result<Vec<Epoch>> {
    let rows: Vec<(i64, i64, u64)> = serde_json::from_str(text)?;
    let epoch = |(number, start, mark)| Epoch {
        number,
        start: PhysicalOffset(start),
        mark,
    };
    Ok(rows.into_iter().map(epoch).collect())
}
