//! Configuration keys for timed messages, named as in RocketMQ 5.x.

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
