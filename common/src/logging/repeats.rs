//! Suppresses repeated log lines: the first occurrence is logged, and after that only a periodic count. This applies to
//! warnings, errors, and info lines with a field `why` or `error`. The audit log is exempt.

use std::collections::HashMap;
use std::fmt::{self, Write as _};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tracing::callsite::Identifier;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::layer::{Context, Layer};

/// The delay between a line's first occurrence and its first repeat count.
const FIRST_COUNT_DELAY: Duration = Duration::from_secs(5);
/// The interval of later repeat counts. A line that has not occurred for this long is forgotten.
const COUNT_INTERVAL: Duration = Duration::from_secs(60);
/// The maximum number of distinct texts that one call site may log. Further texts are only counted together. Without a
/// limit, clients could flood the log by making up topic or group names.
const MAX_VARIANTS: usize = 10;
/// The same limit for errors. It is higher, because each error may report a different loss of data.
const MAX_ERROR_VARIANTS: usize = 100;
/// Each field is truncated to this length before lines are compared.
const MAX_FIELD_BYTES: usize = 512;

#[derive(Clone, Default)]
pub(super) struct RepeatFilter(Arc<Mutex<HashMap<Identifier, Variants>>>);

/// The lines of one call site, by their text. The key `None` collects all texts over the limit.
type Variants = HashMap<Option<String>, RepeatedLine>;

struct RepeatedLine {
    level: Level,
    last_text: String,
    last_seen: Instant,
    /// The number of repeats suppressed since the last logged count.
    suppressed: u64,
    next_count_at: Instant,
}

impl RepeatFilter {
    /// Starts the thread that logs the counts. If the thread cannot be started, the counts are logged only at shutdown.
    pub(super) fn spawn_count_logger(&self) -> FinalCounts {
        let repeats = self.clone();
        let run = move || loop {
            std::thread::sleep(Duration::from_secs(1));
            repeats.log_counts(Instant::now());
        };
        if let Err(error) = std::thread::Builder::new()
            .name("log-repeats".into())
            .spawn(run)
        {
            tracing::warn!(%error, "repeated lines are counted only at the stop");
        }
        FinalCounts(self.clone())
    }

    /// Returns true if the line should be logged, and false if it is only counted.
    fn record_occurrence(&self, metadata: &Metadata<'_>, text: String, now: Instant) -> bool {
        let level = *metadata.level();
        let max_variants = if level == Level::ERROR {
            MAX_ERROR_VARIANTS
        } else {
            MAX_VARIANTS
        };
        let mut call_sites = self.0.lock();
        let variants = call_sites.entry(metadata.callsite()).or_default();
        let mut key = Some(text.clone());
        let is_known = variants.contains_key(&key);
        if !is_known && variants.len() >= max_variants {
            key = None;
        }
        let is_logged = !is_known && key.is_some();
        let line = variants.entry(key).or_insert(RepeatedLine {
            level,
            last_text: String::new(),
            last_seen: now,
            suppressed: 0,
            next_count_at: now + FIRST_COUNT_DELAY,
        });
        line.last_text = text;
        line.last_seen = now;
        line.suppressed += u64::from(!is_logged);
        is_logged
    }

    /// Logs the counts that are due, and forgets the lines that no longer occur.
    fn log_counts(&self, now: Instant) {
        let mut due_counts = Vec::new();
        for variants in self.0.lock().values_mut() {
            variants.retain(|key, line| {
                if line.suppressed > 0 && now >= line.next_count_at {
                    let what = if key.is_some() {
                        "repeated"
                    } else {
                        "more lines like this"
                    };
                    let text = format!("{what}: {}", line.last_text.trim_end());
                    due_counts.push((line.level, std::mem::take(&mut line.suppressed), text));
                    line.next_count_at = now + COUNT_INTERVAL;
                }
                line.suppressed > 0 || now < line.last_seen + COUNT_INTERVAL
            });
        }
        for (level, count, text) in due_counts {
            match level {
                Level::ERROR => tracing::error!(count, "{text}"),
                Level::WARN => tracing::warn!(count, "{text}"),
                _ => tracing::info!(count, "{text}"),
            }
        }
    }
}

