//! Log output with `tracing`: text or JSON, to standard error or to rolling files. A background thread writes the
//! lines. If its queue is full, lines are dropped and counted, so that requests never wait.

mod escaped;
mod repeats;
mod rolling;

use std::io;
use std::path::PathBuf;
use std::sync::OnceLock;

use tracing::Subscriber;
use tracing_appender::non_blocking::{ErrorCounter, NonBlocking, WorkerGuard};
use tracing_appender::rolling::Rotation;
use tracing_subscriber::filter::{EnvFilter, ParseError};
use tracing_subscriber::fmt;
use tracing_subscriber::layer::{Layer as _, SubscriberExt as _};
use tracing_subscriber::{Registry, reload};

use crate::config::{ByteSize, Reading, Value};

use escaped::Escaped;

crate::config_enum! {
    pub enum LogFormat {
        /// For people.
        Text = "text",
        /// One JSON object a line.
        Json = "json",
    }
}

crate::config_enum! {
    /// When a new log file begins.
    pub enum LogRotation {
        /// When the file has reached `logMaxFileSize`.
        Size = "size",
        /// At midnight UTC.
        Daily = "daily",
    }
}

crate::config! {
    /// Keys of log output, the same for every role.
    pub struct LogConfig {
        /// Lowest level that is logged: off, error, warn, info, debug or trace. Modules can have their own levels, for
        /// example `info,minimq_store=debug`.
        level: LogFilter = LogFilter("info".to_owned()), "logLevel", mutable;
        /// Format of log lines: text or json.
        format: LogFormat = LogFormat::Text, "logFormat";
        /// Folder of log files; standard error if not set.
        folder: Option<PathBuf> = None, "logDir";
        /// When a new file is started in `logDir`: `size` (see `logMaxFileSize`) or `daily`.
        rotation: LogRotation = LogRotation::Size, "logRotation";
        /// Size at which a new file is started in `logDir`, bytes.
        max_file_size: ByteSize = ByteSize::mib(64), "logMaxFileSize", range(ByteSize(4096)..=ByteSize(1 << 40));
        /// Number of files that are kept in `logDir`.
        max_files: u32 = 10, "logMaxFiles", range(1..=10_000);
    }
}

/// A validated value of the key `logLevel`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogFilter(String);

impl LogFilter {
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl Value for LogFilter {
    const EXPECTED: &'static str =
        "off, error, warn, info, debug or trace, or parts as in info,minimq_store=debug";

    fn parse(text: &str, _reading: Reading) -> Result<Self, String> {
        let text = text.trim();
        // Validate the levels here: `tracing` would take a misspelled level for a module name, and silence all other
        // modules.
        let is_valid = |part: &str| match part.split_once('=') {
            Some((module, level)) => !module.trim().is_empty() && is_level(level),
            None => is_level(part),
        };
        if text.is_empty() || !text.split(',').all(is_valid) || EnvFilter::try_new(text).is_err() {
            return Err(Self::EXPECTED.to_owned());
        }
        Ok(Self(text.to_owned()))
    }

    fn show(&self) -> Option<String> {
        Some(self.0.clone())
    }
}

fn is_level(text: &str) -> bool {
    ["off", "error", "warn", "info", "debug", "trace"]
        .iter()
        .any(|level| text.trim().eq_ignore_ascii_case(level))
}

#[derive(Debug, thiserror::Error)]
pub enum LoggingError {
    /// The folder of `logDir` cannot be used.
    #[error("cannot write log files (logDir={}): {reason}", folder.display())]
    Folder {
        folder: PathBuf,
        /// The system's error.
        reason: String,
    },
    /// [`init`] was called twice in one process.
    #[error("log output is already set up in this process")]
    Twice,
    /// The filter was refused.
    #[error("logLevel={0} is not a filter")]
    Filter(String),
}

/// The log output of this process. Keep it until the end of `main`: dropping it writes the queued lines.
#[must_use = "log lines are lost once this is dropped"]
pub struct Logging {
    filter: reload::Handle<EnvFilter, Registry>,
    dropped: ErrorCounter,
    /// Declared before `_worker`, so that the writer thread still runs when this guard logs the last counts of
    /// suppressed lines.
    _final_counts: Option<repeats::FinalCounts>,
    _worker: WorkerGuard,
}

impl Logging {
    /// Changes the level at run time (`logLevel`).
    ///
    /// # Errors
    /// [`LoggingError::Filter`]. The old level stays.
    pub fn set_level(&self, level: &LogFilter) -> Result<(), LoggingError> {
        let filter_error = || LoggingError::Filter(level.0.clone());
        let filter = build_filter(level).map_err(|_| filter_error())?;
        self.filter.reload(filter).map_err(|_| filter_error())
    }

