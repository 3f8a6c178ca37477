//! Parses the times and durations in `mqadmin`'s options, such as `yesterday`, `-2h` or `2026-12-23 13:00`.

use std::str::FromStr;

use jiff::{Span, Timestamp, Zoned, civil};
pub use minimq_protocol::text::parse_duration as duration;

use crate::output::time_zone::zone;

/// Stands for the end of the queue in a request to reset offsets.
pub const LATEST: i64 = -1;

/// Numbers that are refused as times. As milliseconds they would lie in early 1970, so the user has probably typed
/// seconds, or a date such as 20261228. The lower bound is 1970-01-01, written as such a date.
const NOT_MILLISECONDS: std::ops::Range<i64> = 19_700_101..10_000_000_000;

#[derive(Clone)]
pub struct Moment {
    /// Milliseconds since 1970.
    pub ms: i64,
    /// The text as it was typed, for output and errors.
    pub text: String,
}

impl Moment {
    fn read(text: &str, parse: fn(&str) -> Result<i64, String>) -> Result<Self, String> {
        let text = text.trim().to_owned();
        Ok(Self {
            ms: parse(&text)?,
            text,
        })
    }

    pub fn due(text: &str) -> Result<Self, String> {
        Self::read(text, due)
    }

    pub fn reset_target(text: &str) -> Result<Self, String> {
        Self::read(text, reset_target)
    }
}

impl FromStr for Moment {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::read(text, moment)
    }
}

/// Parses a time into milliseconds since 1970.
pub fn moment(text: &str) -> Result<i64, String> {
    parse_with_hint(text, "now, beginning")
}

/// `keywords` are the option's words for the earliest and the latest time, which the error message suggests.
fn parse_with_hint(text: &str, keywords: &str) -> Result<i64, String> {
    let now = Timestamp::now().to_zoned(zone());
    parse_time(text, &now).ok_or_else(|| {
        format!("\"{text}\" is not a time: use {keywords}, yesterday, \"2026-12-23 13:00\", -2h, or milliseconds since \
                 1970")
    })
}

/// Parses the delivery time of a timed message. Unlike [`moment`], also accepts a distance into the future, such as
/// `+2h`.
fn due(text: &str) -> Result<i64, String> {
    let now = Timestamp::now().to_zoned(zone());
    parse_due(text, &now).ok_or_else(|| {
        format!("\"{text}\" is not a time: use +2h, 13:00, tomorrow, \"tomorrow 08:00\", \"2027-01-31 08:00\", or \
                 milliseconds since 1970")
    })
}

fn parse_due(text: &str, now: &Zoned) -> Option<i64> {
    match text.strip_prefix('+').or_else(|| text.strip_prefix("in ")) {
        Some(span) => {
            let due = now.checked_add(span.parse::<Span>().ok()?).ok()?;
            Some(due.timestamp().as_millisecond())
        }
        None => parse_time(text, now),
    }
}

pub fn days_from_today(word: &str) -> Option<i8> {
    match word.to_ascii_lowercase().as_str() {
        "yesterday" => Some(-1),
        "today" => Some(0),
        "tomorrow" => Some(1),
        _ => None,
    }
}

/// Parses a day's name with an optional time, such as `tomorrow 08:00`. Without a time, it means the start of that day.
fn on_named_day(text: &str, now: &Zoned) -> Option<Timestamp> {
    let (day, time) = text.split_once(' ').unwrap_or((text, "00:00"));
    let day = now
        .date()
        .checked_add(Span::new().days(days_from_today(day)?))
        .ok()?;
    let local = day.to_datetime(time.trim().parse().ok()?);
    Some(local.to_zoned(now.time_zone().clone()).ok()?.timestamp())
}

/// Parses a [`duration`] into hours. `None` unless it is a positive, whole number of hours.
pub fn whole_hours(text: &str) -> Option<u128> {
    let hour = std::time::Duration::from_secs(3600).as_nanos();
    let length = duration(text).ok()?.as_nanos();
    (length > 0 && length.is_multiple_of(hour)).then_some(length / hour)
}

/// Parses the target time of an offset reset. Unlike [`moment`], returns `LATEST` for `now`, `end` and `latest`.
pub fn reset_target(text: &str) -> Result<i64, String> {
    if is_now(text) {
        return Ok(LATEST);
    }
    parse_with_hint(text, "start, end")
}

fn is_now(text: &str) -> bool {
    ["now", "end", "latest"]
        .iter()
        .any(|word| text.eq_ignore_ascii_case(word))
}

