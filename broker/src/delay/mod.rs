//! Delivers the delayed messages in `SCHEDULE_TOPIC_XXXX` to their topics when they are due (`ScheduleMessageService`
//! of RocketMQ 4.9.8).

mod deliver;
mod table;

pub use table::DelayQueue;
