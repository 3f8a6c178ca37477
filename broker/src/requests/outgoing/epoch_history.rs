//! The form in which a broker reports all epochs of its log to another member of its set: a JSON array with one
//! `[number, start, mark]` for each epoch. The random `mark` tells apart two masters' epochs with the same number.

use minimq_store::{Epoch, PhysicalOffset};

use crate::ha::is_epoch_history;

/// The key of the epochs in the answer to `GET_BROKER_RUNTIME_INFO`. A log may have a thousand epochs, so the answer
/// has this key only if the request has a field of the same name.
pub(crate) const KEY: &str = "commitLogEpochs";

pub(crate) fn encode(epochs: &[Epoch]) -> String {
    let rows = epochs
        .iter()
        .map(|epoch| serde_json::json!([epoch.number, epoch.start.get(), epoch.mark]));
    serde_json::Value::from_iter(rows).to_string()
}

/// `None` if the text is malformed, or if the epochs are out of order or too many.
pub(super) fn decode(text: &str) -> Option<Vec<Epoch>> {
    let rows: Vec<(i64, i64, u64)> = serde_json::from_str(text).ok()?;
    let epoch = |(number, start, mark)| Epoch {
        number,
        start: PhysicalOffset(start),
        mark,
    };
    let epochs = Vec::from_iter(rows.into_iter().map(epoch));
    is_epoch_history(&epochs).then_some(epochs)
}

#[cfg(test)]
mod tests {
    use minimq_store::MOST_EPOCHS;

    use super::*;

    fn rising(count: usize) -> Vec<Epoch> {
        let epoch = |number| Epoch {
            number,
            start: PhysicalOffset(number / 2),
            mark: u64::MAX,
        };
        (1..=count as i64).map(epoch).collect()
    }

    #[test]
    fn only_epochs_that_a_log_can_have_are_decoded() {
        for epochs in [rising(0), rising(MOST_EPOCHS)] {
            assert_eq!(decode(&encode(&epochs)), Some(epochs));
        }
        assert_eq!(decode(&encode(&rising(MOST_EPOCHS + 1))), None);
        // A falling number, a repeated number, a falling start, and an incomplete row.
        for text in [
            "[[2,0,7],[1,9,7]]",
            "[[1,0,7],[1,9,7]]",
            "[[1,9,7],[2,0,7]]",
            "[[1]]",
        ] {
            assert_eq!(decode(text), None, "{text}");
        }
    }
}
