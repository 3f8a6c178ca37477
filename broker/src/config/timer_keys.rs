//! Configuration keys for timed messages, which are delivered at a time that the producer chooses. Until then a message
//! is *pending*, and its producer may *recall* (cancel) it. The key names are those of RocketMQ 5.x.
//!
//! Each key is declared as `field: type = default, "keyName", flags`. A `mutable` key can be changed at run time.

minimq_common::config! {
    /// The keys for timed messages.
    pub struct TimerKeys {
        /// Whether the broker accepts new timed messages. Pending timed messages are delivered even if this is off.
        enable: bool = true, "timerWheelEnable", mutable;
        /// Maximum delay of a timed message, seconds.
        max_delay_s: i64 = 365 * 24 * 3600, "timerMaxDelaySec", mutable, range(1..=100 * 365 * 24 * 3600);
        /// Whether producers may recall timed messages.
        recall_enable: bool = true, "recallMessageEnable", mutable;
    }
}
