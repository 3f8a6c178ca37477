//! Validates the due time that a producer requests in a message property (`TimerProperty`), as a delay or as a point in
//! time.

use minimq_protocol::code::response;
use minimq_protocol::message::properties::Properties;
use minimq_protocol::message::timer::Wish as TimerProperty;

use crate::base::Refusal;
use crate::config::BrokerConfig;

const MAX_QUOTED_BYTES: usize = 40;

fn illegal_timer(timer: TimerProperty<'_>, reason: &str) -> Refusal {
    let value = String::from_utf8_lossy(&timer.value[..timer.value.len().min(MAX_QUOTED_BYTES)]);
    let remark = format!("timer message illegal, {}={value} {reason}", timer.name);
    Refusal::new(response::MESSAGE_ILLEGAL, remark)
}

pub(crate) fn invalid_timer_value(timer: TimerProperty<'_>) -> Refusal {
    illegal_timer(timer, "is no whole number, or too large for a time")
}

/// A message's timer property and its due time, if that time is in the future.
fn future_timer<'p>(
    properties: Properties<'p>,
    now_ms: i64,
) -> Result<Option<(TimerProperty<'p>, i64)>, Refusal> {
    let Some(timer) = TimerProperty::of(properties) else {
        return Ok(None);
    };
    let due_ms = timer.due_ms(now_ms);
    let due_ms = due_ms.ok_or_else(|| invalid_timer_value(timer))?;
    Ok((due_ms > now_ms).then_some((timer, due_ms)))
}

/// Returns a message's due time, or `None` for immediate delivery. Refuses a future due time if timers are disabled,
/// or if that time is too far ahead.
pub(crate) fn validated_due_ms(
    properties: Properties<'_>,
    config: &BrokerConfig,
    now_ms: i64,
) -> Result<Option<i64>, Refusal> {
    let Some((timer, due_ms)) = future_timer(properties, now_ms)? else {
        return Ok(None);
    };
    if !config.timers.enable {
        return Err(Refusal::error(
            "this broker takes no timed messages (timerWheelEnable=false)",
        ));
    }
    let max_delay_s = config.timers.max_delay_s;
    if due_ms.saturating_sub(now_ms) > max_delay_s.saturating_mul(1000) {
        return Err(illegal_timer(
            timer,
            &format!("is more than {max_delay_s} s ahead (timerMaxDelaySec)"),
        ));
    }
    Ok(Some(due_ms))
}

/// Refuses a future due time, for kinds of send that cannot be delayed.
pub(crate) fn refuse_timer(
    properties: Properties<'_>,
    now_ms: i64,
    send_kind: &str,
) -> Result<(), Refusal> {
    match future_timer(properties, now_ms)? {
        Some((timer, _)) => Err(illegal_timer(
            timer,
            &format!("is not possible in {send_kind}: send it as an ordinary message"),
        )),
        None => Ok(()),
    }
}
