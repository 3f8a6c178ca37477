//! Validates the delivery time that a producer requests through a message's timer properties, when the message is sent.

use minimq_protocol::code::response;
use minimq_protocol::properties::Properties;
use minimq_protocol::timer::Wish as TimerProperty;

use crate::base::Refusal;
use crate::config::BrokerConfig;

/// Maximum bytes of an invalid value that an error message quotes.
const MAX_QUOTED_BYTES: usize = 40;

fn illegal_timer(requested: TimerProperty<'_>, why: &str) -> Refusal {
    let value =
        String::from_utf8_lossy(&requested.value[..requested.value.len().min(MAX_QUOTED_BYTES)]);
    let remark = format!("timer message illegal, {}={value} {why}", requested.name);
    Refusal::new(response::MESSAGE_ILLEGAL, remark)
}

pub(crate) fn invalid_timer_value(requested: TimerProperty<'_>) -> Refusal {
    illegal_timer(requested, "is no whole number, or too large for a time")
}

/// A message's timer property and its due time, if that time is in the future.
fn future_timer<'p>(
    properties: Properties<'p>,
    now_ms: i64,
) -> Result<Option<(TimerProperty<'p>, i64)>, Refusal> {
    let Some(requested) = TimerProperty::of(properties) else {
        return Ok(None);
    };
    let due = requested.due_ms(now_ms);
    let due = due.ok_or_else(|| invalid_timer_value(requested))?;
    Ok((due > now_ms).then_some((requested, due)))
}

/// Returns a message's due time, or `None` for immediate delivery. Refuses a timer if timers are disabled or it is too
/// far ahead.
pub(crate) fn validated_due_ms(
    properties: Properties<'_>,
    config: &BrokerConfig,
    now_ms: i64,
) -> Result<Option<i64>, Refusal> {
    let Some((requested, due)) = future_timer(properties, now_ms)? else {
        return Ok(None);
    };
    if !config.timers.enable {
        return Err(Refusal::error(
            "this broker takes no timed messages (timerWheelEnable=false)",
        ));
    }
    let max_delay_s = config.timers.max_delay_s;
    if due.saturating_sub(now_ms) > max_delay_s.saturating_mul(1000) {
        return Err(illegal_timer(
            requested,
            &format!("is more than {max_delay_s} s ahead (timerMaxDelaySec)"),
        ));
    }
    Ok(Some(due))
}

/// Refuses a message with a future due time in a context that cannot be delayed. `part_of` names that context in the
/// error.
pub(crate) fn refuse_timer(
    properties: Properties<'_>,
    now_ms: i64,
    part_of: &str,
) -> Result<(), Refusal> {
    match future_timer(properties, now_ms)? {
        Some((requested, _)) => Err(illegal_timer(
            requested,
            &format!("is not possible in {part_of}: send it as an ordinary message"),
        )),
        None => Ok(()),
    }
}

/// How long a transaction may stay open: the commit log's retention time or the maximum timer delay, whichever is
/// longer.
pub(crate) fn max_transaction_ms(config: &BrokerConfig) -> i64 {
    let retention_s = config.store.file_reserved_time.saturating_mul(3_600);
    retention_s
        .max(config.timers.max_delay_s)
        .saturating_mul(1000)
}
