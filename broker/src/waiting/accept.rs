//! Which time a send asks for.

use minimq_protocol::code::response;
use minimq_protocol::properties::Properties;
use minimq_protocol::timer::Wish as TimerProperty;

use crate::base::Refusal;
use crate::config::BrokerConfig;

/// The most of a wrong value that a remark repeats.
const SHOWN: usize = 40;

fn illegal(asked: TimerProperty<'_>, why: &str) -> Refusal {
    let value = String::from_utf8_lossy(&asked.value[..asked.value.len().min(SHOWN)]);
    let remark = format!("timer message illegal, {}={value} {why}", asked.name);
    Refusal::new(response::MESSAGE_ILLEGAL, remark)
}

pub(crate) fn no_number(asked: TimerProperty<'_>) -> Refusal {
    illegal(asked, "is no whole number, or too large for a time")
}

/// The timer property of a message and its time, if that is still to come.
fn future<'p>(
    properties: Properties<'p>,
    now_ms: i64,
) -> Result<Option<(TimerProperty<'p>, i64)>, Refusal> {
    let Some(asked) = TimerProperty::of(properties) else {
        return Ok(None);
    };
    let due = asked.due_ms(now_ms);
    let due = due.ok_or_else(|| no_number(asked))?;
    Ok((due > now_ms).then_some((asked, due)))
}

/// When a message is due. `None`: it does not wait.
pub(crate) fn due_of(
    properties: Properties<'_>,
    config: &BrokerConfig,
    now_ms: i64,
) -> Result<Option<i64>, Refusal> {
    let Some((asked, due)) = future(properties, now_ms)? else {
        return Ok(None);
    };
    if !config.timers.enable {
        return Err(Refusal::error(
            "this broker takes no timed messages (timerWheelEnable=false)",
        ));
    }
    let most = config.timers.max_delay_s;
    if due.saturating_sub(now_ms) > most.saturating_mul(1000) {
        return Err(illegal(
            asked,
            &format!("is more than {most} s ahead (timerMaxDelaySec)"),
        ));
    }
    Ok(Some(due))
}

/// Refuses a message that asks for a later time, because it is part of something that cannot wait.
pub(crate) fn refuse_timer(
    properties: Properties<'_>,
    now_ms: i64,
    part_of: &str,
) -> Result<(), Refusal> {
    match future(properties, now_ms)? {
        Some((asked, _)) => Err(illegal(
            asked,
            &format!("is not possible in {part_of}: send it as an ordinary message"),
        )),
        None => Ok(()),
    }
}

/// A half message may wait as long as a timer, however short the retention is.
pub(crate) fn longest_transaction_ms(config: &BrokerConfig) -> i64 {
    let retention_s = config.store.file_reserved_time.saturating_mul(3_600);
    retention_s
        .max(config.timers.max_delay_s)
        .saturating_mul(1000)
}
