//! Collects and prints the results of a benchmark run: throughput, latencies, and the server's CPU time and memory.

use std::fmt;
use std::time::{Duration, Instant};

use anyhow::Context;
use hdrhistogram::Histogram;
use serde_json::json;

/// Clock ticks a second in `/proc/PID/stat`: fixed in the kernel's interface.
const TICKS_PER_SECOND: f64 = 100.0;

/// Processor time of a process, seconds. It includes the threads that have ended, and has steps of 10 ms.
pub fn cpu_seconds(pid: u32) -> anyhow::Result<f64> {
    let path = format!("/proc/{pid}/stat");
    let stat = std::fs::read_to_string(&path).with_context(|| path.clone())?;
    // Skip the command name in parentheses, which may contain spaces.
    let fields = stat.rsplit_once(')').map_or("", |(_, rest)| rest);
    // `utime` and `stime` are the 12th and 13th fields after the name.
    let mut ticks = fields.split_whitespace().skip(11);
    let mut next = || ticks.next().and_then(|field| field.parse::<f64>().ok());
    let (user, system) = (next().context(path.clone())?, next().context(path)?);
    Ok((user + system) / TICKS_PER_SECOND)
}

pub(crate) fn total_cpu_seconds(pids: &[u32]) -> anyhow::Result<f64> {
    pids.iter().copied().map(cpu_seconds).sum()
}

/// The bytes that processes have made the kernel write to disk. 0 for a process whose count cannot be read.
fn total_written_bytes(pids: &[u32]) -> u64 {
    let written = |pid| {
        let counts = std::fs::read_to_string(format!("/proc/{pid}/io")).ok()?;
        proc_number(&counts, "write_bytes")
    };
    pids.iter().filter_map(written).sum()
}

/// The number in a named line of a file such as `/proc/PID/status`.
fn proc_number(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    line.trim_start_matches(':')
        .split_whitespace()
        .next()?
        .parse()
        .ok()
}

/// Memory of a process, KiB.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Memory {
    pub rss_anon: u64,
    pub rss_file: u64,
    /// Peak resident set size (`VmHWM`).
    pub peak: u64,
}

impl Memory {
    pub fn of(pid: u32) -> anyhow::Result<Self> {
        let path = format!("/proc/{pid}/status");
        let status = std::fs::read_to_string(&path).context(path)?;
        let line = |name| proc_number(&status, name).unwrap_or(0);
        Ok(Self {
            rss_anon: line("RssAnon"),
            rss_file: line("RssFile"),
            peak: line("VmHWM"),
        })
    }

    pub(crate) fn total(pids: &[u32]) -> anyhow::Result<Self> {
        let mut total = Self::default();
        for pid in pids {
            let memory = Self::of(*pid)?;
            total.rss_anon += memory.rss_anon;
            total.rss_file += memory.rss_file;
            total.peak += memory.peak;
        }
        Ok(total)
    }
}

/// Counters of a run. They are reset at the end of the warm-up.
#[derive(Debug)]
pub struct Meter {
    pids: Vec<u32>,
    generator_pid: u32,
    started: Instant,
    server_cpu_at_start: f64,
    written_bytes_at_start: u64,
    generator_cpu_at_start: f64,
    /// Messages answered or received.
    pub messages: u64,
    /// Requests answered with anything but success.
    pub failures: u64,
    pub first_failure: Option<String>,
    latencies: Histogram<u64>,
}

impl Meter {
    /// `pids` are the server processes whose CPU time and memory are reported.
    pub fn new(pids: impl IntoIterator<Item = u32>) -> anyhow::Result<Self> {
        Self::with_generator(std::process::id(), Vec::from_iter(pids))
    }

    /// For a load that the process `generator_pid` makes.
    pub(crate) fn with_generator(generator_pid: u32, pids: Vec<u32>) -> anyhow::Result<Self> {
        Ok(Self {
            started: Instant::now(),
            server_cpu_at_start: total_cpu_seconds(&pids)?,
            written_bytes_at_start: total_written_bytes(&pids),
            pids,
            generator_pid,
            generator_cpu_at_start: cpu_seconds(generator_pid)?,
            messages: 0,
            failures: 0,
            first_failure: None,
            // 1 ns to 100 s, three digits.
            latencies: Histogram::new_with_bounds(1, 100_000_000_000, 3)?,
        })
    }

    /// Resets the measurements after the warm-up. Failures are kept.
    pub fn restart(&mut self) -> anyhow::Result<()> {
        let (failures, first) = (self.failures, self.first_failure.take());
        *self = Self {
            failures,
            first_failure: first,
            ..Self::with_generator(self.generator_pid, self.pids.clone())?
        };
        Ok(())
    }

    pub fn record_latency(&mut self, latency: Duration) {
        let nanos = u64::try_from(latency.as_nanos()).unwrap_or(u64::MAX);
        self.latencies.saturating_record(nanos.max(1));
    }

    /// `describe` is called only for the first failure.
    pub fn record_failure(&mut self, describe: impl FnOnce() -> String) {
        self.failures += 1;
        self.first_failure.get_or_insert_with(describe);
    }

    pub fn report(self, workload: &'static str) -> anyhow::Result<Report> {
        let seconds = self.started.elapsed().as_secs_f64();
        let per_million = |cpu: f64| cpu * 1e6 / (self.messages.max(1)) as f64;
        let generator_cpu = cpu_seconds(self.generator_pid)? - self.generator_cpu_at_start;
        let server = match self.pids.as_slice() {
            [] => None,
            pids => Some(ServerUsage {
                cpu_per_million: per_million(total_cpu_seconds(pids)? - self.server_cpu_at_start),
                written_bytes: total_written_bytes(pids)
                    .saturating_sub(self.written_bytes_at_start),
                memory: Memory::total(pids)?,
            }),
        };
        Ok(Report {
            workload,
            messages: self.messages,
            seconds,
            failures: self.failures,
            first_failure: self.first_failure,
            latencies: self.latencies,
            generator_cpu_per_million: per_million(generator_cpu),
            server,
        })
    }
}

