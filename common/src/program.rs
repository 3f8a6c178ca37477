//! What all server programs share: options, configuration, the first log lines, and the exit status.

use std::ffi::OsString;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Parser};
use rustix::fs::{Access, access};

use crate::config::{Config, Section, Sources, find_key};
use crate::properties_file::PropertiesFile;
use crate::shutdown::Stages;
use crate::{limits, logging, ready};

/// The time to close connections and stop threads, on top of the time allowed for in-flight requests.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(5);

/// Options of every server program.
#[derive(Debug, Args)]
pub struct Options {
    /// Properties file with RocketMQ's keys
    #[arg(short = 'c', long = "configFile", value_name = "FILE")]
    pub config_file: Option<PathBuf>,

    /// Name servers, `host:port` separated by `;`; name servers themselves do not use them
    #[arg(short = 'n', long = "namesrvAddr", value_name = "LIST")]
    pub namesrv_addr: Option<String>,

    /// Print every key with its value and end
    #[arg(short = 'p', long = "printConfigItem")]
    pub print: bool,

    /// Print the important keys with their values and end
    #[arg(short = 'm', long = "printImportantConfig")]
    pub print_important: bool,

    /// Set a key (may be repeated)
    #[arg(long = "set", value_name = "KEY=VALUE")]
    pub set: Vec<String>,

    /// Address to listen on: IP:PORT, IP, or :PORT
    #[arg(long, value_name = "ADDR")]
    pub listen: Option<String>,

    /// Passed over with a warning, as RocketMQ passes over them
    #[arg(hide = true)]
    pub words: Vec<String>,
}

impl Options {
    /// The sources of configuration. These options override the environment, which overrides the file.
    ///
    /// # Errors
    /// An option has a wrong value.
    pub fn sources(&self) -> Result<Sources, String> {
        self.sources_with("listenPort")
    }

    /// As [`Options::sources`], for a program whose port key is not `listenPort`.
    ///
    /// # Errors
    /// An option has a wrong value.
    pub fn sources_with(&self, port_key: &str) -> Result<Sources, String> {
        let mut sources = Sources::default()
            .with_file(self.config_file.clone())
            .with_surplus_words(&self.words)
            .with_environment();
        for pair in &self.set {
            sources.set(pair).map_err(error_text)?;
        }
        if let Some(listen) = &self.listen {
            set_listen(&mut sources, listen, port_key)?;
        }
        Ok(sources)
    }

    /// Handles `-p` and `-m`: prints the configuration, and its warnings to standard error. Returns false if neither
    /// option is given.
    ///
    /// # Errors
    /// The output could not be written.
    pub fn prints<T: Section>(&self, config: &Config<T>) -> Result<bool, String> {
        if self.print {
            ready::print_result(config.print_all().trim_end())?;
        } else if self.print_important {
            ready::print_result(config.print_important().trim_end())?;
        } else {
            return Ok(false);
        }
        // The warnings come last, because the long list would push them off the screen.
        logging::show_warnings();
        for warning in config.warnings() {
            tracing::warn!("{warning}");
        }
        if let Err(warning) = self.check_file_sets_a_key::<T>() {
            tracing::warn!("{warning}");
        }
        Ok(true)
    }

    /// Handles `-t` (test the configuration): prints the warnings, and runs the server's own `check`, which must change
    /// no file.
    ///
    /// # Errors
    /// The error of `check`, or a message that the configuration file sets no key of this program.
    pub fn test<T: Section>(
        &self,
        config: &Config<T>,
        check: impl FnOnce() -> Result<(), String>,
    ) -> Result<(), String> {
        logging::show_warnings();
        warn_and_raise_limits(config);
        self.check_file_sets_a_key::<T>()?;
        check()?;
        ready::print_result("the configuration is good")
    }

    fn check_file_sets_a_key<T: Section>(&self) -> Result<(), String> {
        if let Some(path) = &self.config_file {
            let file = std::fs::read(path)
                .ok()
                .and_then(|bytes| PropertiesFile::parse(&bytes).ok());
            let sets_a_key = file.is_some_and(|file| {
                file.entries()
                    .any(|entry| find_key::<T>(entry.key).is_some())
            });
            if !sets_a_key {
                return Err(format!(
                    "{} sets no key of this program: is it the right file? Each line is key=value",
                    path.display()
                ));
            }
        }
        Ok(())
    }

    /// Prints that the file was read, as RocketMQ's name server and filter server do.
    pub fn announce_file(&self) {
        if let Some(file) = &self.config_file {
            ready::announce(format_args!(
                "load config properties file OK, {}",
                file.display()
            ));
        }
    }
}

/// Checks that the folder and its files can be written, or that a missing folder can be created.
///
/// # Errors
/// A message that names the path that cannot be written.
pub fn check_folder(folder: &Path) -> Result<(), String> {
    let nearest_existing = folder.ancestors().find(|path| path.exists());
    let existing = nearest_existing.unwrap_or(Path::new("."));
    let write_error =
        |path: &Path, error: std::io::Error| format!("cannot write {}: {error}", path.display());
    if !existing.is_dir() {
        return Err(write_error(existing, ErrorKind::NotADirectory.into()));
    }
    access(existing, Access::WRITE_OK | Access::EXEC_OK)
        .map_err(|error| write_error(existing, error.into()))?;
    if existing != folder {
        return Ok(());
    }
    for entry in std::fs::read_dir(existing).map_err(|error| write_error(existing, error))? {
        let path = entry.map_err(|error| write_error(existing, error))?.path();
        if path.is_file() {
            access(&path, Access::WRITE_OK).map_err(|error| write_error(&path, error.into()))?;
        }
    }
    Ok(())
}

