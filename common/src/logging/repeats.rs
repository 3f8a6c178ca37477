//! Logs a trouble once, and then how often it has come again. A trouble is a warning, an error, or a line of the level info with a
//! field `why` or `error`. The audit log is exempt.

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

/// The first count comes this long after the trouble, and later ones at `PERIOD`.
const FIRST_COUNT: Duration = Duration::from_secs(5);
/// A trouble that has not come for this long is new again.
const PERIOD: Duration = Duration::from_secs(60);
/// So many different lines of one statement are told apart. Further ones share a count, because clients can make up names.
const MOST_VARIANTS: usize = 10;
/// The same for errors. Each of them may name something else that is lost.
const MOST_ERROR_VARIANTS: usize = 100;
/// Lines are compared by so many bytes of each field.
const LONGEST_FIELD: usize = 512;

/// The layer that holds repeats back.
#[derive(Clone, Default)]
pub(super) struct Repeats(Arc<Mutex<HashMap<Identifier, Variants>>>);

/// The troubles of one statement, by their text. `None` stands for all that found no room.
type Variants = HashMap<Option<String>, Trouble>;

struct Trouble {
    level: Level,
    last_text: String,
    last_seen: Instant,
    /// The repeats that no count has told yet.
    held_back: u64,
    next_count: Instant,
}

impl Repeats {
    /// Starts the thread that logs the counts for the rest of the process. Without it, they are logged at the end.
    pub(super) fn start_counts(&self) -> FinalCounts {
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

    /// Notes a trouble. Returns whether it is to be logged.
    fn note(&self, statement: &Metadata<'_>, text: String, now: Instant) -> bool {
        let level = *statement.level();
        let most = if level == Level::ERROR {
            MOST_ERROR_VARIANTS
        } else {
            MOST_VARIANTS
        };
        let mut all = self.0.lock();
        let variants = all.entry(statement.callsite()).or_default();
        let mut key = Some(text.clone());
        let is_known = variants.contains_key(&key);
        if !is_known && variants.len() >= most {
            key = None;
        }
        let is_logged = !is_known && key.is_some();
        let trouble = variants.entry(key).or_insert(Trouble {
            level,
            last_text: String::new(),
            last_seen: now,
            held_back: 0,
            next_count: now + FIRST_COUNT,
        });
        trouble.last_text = text;
        trouble.last_seen = now;
        trouble.held_back += u64::from(!is_logged);
        is_logged
    }

    /// Logs the counts that are due, and forgets the troubles that are over.
    fn log_counts(&self, now: Instant) {
        let mut lines = Vec::new();
        for variants in self.0.lock().values_mut() {
            variants.retain(|key, trouble| {
                if trouble.held_back > 0 && now >= trouble.next_count {
                    let what = if key.is_some() {
                        "repeated"
                    } else {
                        "more lines like this"
                    };
                    let text = format!("{what}: {}", trouble.last_text.trim_end());
                    lines.push((trouble.level, std::mem::take(&mut trouble.held_back), text));
                    trouble.next_count = now + PERIOD;
                }
                trouble.held_back > 0 || now < trouble.last_seen + PERIOD
            });
        }
        for (level, count, text) in lines {
            match level {
                Level::ERROR => tracing::error!(count, "{text}"),
                Level::WARN => tracing::warn!(count, "{text}"),
                _ => tracing::info!(count, "{text}"),
            }
        }
    }
}

/// Logs the counts that are left when it is dropped.
pub(super) struct FinalCounts(Repeats);

impl Drop for FinalCounts {
    fn drop(&mut self) {
        self.0.log_counts(Instant::now() + PERIOD);
    }
}

fn is_trouble(statement: &Metadata<'_>) -> bool {
    if statement.target() == module_path!() || statement.target().contains("audit") {
        return false;
    }
    let has_field = |name| statement.fields().field(name).is_some();
    match *statement.level() {
        Level::ERROR | Level::WARN => true,
        Level::INFO => has_field("why") || has_field("error"),
        _ => false,
    }
}

impl<S: Subscriber> Layer<S> for Repeats {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        if !is_trouble(event.metadata()) {
            return true;
        }
        let mut text = Text::default();
        event.record(&mut text);
        self.note(event.metadata(), text.0, Instant::now())
    }
}

/// A line without what differs at each attempt: the id of the request, and the port of the peer.
#[derive(Default)]
struct Text(String);

impl Visit for Text {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let value = format!("{value:?}");
        let value = &value[..value.floor_char_boundary(LONGEST_FIELD)];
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

    fn lines_of(work: impl FnOnce(&Repeats)) -> Vec<String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        let repeats = Repeats::default();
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
            repeats.log_counts(Instant::now() + FIRST_COUNT);
            (0..7).for_each(fail);
            repeats.log_counts(Instant::now() + 2 * FIRST_COUNT);
            fail(7);
            repeats.log_counts(Instant::now() + 2 * PERIOD);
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
            lines[MOST_VARIANTS..],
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