    /// The number of lines dropped because they came too fast.
    #[must_use]
    pub fn dropped_lines(&self) -> usize {
        self.dropped.dropped_lines()
    }
}

/// Adds two defaults, which apply unless `level` names their modules. The audit log stays at `info`. The Raft library
/// openraft is silenced, because it writes a line for each request that fails to reach a name server. The name server
/// itself logs the important Raft events.
fn build_filter(level: &LogFilter) -> Result<EnvFilter, ParseError> {
    EnvFilter::try_new(format!("openraft=off,audit=info,{}", level.0))
}

static GLOBAL_FILTER: OnceLock<reload::Handle<EnvFilter, Registry>> = OnceLock::new();

/// Changes the level of this process's log output, if [`init`] has started it.
///
/// # Errors
/// [`LoggingError::Filter`]. The old level stays.
pub fn set_level(level: &LogFilter) -> Result<(), LoggingError> {
    let filter_error = || LoggingError::Filter(level.0.clone());
    let filter = build_filter(level).map_err(|_| filter_error())?;
    GLOBAL_FILTER.get().map_or(Ok(()), |handle| {
        handle.reload(filter).map_err(|_| filter_error())
    })
}

/// Starts the log output of this process. The names of log files start with `prefix`.
///
/// # Errors
/// [`LoggingError`].
pub fn init(config: &LogConfig, prefix: &str) -> Result<Logging, LoggingError> {
    let (subscriber, mut logging) = build(config, prefix)?;
    let repeats = repeats::RepeatFilter::default();
    let subscriber = subscriber.with(repeats.clone());
    tracing::subscriber::set_global_default(subscriber).map_err(|_| LoggingError::Twice)?;
    logging._final_counts = Some(repeats.spawn_count_logger());
    let _ = GLOBAL_FILTER.set(logging.filter.clone());
    if let Some(problem) = minimq_protocol::time_zone::problem() {
        tracing::warn!("{problem}");
    }
    Ok(logging)
}

/// Writes warnings and errors to standard error, without time and level, for programs that only check something. Does
/// nothing if log output has already been started.
pub fn show_warnings() {
    let _ = fmt()
        // It would report a closed standard error there, and panic.
        .log_internal_errors(false)
        .with_max_level(tracing::Level::WARN)
        .with_writer(io::stderr)
        .with_ansi(false)
        .with_level(false)
        .with_target(false)
        .without_time()
        .map_fmt_fields(Escaped)
        .try_init();
}

/// Builds a subscriber without installing it. For tests and embedded servers.
///
/// # Errors
/// As [`init`], without [`LoggingError::Twice`].
pub fn build(
    config: &LogConfig,
    prefix: &str,
) -> Result<(impl Subscriber + Send + Sync + 'static + use<>, Logging), LoggingError> {
    let (writer, worker, colours) = open_writer(config, prefix)?;
    let dropped = writer.error_counter();
    let filter =
        build_filter(&config.level).map_err(|_| LoggingError::Filter(config.level.0.clone()))?;
    let (filter, handle) = reload::Layer::new(filter);
    let output_layer = match config.format {
        LogFormat::Text => fmt::layer()
            .map_fmt_fields(Escaped)
            .with_ansi(colours)
            .with_writer(writer)
            .boxed(),
        LogFormat::Json => fmt::layer()
            .json()
            .flatten_event(true)
            .map_event_format(Escaped)
            .with_writer(writer)
            .boxed(),
    };
    let subscriber = tracing_subscriber::registry()
        .with(filter)
        .with(output_layer);
    Ok((
        subscriber,
        Logging {
            filter: handle,
            dropped,
            _final_counts: None,
            _worker: worker,
        },
    ))
}

/// Returns the writer, the guard of its thread, and whether to use ANSI colours.
fn open_writer(
    config: &LogConfig,
    prefix: &str,
) -> Result<(NonBlocking, WorkerGuard, bool), LoggingError> {
    let Some(folder) = &config.folder else {
        let colours = io::IsTerminal::is_terminal(&io::stderr());
        let (writer, worker) = tracing_appender::non_blocking(io::stderr());
        return Ok((writer, worker, colours));
    };
    let folder_error = |reason: String| LoggingError::Folder {
        folder: folder.clone(),
        reason,
    };
    std::fs::create_dir_all(folder).map_err(|error| folder_error(error.to_string()))?;
    let max_files = usize::try_from(config.max_files).unwrap_or(usize::MAX);
    let (writer, worker) = match config.rotation {
        LogRotation::Daily => {
            let file = tracing_appender::rolling::Builder::new()
                .rotation(Rotation::DAILY)
                .filename_prefix(prefix)
                .filename_suffix("log")
                .max_log_files(max_files)
                .build(folder)
                .map_err(|error| folder_error(error.to_string()))?;
            tracing_appender::non_blocking(file)
        }
        LogRotation::Size => {
            let file =
                rolling::SizeRollingFile::open(folder, prefix, config.max_file_size.0, max_files)
                    .map_err(|error| folder_error(error.to_string()))?;
            tracing_appender::non_blocking(file)
        }
    };
    Ok((writer, worker, false))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;
    use crate::config::Sources;
    use std::fs;
    use tempfile::tempdir;

    fn config(pairs: &[&str]) -> LogConfig {
        let mut sources = Sources::default();
        pairs.iter().for_each(|pair| sources.set(pair).unwrap());
        let config: Config<LogConfig> = Config::load(&sources).unwrap();
        config.get().as_ref().clone()
    }

    #[test]
    fn lines_above_the_level_reach_the_file_and_the_level_can_change() {
        let folder = tempdir().unwrap();
        let config = config(&[&format!("logDir={}", folder.path().display())]);
        let (subscriber, logging) = build(&config, "broker").unwrap();
        tracing::subscriber::with_default(subscriber, || {
            tracing::info!(topic = "orders", "created");
            tracing::debug!("too detailed");
            logging
                .set_level(&LogFilter::parse("debug", Reading::RunTime).unwrap())
                .unwrap();
            tracing::debug!("now wanted");
        });
        assert_eq!(logging.dropped_lines(), 0);
        drop(logging);
        let text = fs::read_to_string(folder.path().join("broker.log")).unwrap();
        assert!(
            text.contains("INFO") && text.contains("created topic=\"orders\""),
            "{text}"
        );
        assert!(
            text.contains("now wanted") && !text.contains("too detailed"),
            "{text}"
        );
        assert!(!text.contains('\x1b'), "no colours in a file");
    }

    #[test]
    fn openraft_is_silent_unless_it_is_named() {
        for (level, lines) in [("info", 0), ("off", 0), ("info,openraft=warn", 1)] {
            let folder = tempdir().unwrap();
            let config = config(&[&format!("logDir={}", folder.path().display())]);
            let level = LogFilter::parse(level, Reading::Start).unwrap();
            let (subscriber, logging) = build(&LogConfig { level, ..config }, "namesrv").unwrap();
            tracing::subscriber::with_default(subscriber, || {
                tracing::warn!(target: "openraft::core", "n1 is away");
            });
            drop(logging);
            let text = fs::read_to_string(folder.path().join("namesrv.log")).unwrap();
            assert_eq!(text.lines().count(), lines, "{text}");
        }
    }

    #[test]
    fn json_lines_are_one_object_each() {
        let folder = tempdir().unwrap();
        let config = config(&[
            &format!("logDir={}", folder.path().display()),
            "logFormat=JSON",
            "logRotation=daily",
        ]);
        let (subscriber, logging) = build(&config, "namesrv").unwrap();
        tracing::subscriber::with_default(subscriber, || tracing::warn!(broker = "a\"b", "lost"));
        drop(logging);
        let file = fs::read_dir(folder.path())
            .unwrap()
            .next()
            .unwrap()
            .unwrap();
        let name = file.file_name().into_string().unwrap();
        assert!(
            name.starts_with("namesrv.20") && name.ends_with(".log"),
            "{name}"
        );
        let text = fs::read_to_string(file.path()).unwrap();
        assert!(text.starts_with('{') && text.ends_with("}\n"), "{text}");
        assert!(
            text.contains(r#""level":"WARN""#) && text.contains(r#""broker":"a\"b""#),
            "{text}"
        );
    }

    #[test]
    fn the_text_of_users_stays_in_its_line() {
        for format in ["logFormat=text", "logFormat=json"] {
            let folder = tempdir().unwrap();
            let config = config(&[&format!("logDir={}", folder.path().display()), format]);
            let (subscriber, logging) = build(&config, "broker").unwrap();
            let name = "a\x1b[31m\u{9b}\r\nFORGED";
            tracing::subscriber::with_default(subscriber, || {
                tracing::warn!(name, shown = %name, "{name} has left");
            });
            drop(logging);
            let text = fs::read_to_string(folder.path().join("broker.log")).unwrap();
            assert!(!text.trim_end().contains(char::is_control), "{text:?}");
            // Once in the message, and once in each of the two fields.
            assert_eq!(text.matches(r"\r\nFORGED").count(), 3, "{text:?}");
        }
    }

    #[test]
    fn filters_are_checked() {
        for valid in ["info", "WARN", "off", "info,minimq_store=debug", " debug "] {
            assert!(LogFilter::parse(valid, Reading::Start).is_ok(), "{valid}");
        }
        for wrong in [
            "",
            "loud",
            "info,loud",
            "minimq_store=loud",
            "=debug",
            "info,,debug",
        ] {
            assert_eq!(
                LogFilter::parse(wrong, Reading::Start),
                Err(LogFilter::EXPECTED.to_owned()),
                "{wrong}"
            );
        }
    }

    #[test]
    fn a_folder_that_cannot_be_made_is_named() {
        let folder = tempdir().unwrap();
        let blocked = folder.path().join("file");
        fs::write(&blocked, "").unwrap();
        let config = config(&[&format!("logDir={}/logs", blocked.display())]);
        let Err(error) = build(&config, "x") else {
            panic!("accepted")
        };
        assert!(
            error
                .to_string()
                .contains(&format!("logDir={}/logs", blocked.display())),
            "{error}"
        );
    }
}
