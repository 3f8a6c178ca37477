//! Defaults shared by `minimq` and `minimq node`.

use std::time::Duration;

/// How long a stopping cluster waits for requests in flight.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// `broker-a` to `broker-z`, then `broker-26` and so on.
pub(crate) fn broker_name(index: usize) -> String {
    match u8::try_from(index) {
        Ok(index @ 0..26) => format!("broker-{}", char::from(b'a' + index)),
        _ => format!("broker-{index}"),
    }
}
