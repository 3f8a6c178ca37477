//! Formats text for people: counts, times, sizes.

/// User-supplied text as one line, truncated after `max_chars` characters. Control characters become spaces, because a
/// terminal would interpret them.
pub fn one_line(text: &str, max_chars: usize) -> String {
    let blank_control = |c: char| if c.is_control() { ' ' } else { c };
    let mut line: String = text.chars().take(max_chars).map(blank_control).collect();
    line.extend(text.chars().nth(max_chars).map(|_| '…'));
    line
}

/// Quotes a word for a shell.
pub fn quoted(word: &str) -> String {
    let needs_no_quotes = |c: char| c.is_ascii_alphanumeric() || "-_=./:,@+".contains(c);
    if word.chars().all(needs_no_quotes) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', "'\\''"))
}

/// Formats Unix milliseconds as `yyyy-MM-dd HH:mm:ss,SSS` in the local time zone. Returns an empty string if `ms` is
/// not positive.
pub fn time(ms: i64) -> String {
    if ms <= 0 {
        return String::new();
    }
    format!("{},{:03}", date_time_to_seconds(ms), ms.rem_euclid(1000))
}

/// Formats Unix milliseconds as `yyyy-MM-dd HH:mm:ss` in the local time zone. Returns `N/A` if `ms` is not positive.
pub fn time_or_na(ms: i64) -> String {
    if ms <= 0 {
        return "N/A".to_owned();
    }
    date_time_to_seconds(ms)
}

fn date_time_to_seconds(ms: i64) -> String {
    let time = jiff::Timestamp::from_millisecond(ms).unwrap_or(jiff::Timestamp::MAX);
    let zoned = time.to_zoned(crate::output::time_zone::zone());
    zoned.strftime("%Y-%m-%d %H:%M:%S").to_string()
}

pub fn now_ms() -> i64 {
    jiff::Timestamp::now().as_millisecond()
}

/// A number with a noun whose plural ends in "s": `1 message`, `2 messages`.
pub fn count(number: impl ToString, singular: &str) -> String {
    count_as(number, singular, &format!("{singular}s"))
}

/// A number with the given singular or plural phrase: `1 message waits`, `2 messages wait`.
pub fn count_as(number: impl ToString, singular: &str, plural: &str) -> String {
    let number = number.to_string();
    let words = if number == "1" { singular } else { plural };
    format!("{number} {words}")
}

/// A number of hours, shown in days if it is a whole number of them: `36 hours`, `30 days`.
pub fn hours(hours: i64) -> String {
    if hours > 0 && hours % 24 == 0 {
        count(hours / 24, "day")
    } else {
        count(hours, "hour")
    }
}

/// A duration, rounded down to one unit: `66 s`, `3 min`, `5 h`, `4 days`.
pub fn span(time: std::time::Duration) -> String {
    match time.as_secs() {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ 120..7_200 => format!("{} min", seconds / 60),
        seconds @ 7_200..172_800 => format!("{} h", seconds / 3_600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

/// A byte count in binary units: `1.5 GiB`.
pub fn size(bytes: u64) -> String {
    const UNITS: [&str; 4] = ["KiB", "MiB", "GiB", "TiB"];
    if bytes < 1024 {
        return format!("{bytes} B");
    }
    let mut value = bytes as f64 / 1024.0;
    let mut unit = 0;
    while value >= 1024.0 && unit + 1 < UNITS.len() {
        value /= 1024.0;
        unit += 1;
    }
    format!("{value:.1} {}", UNITS.get(unit).copied().unwrap_or("TiB"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_time_is_shown_as_none() {
        assert_eq!((time(0), time_or_na(0)), (String::new(), "N/A".to_owned()));
    }

    #[test]
    fn sizes_have_units() {
        assert_eq!(size(1023), "1023 B");
        assert_eq!(size(1536), "1.5 KiB");
        assert_eq!(size(5 << 40), "5.0 TiB");
    }
}
