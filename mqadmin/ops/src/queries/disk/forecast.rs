//! Estimates how long a broker's free disk space lasts, from the write rate and the retention of its commit log.

use std::collections::BTreeMap;
use std::time::Duration;

use minimq_protocol::report::usage::{DELETES_EARLY, DISK_ROOM, LOG_HOURS, LOG_RATE};

use crate::connection::context::Context;
use crate::output::text;

/// Short, so that a hung broker does not delay the topic list that shows the forecasts.
const TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy)]
pub struct Forecast {
    pub log_bytes: u64,
    /// Bytes that can be written before the disk reaches its usage limit.
    pub room_bytes: u64,
    pub bytes_per_second: u64,
    retention_hours: u64,
    /// Whether the broker deletes unexpired messages at the limit, instead of refusing sends.
    deletes_early: bool,
}

impl Forecast {
    /// `None` if the broker's runtime stats lack a required value.
    pub fn of(runtime: &BTreeMap<String, String>) -> Option<Self> {
        let number = |key: &str| runtime.get(key)?.parse::<u64>().ok();
        Some(Self {
            log_bytes: number("commitLogMaxOffset")?
                .saturating_sub(number("commitLogMinOffset").unwrap_or(0)),
            room_bytes: number(DISK_ROOM)?,
            bytes_per_second: number(LOG_RATE)?,
            retention_hours: number(LOG_HOURS)?,
            deletes_early: runtime.get(DELETES_EARLY)? == "true",
        })
    }

    /// `None` if the disk never fills, because old log files expire first.
    pub fn time_until_full(&self) -> Option<Duration> {
        let steady_state_bytes = self
            .bytes_per_second
            .saturating_mul(self.retention_hours.saturating_mul(3600));
        let will_fill = self.room_bytes == 0
            || steady_state_bytes > self.log_bytes.saturating_add(self.room_bytes);
        will_fill.then(|| Duration::from_secs(self.room_bytes / self.bytes_per_second.max(1)))
    }

    pub fn time_until_full_text(&self) -> String {
        match self.time_until_full() {
            _ if self.room_bytes == 0 => "used up".to_owned(),
            Some(time) => format!("about {}", text::span(time)),
            None => "enough".to_owned(),
        }
    }

    pub fn summary_text(&self) -> String {
        let [log, room, rate] =
            [self.log_bytes, self.room_bytes, self.bytes_per_second].map(text::size);
        let consequence = if self.deletes_early {
            "the oldest messages are deleted early"
        } else {
            "sends are refused"
        };
        if self.room_bytes == 0 {
            return format!("The log takes {log}. The disk is at its limit, so {consequence}.");
        }
        let outlook = match self.time_until_full() {
            Some(_) => format!("{}; then {consequence}", self.time_until_full_text()),
            None => format!(
                "indefinitely, because the log keeps {}. An archive on this disk comes on top",
                text::hours(self.retention_hours as i64)
            ),
        };
        format!(
            "The log takes {log}, with room for {room} more. At {rate}/s, the free space lasts {outlook}."
        )
    }
}

pub struct SetForecast {
    pub set: String,
    pub forecast: Forecast,
}

/// For each broker set, the forecast of the member with the least free space.
pub async fn forecasts(cx: &Context) -> Vec<SetForecast> {
    let members = cx.list_brokers(None).await.unwrap_or_default();
    let answers = cx
        .map_concurrently(&members, |member| async move {
            let runtime =
                tokio::time::timeout(TIMEOUT, cx.admin.broker_runtime(&member.addr)).await;
            Forecast::of(&runtime.ok()?.ok()?)
        })
        .await;
    let mut sets: BTreeMap<String, Forecast> = BTreeMap::new();
    for (member, forecast) in members.into_iter().zip(answers) {
        let Some(forecast) = forecast else { continue };
        let tightest = sets.entry(member.broker_name).or_insert(forecast);
        // Use the set's highest write rate, because only the master's rate includes the sends of the last minute.
        let rate = tightest.bytes_per_second.max(forecast.bytes_per_second);
        if forecast.room_bytes < tightest.room_bytes {
            *tightest = forecast;
        }
        tightest.bytes_per_second = rate;
    }
    sets.into_iter()
        .map(|(set, forecast)| SetForecast { set, forecast })
        .collect()
}