/// Checks that `addr` is a local address. Binds UDP, so that the check cannot take the TCP port from a server that is
/// starting.
///
/// # Errors
/// The system's error.
pub fn check_address(addr: SocketAddr) -> std::io::Result<()> {
    match UdpSocket::bind(addr) {
        Err(error) if error.kind() != ErrorKind::AddrInUse => Err(error),
        _ => Ok(()),
    }
}

fn set_listen(sources: &mut Sources, listen: &str, port_key: &str) -> Result<(), String> {
    let port = listen.strip_prefix(':');
    if let Some(port) = port.filter(|port| port.parse::<u16>().is_ok()) {
        sources.set_key(port_key, port);
    } else if let Ok(addr) = listen.parse::<SocketAddr>() {
        sources.set_key("bindAddress", &addr.ip().to_string());
        sources.set_key(port_key, &addr.port().to_string());
    } else if let Ok(ip) = listen.parse::<IpAddr>() {
        sources.set_key("bindAddress", &ip.to_string());
    } else {
        return Err(format!(
            "--listen {listen} is wrong: expected IP:PORT, IP or :PORT, as in 127.0.0.1:9876"
        ));
    }
    Ok(())
}

/// Parses the arguments and calls `start` with them. If `start` fails, prints the program's name and the error.
pub fn run<P: Parser>(
    arguments: impl IntoIterator<Item = OsString>,
    start: impl FnOnce(P) -> Result<(), String>,
) -> ExitCode {
    let options = match P::try_parse_from(arguments) {
        Ok(options) => options,
        Err(error) => {
            let _ = error.print();
            // clap reports `--help` and `--version` as errors that go to standard output. They exit with 0, and real
            // errors with 1.
            return ExitCode::from(u8::from(error.use_stderr()));
        }
    };
    match start(options) {
        Ok(()) => ExitCode::SUCCESS,
        Err(reason) => {
            crate::tell!("{}: {reason}", P::command().get_name());
            ExitCode::FAILURE
        }
    }
}

/// Logs the warnings of the configuration, and raises the limit of open files.
pub fn warn_and_raise_limits<T: Section>(config: &Config<T>) {
    for warning in config.warnings() {
        tracing::warn!("{warning}");
    }
    if let Err(error) = limits::raise_open_files() {
        tracing::warn!("the limit of open files stays as it is: {error}");
    }
}

/// Runs a server on up to eight threads, plus up to `blocking_threads` for work that blocks.
///
/// # Errors
/// The error of the server, or a thread could not be started.
pub fn block_on(
    name: &str,
    blocking_threads: usize,
    server: impl Future<Output = Result<(), String>>,
) -> Result<(), String> {
    let threads = std::thread::available_parallelism().map_or(2, |threads| threads.get());
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(threads.clamp(2, 8))
        .max_blocking_threads(blocking_threads)
        .thread_name(name)
        .enable_all()
        .build()
        .map_err(|error| format!("cannot start threads: {error}"))?;
    let result = runtime.block_on(server);
    runtime.shutdown_timeout(SHUTDOWN_GRACE);
    result
}

/// Awaits `stop`, a server's shutdown, for at most `drain` plus `SHUTDOWN_GRACE`. `stop` must wait up to `drain` for
/// in-flight requests, then close the remaining connections by force, and return their number.
pub async fn close_connections(drain: Duration, stop: impl Future<Output = usize> + Send) {
    let stop_and_warn = async {
        let cut_off = stop.await;
        if cut_off > 0 {
            tracing::warn!("{cut_off} connections were cut off with open requests");
        }
    };
    let stages = Stages::new().stage("connections", drain + SHUTDOWN_GRACE, stop_and_warn);
    stages.run().await;
}

fn error_text(error: impl std::fmt::Display) -> String {
    error.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Parser)]
    struct Program {
        #[command(flatten)]
        options: Options,
    }

    fn sources(arguments: &[&str]) -> Result<Sources, String> {
        let words = ["server"].iter().chain(arguments);
        Program::try_parse_from(words).unwrap().options.sources()
    }

    crate::config! {
        struct Keys {
            /// Where it listens.
            address: String = "0.0.0.0".to_owned(), "bindAddress";
            /// Its port.
            port: u16 = 1, "listenPort";
        }
    }

    #[test]
    fn an_address_to_listen_on_sets_what_it_names() {
        for (listen, address, port) in [
            (":80", "0.0.0.0", 80),
            ("127.0.0.1", "127.0.0.1", 1),
            ("[::1]:80", "::1", 80),
        ] {
            let config = Config::<Keys>::load(&sources(&["--listen", listen]).unwrap()).unwrap();
            let keys = config.to_arc();
            assert_eq!((&*keys.address, keys.port), (address, port), "{listen}");
        }
        let error = sources(&["--listen", "here:80"]).unwrap_err();
        assert!(
            error.contains("here:80") && error.contains("IP:PORT"),
            "{error}"
        );
    }

    #[test]
    fn wrong_arguments_and_errors_end_with_a_status() {
        let run = |words: &[&str], result: Result<(), String>| {
            let words = words.iter().map(OsString::from);
            format!("{:?}", run(words, |_: Program| result))
        };
        let status = |code: u8| format!("{:?}", ExitCode::from(code));
        assert_eq!(run(&["server"], Ok(())), status(0));
        assert_eq!(run(&["server", "--help"], Err(String::new())), status(0));
        assert_eq!(run(&["server", "--no-such"], Ok(())), status(1));
        assert_eq!(run(&["server"], Err("no".to_owned())), status(1));
    }
}