/// What the server processes used together.
#[derive(Debug, Clone, Copy)]
pub struct ServerUsage {
    /// Seconds of processor time for a million messages.
    pub cpu_per_million: f64,
    pub(crate) written_bytes: u64,
    /// Memory at the end.
    pub memory: Memory,
}

#[derive(Debug)]
pub struct Report {
    pub workload: &'static str,
    pub messages: u64,
    pub seconds: f64,
    pub failures: u64,
    pub first_failure: Option<String>,
    /// Latencies in nanoseconds.
    pub latencies: Histogram<u64>,
    /// Seconds of the generator's own processor time for a million messages.
    pub generator_cpu_per_million: f64,
    /// `None` unless the server's process id was given.
    pub server: Option<ServerUsage>,
}

const PERCENTILES: [(&str, f64); 5] = [
    ("p50", 50.0),
    ("p90", 90.0),
    ("p99", 99.0),
    ("p99.9", 99.9),
    ("max", 100.0),
];

impl Report {
    /// Fails if any request has failed, since the results then do not describe the requested workload.
    pub fn without_failures(self) -> anyhow::Result<Self> {
        let first = self.first_failure.as_deref().unwrap_or_default();
        anyhow::ensure!(
            self.failures == 0,
            "{}: {} of the requests failed, the first with {first}",
            self.workload,
            self.failures
        );
        Ok(self)
    }

    /// Prints the report. Then fails if any request has failed or no message was counted.
    pub fn print_and_check(self, as_json: bool) -> anyhow::Result<()> {
        let text = if as_json {
            self.to_json().to_string()
        } else {
            self.to_string()
        };
        let printed = crate::output::print_line(format_args!("{text}"));
        anyhow::ensure!(
            self.without_failures()?.messages > 0,
            "no message was answered in the measured time: check the server, or raise --seconds"
        );
        printed
    }

    /// Messages a second.
    pub fn rate(&self) -> f64 {
        self.messages as f64 / self.seconds
    }

    /// The latency at a percentile (0 to 100), in microseconds.
    pub fn latency_micros(&self, percentile: f64) -> f64 {
        self.latencies.value_at_percentile(percentile) as f64 / 1e3
    }

    pub fn to_json(&self) -> serde_json::Value {
        let latencies: serde_json::Map<_, _> = PERCENTILES
            .iter()
            .map(|(name, p)| (format!("{name}_us"), json!(self.latency_micros(*p))))
            .collect();
        json!({
            "what": self.workload,
            "messages": self.messages,
            "seconds": self.seconds,
            "rate": self.rate(),
            "failures": self.failures,
            "first_failure": self.first_failure,
            "latency": latencies,
            "generator_cpu_s_per_million": self.generator_cpu_per_million,
            "server": self.server.map(|server| json!({
                "cpu_s_per_million": server.cpu_per_million,
                "rss_anon_kib": server.memory.rss_anon,
                "rss_file_kib": server.memory.rss_file,
                "peak_kib": server.memory.peak,
            })),
        })
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}: {} messages in {:.2} s, {:.0} a second",
            self.workload,
            self.messages,
            self.seconds,
            self.rate()
        )?;
        if !self.latencies.is_empty() {
            write!(f, "\nlatency in µs:")?;
            for (name, percentile) in PERCENTILES {
                write!(f, " {name} {:.0}", self.latency_micros(percentile))?;
            }
        }
        write!(
            f,
            "\ngenerator: {:.2} CPU s a million",
            self.generator_cpu_per_million
        )?;
        if let Some(server) = &self.server {
            let mib = |kib: u64| kib as f64 / 1024.0;
            write!(
                f,
                "\nserver: {:.2} CPU s a million, RssAnon {:.1} MiB, RssFile {:.1} MiB, peak {:.1} MiB",
                server.cpu_per_million,
                mib(server.memory.rss_anon),
                mib(server.memory.rss_file),
                mib(server.memory.peak)
            )?;
        }
        if self.failures > 0 {
            let first = self.first_failure.as_deref().unwrap_or_default();
            write!(
                f,
                "\nFAILED: {} requests, the first: {first}",
                self.failures
            )?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_is_read() {
        let me = std::process::id();
        let begin = cpu_seconds(me).unwrap();
        let mut x = 1_u64;
        while cpu_seconds(me).unwrap() < begin + 0.02 {
            x = x.wrapping_mul(3);
        }
        let memory = Memory::of(me).unwrap();
        assert!(memory.rss_anon > 0 && memory.peak >= memory.rss_anon, "{x}");
        assert!(cpu_seconds(u32::MAX).is_err());
    }

    #[test]
    fn a_report_tells_rates_and_latencies() {
        let mut meter = Meter::new(Some(std::process::id())).unwrap();
        meter.record_failure(|| "before".into());
        meter.restart().unwrap();
        for ms in 1..=1000 {
            meter.record_latency(Duration::from_millis(ms));
            meter.messages += 2;
        }
        let report = meter.report("test").unwrap();
        assert_eq!((report.messages, report.failures), (2000, 1));
        assert!((report.latency_micros(50.0) - 500_000.0).abs() < 1_000.0);
        let json = report.to_json();
        assert_eq!(json["messages"], 2000);
        assert!(json["server"]["rss_anon_kib"].as_u64().unwrap() > 0);
        let text = report.to_string();
        assert!(text.contains("p99.9") && text.contains("FAILED: 1 requests, the first: before"));
    }
}