/// Returns milliseconds since 1970.
fn parse_time(text: &str, now: &Zoned) -> Option<i64> {
    if is_now(text) {
        return Some(now.timestamp().as_millisecond());
    }
    let time = match text.to_ascii_lowercase().as_str() {
        "beginning" | "earliest" | "start" => return Some(0),
        _ if let Some(time) = on_named_day(text, now) => time,
        _ if text.contains('#') => return parse_rocketmq_time(text, now),
        _ => {
            if let Ok(ms) = text.parse() {
                // `LATEST` is the only negative number allowed.
                return Some(ms).filter(|ms| *ms >= LATEST && !NOT_MILLISECONDS.contains(ms));
            }
            // Accept only negative durations, such as -2h, because no message was stored in the future. This also lets
            // 13:00:05, which parses as a positive duration, be read as a time of day below.
            if let Ok(span) = text.parse::<Span>()
                && span.is_negative()
            {
                now.checked_add(span).ok()?.timestamp()
            } else if let Ok(time) = text.parse::<Timestamp>() {
                time
            } else {
                let local = text.parse::<civil::DateTime>();
                let today_at = |time| now.date().to_datetime(time);
                let local = local.or_else(|_| text.parse().map(today_at)).ok()?;
                local.to_zoned(now.time_zone().clone()).ok()?.timestamp()
            }
        }
    };
    Some(time.as_millisecond())
}

/// Parses the format of RocketMQ's `mqadmin`, `yyyy-MM-dd#HH:mm:ss:SSS`.
fn parse_rocketmq_time(text: &str, now: &Zoned) -> Option<i64> {
    let (date_and_time, ms) = text.rsplit_once(':')?;
    let ms: i64 = ms.parse().ok().filter(|ms| *ms >= 0)?;
    let local = civil::DateTime::strptime("%Y-%m-%d#%H:%M:%S", date_and_time).ok()?;
    let time = local.to_zoned(now.time_zone().clone()).ok()?;
    time.timestamp().as_millisecond().checked_add(ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn in_shanghai(text: &str) -> Option<String> {
        let now: Zoned = "2026-12-23T13:45:10.5+08:00[Asia/Shanghai]"
            .parse()
            .unwrap();
        let time = Timestamp::from_millisecond(parse_time(text, &now)?).unwrap();
        let local = time.to_zoned(now.time_zone().clone());
        Some(local.strftime("%Y-%m-%d %H:%M:%S%.f").to_string())
    }

    #[test]
    fn times_are_read_as_people_type_them() {
        for (typed, meant) in [
            ("now", "2026-12-23 13:45:10.5"),
            ("END", "2026-12-23 13:45:10.5"),
            ("beginning", "1970-01-01 08:00:00"),
            ("today", "2026-12-23 00:00:00"),
            ("yesterday", "2026-12-22 00:00:00"),
            ("Tomorrow", "2026-12-24 00:00:00"),
            ("tomorrow 08:00", "2026-12-24 08:00:00"),
            ("-2h", "2026-12-23 11:45:10.5"),
            ("-1d12h", "2026-12-22 01:45:10.5"),
            ("30 minutes ago", "2026-12-23 13:15:10.5"),
            ("2026-12-23", "2026-12-23 00:00:00"),
            ("2026-12-23 13:00", "2026-12-23 13:00:00"),
            ("2026-12-23 13:00:05,017", "2026-12-23 13:00:05.017"),
            ("2026-12-23T13:00:05.017", "2026-12-23 13:00:05.017"),
            ("2026-12-23T05:00Z", "2026-12-23 13:00:00"),
            ("2026-12-23 07:00+02:00", "2026-12-23 13:00:00"),
            ("13:00", "2026-12-23 13:00:00"),
            ("13:00:05", "2026-12-23 13:00:05"),
            ("2026-12-23#13:00:05:017", "2026-12-23 13:00:05.017"),
            ("1766466005017", "2025-12-23 13:00:05.017"),
        ] {
            assert_eq!(in_shanghai(typed).as_deref(), Some(meant), "{typed}");
        }
    }

    #[test]
    fn other_texts_are_refused_with_the_forms_that_are_read() {
        for wrong in [
            "someday",
            "",
            "-90",
            "1766466005",
            "20261228",
            "2h",
            "2026-13-01",
            "25:00",
            "2026-12-23#13:00",
            "2026-12-23#13:00:05:x",
            "-999999999d",
        ] {
            assert_eq!(in_shanghai(wrong), None, "{wrong}");
        }
        let error = moment("someday").unwrap_err();
        assert!(
            error.contains("\"someday\"") && error.contains("-2h"),
            "{error}"
        );
    }

    #[test]
    fn the_end_is_a_number_of_its_own_for_a_reset() {
        assert_eq!(reset_target("now"), Ok(-1));
        assert_eq!(reset_target("end"), Ok(-1));
        assert_eq!(reset_target("beginning"), Ok(0));
        assert_eq!(reset_target("start"), Ok(0));
        let hint = reset_target("banana").unwrap_err();
        assert!(hint.contains("use start, end, "), "{hint}");
        assert_eq!(reset_target("1700000000000"), Ok(1_700_000_000_000));
    }
}