/// A guard that logs the remaining counts when it is dropped.
pub(super) struct FinalCounts(RepeatFilter);

impl Drop for FinalCounts {
    fn drop(&mut self) {
        self.0.log_counts(Instant::now() + COUNT_INTERVAL);
    }
}

fn is_deduplicated(metadata: &Metadata<'_>) -> bool {
    let is_repeat_count = metadata.target() == module_path!();
    if is_repeat_count || metadata.target().contains("audit") {
        return false;
    }
    let has_field = |name| metadata.fields().field(name).is_some();
    match *metadata.level() {
        Level::ERROR | Level::WARN => true,
        Level::INFO => has_field("why") || has_field("error"),
        _ => false,
    }
}

impl<S: Subscriber> Layer<S> for RepeatFilter {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        if !is_deduplicated(event.metadata()) {
            return true;
        }
        let mut text = ComparisonText::default();
        event.record(&mut text);
        self.record_occurrence(event.metadata(), text.0, Instant::now())
    }
}

/// The text by which lines are compared. It omits what differs each time a client retries: the request id (field
/// `request` or `opaque`) and the peer's port.
#[derive(Default)]
struct ComparisonText(String);

impl Visit for ComparisonText {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let value = format!("{value:?}");
        let value = &value[..value.floor_char_boundary(MAX_FIELD_BYTES)];
        let _ = match (field.name(), value.parse::<SocketAddr>()) {
            ("request" | "opaque", _) => Ok(()),
            ("message", _) => write!(self.0, "{value} "),
            ("peer", Ok(peer)) => write!(self.0, "peer={} ", peer.ip()),
            (name, _) => write!(self.0, "{name}={value} "),
        };
    }
}

#[cfg(test)]
mod tests {
    use tracing_subscriber::layer::SubscriberExt as _;

    use super::*;

    fn lines_of(work: impl FnOnce(&RepeatFilter)) -> Vec<String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        let repeats = RepeatFilter::default();
        let output = tracing_subscriber::fmt()
            .with_ansi(false)
            .with_target(false)
            .without_time()
            .with_writer(file.reopen().unwrap());
        tracing::subscriber::with_default(output.finish().with(repeats.clone()), || work(&repeats));
        let text = std::fs::read_to_string(file).unwrap();
        text.lines().map(|line| line.trim().to_owned()).collect()
    }

    #[test]
    fn a_trouble_is_logged_once_then_counted_and_is_new_after_a_quiet_period() {
        let fail = |request: u16| {
            let peer = SocketAddr::from(([127, 0, 0, 1], request));
            tracing::error!(request, %peer, "blocked");
        };
        let lines = lines_of(|repeats| {
            (0..100).for_each(fail);
            repeats.log_counts(Instant::now() + FIRST_COUNT_DELAY);
            (0..7).for_each(fail);
            // The second count is not due yet, so it will cover these 7 repeats and the next one.
            repeats.log_counts(Instant::now() + 2 * FIRST_COUNT_DELAY);
            fail(7);
            // Logs the second count, and forgets the line.
            repeats.log_counts(Instant::now() + 2 * COUNT_INTERVAL);
            fail(8);
        });
        let expected = [
            "ERROR blocked request=0 peer=127.0.0.1:0",
            "ERROR repeated: blocked peer=127.0.0.1 count=99",
            "ERROR repeated: blocked peer=127.0.0.1 count=8",
            "ERROR blocked request=8 peer=127.0.0.1:8",
        ];
        assert_eq!(lines, expected);
    }

    #[test]
    fn troubles_with_ever_new_names_share_a_count() {
        let lines = lines_of(|repeats| {
            (0..100).for_each(|why| tracing::info!(why, "refused"));
            drop(FinalCounts(repeats.clone()));
        });
        assert_eq!(
            lines[MAX_VARIANTS..],
            ["INFO more lines like this: refused why=99 count=90"]
        );
    }

    #[test]
    fn other_lines_and_the_audit_log_are_never_held_back() {
        let lines = lines_of(|_| {
            for _ in 0..3 {
                tracing::info!("topic created");
                tracing::warn!(target: "audit", "refused");
            }
        });
        assert_eq!(lines.len(), 6);
    }
}
