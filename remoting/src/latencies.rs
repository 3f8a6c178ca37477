//! Histograms of request latency, by request code and answer code (`RemotingMetricsManager` of RocketMQ 5.3.3). In the
//! names below, *class* means a histogram bucket. A server measures only after
//! [`Server::measure`](crate::Server::measure).

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use minimq_protocol::code::{request, response};

/// The upper bounds of the histogram buckets in ms. One more bucket counts all longer latencies.
pub const CLASS_ENDS_MS: [u64; 9] = [1, 3, 5, 7, 10, 100, 1000, 2000, 3000];
const BUCKETS: usize = CLASS_ENDS_MS.len() + 1;
const UNKNOWN: &str = "UNKNOWN";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct HistogramKey {
    pub(crate) request: i32,
    pub(crate) response: i32,
    pub(crate) oneway: bool,
    pub(crate) is_long_poll: bool,
}

/// Latencies of all requests of a server.
#[derive(Debug)]
pub struct Latencies {
    /// Indexed by the fields of `HistogramKey`, with `oneway` and `is_long_poll` in the two lowest bits. Most
    /// combinations never occur, so each histogram is allocated on first use.
    histograms: Box<[OnceLock<Box<Histogram>>]>,
}

#[derive(Debug, Default)]
struct Histogram {
    buckets: [AtomicU64; BUCKETS],
    sum_micros: AtomicU64,
}

/// Latencies of one request code with one answer code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Latency {
    /// Name of the request code.
    pub request: &'static str,
    /// Name of the answer's code.
    pub response: &'static str,
    /// Whether the request was one-way.
    pub oneway: bool,
    /// Whether the request was a long poll.
    pub held: bool,
    /// The number of requests in each bucket of [`CLASS_ENDS_MS`]. Not cumulative.
    pub classes: [u64; BUCKETS],
    /// Sum of all latencies.
    pub sum: Duration,
}

/// One histogram for a metrics exporter: `(labels, buckets, sum_ms)`, where each bucket is `(upper_bound_ms, count)`.
pub type LatencyRow = ([(&'static str, String); 5], Vec<(f64, u64)>, f64);

impl Latency {
    /// Converts this histogram for a metrics exporter, with the label names and values of RocketMQ 5.x.
    pub fn row(&self) -> LatencyRow {
        let labels = [
            ("protocol_type", "remoting".to_owned()),
            ("request_code", self.request.to_lowercase()),
            ("response_code", self.response.to_lowercase()),
            ("is_long_polling", self.held.to_string()),
            (
                "result",
                if self.oneway { "oneway" } else { "success" }.to_owned(),
            ),
        ];
        let ends = CLASS_ENDS_MS.map(|end| end as f64).into_iter();
        let buckets = ends.chain([f64::INFINITY]).zip(self.classes).collect();
        (labels, buckets, self.sum.as_secs_f64() * 1000.0)
    }
}

/// The position of `code` in `table`. All unknown codes share the index just past the table's end.
fn index_of(table: &[(i32, &str)], code: i32) -> usize {
    let found = table.binary_search_by_key(&code, |(code, _)| *code);
    found.unwrap_or(table.len())
}

fn name(table: &[(i32, &'static str)], index: usize) -> &'static str {
    table.get(index).map_or(UNKNOWN, |(_, name)| *name)
}

impl Default for Latencies {
    fn default() -> Self {
        // Each table gets one more index for unknown codes. The factor 4 is for the two flags, one-way and long poll.
        let histogram_count = (request::ALL.len() + 1) * (response::ALL.len() + 1) * 4;
        Self {
            histograms: (0..histogram_count).map(|_| OnceLock::new()).collect(),
        }
    }
}

impl Latencies {
    pub(crate) fn add(&self, key: HistogramKey, time: Duration, count: u64) {
        let request_index = index_of(request::ALL, key.request);
        let code_pair_index =
            request_index * (response::ALL.len() + 1) + index_of(response::ALL, key.response);
        let index =
            code_pair_index * 4 + usize::from(key.oneway) * 2 + usize::from(key.is_long_poll);
        let Some(histogram) = self.histograms.get(index) else {
            return;
        };
        let histogram = histogram.get_or_init(Box::default);
        let micros = u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        let exceeded_bounds = CLASS_ENDS_MS.iter().filter(|end| micros > **end * 1000);
        if let Some(bucket) = histogram.buckets.get(exceeded_bounds.count()) {
            bucket.fetch_add(count, Ordering::Relaxed);
        }
        let sum = micros.saturating_mul(count);
        histogram.sum_micros.fetch_add(sum, Ordering::Relaxed);
    }

    /// A snapshot of every histogram that has counted a request.
    pub fn list(&self) -> Vec<Latency> {
        let snapshot = |(index, histogram): (usize, &OnceLock<Box<Histogram>>)| {
            let histogram = histogram.get()?;
            let code_pair_index = index / 4;
            Some(Latency {
                request: name(request::ALL, code_pair_index / (response::ALL.len() + 1)),
                response: name(response::ALL, code_pair_index % (response::ALL.len() + 1)),
                oneway: index & 2 != 0,
                held: index & 1 != 0,
                classes: std::array::from_fn(|bucket| {
                    let count = histogram.buckets.get(bucket);
                    count.map_or(0, |count| count.load(Ordering::Relaxed))
                }),
                sum: Duration::from_micros(histogram.sum_micros.load(Ordering::Relaxed)),
            })
        };
        self.histograms
            .iter()
            .enumerate()
            .filter_map(snapshot)
            .collect()
    }
}

/// Records the latencies of one read, counted from when its handling begins. Consecutive answers with the same key
/// share one latency, which ends when `flush` adds them to their histogram.
#[derive(Debug)]
pub(crate) struct LatencyRecorder {
    /// `None` if measuring is off.
    latencies: Option<Arc<Latencies>>,
    started_at: Instant,
    /// Code of the request that is answered next.
    pub(crate) request: i32,
    /// The key and number of the consecutive answers that `flush` has not added yet.
    pending: Option<(HistogramKey, u64)>,
}

impl LatencyRecorder {
    pub(crate) fn new(latencies: Option<Arc<Latencies>>) -> Self {
        Self {
            latencies,
            started_at: Instant::now(),
            request: 0,
            pending: None,
        }
    }

    pub(crate) fn begin(&mut self) {
        if self.latencies.is_some() {
            self.started_at = Instant::now();
        }
    }

    pub(crate) fn record_answer(&mut self, response: i32, oneway: bool) {
        if self.latencies.is_none() {
            return;
        }
        let key = HistogramKey {
            request: self.request,
            response,
            oneway,
            is_long_poll: false,
        };
        match &mut self.pending {
            Some((pending_key, count)) if *pending_key == key => *count += 1,
            _ => {
                self.flush();
                self.pending = Some((key, 1));
            }
        }
    }

    pub(crate) fn flush(&mut self) {
        if let (Some(latencies), Some((key, count))) = (&self.latencies, self.pending.take()) {
            latencies.add(key, self.started_at.elapsed(), count);
        }
    }

    pub(crate) fn deferred(&self) -> DeferredLatency {
        DeferredLatency {
            latencies: self.latencies.clone(),
            started_at: self.started_at,
            request: self.request,
            is_long_poll: false,
        }
    }
}

/// Records the latency of requests that are answered after their read has ended.
#[derive(Debug)]
pub(crate) struct DeferredLatency {
    latencies: Option<Arc<Latencies>>,
    started_at: Instant,
    request: i32,
    pub(crate) is_long_poll: bool,
}

impl DeferredLatency {
    pub(crate) fn record_answer(&self, response: i32, oneway: bool, count: u64) {
        if let Some(latencies) = &self.latencies {
            let key = HistogramKey {
                request: self.request,
                response,
                oneway,
                is_long_poll: self.is_long_poll,
            };
            latencies.add(key, self.started_at.elapsed(), count);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEND: HistogramKey = HistogramKey {
        request: request::SEND_MESSAGE_V2,
        response: response::SUCCESS,
        oneway: false,
        is_long_poll: false,
    };

    #[test]
    fn times_are_counted_by_request_answer_and_class() {
        let latencies = Latencies::default();
        latencies.add(SEND, Duration::from_millis(1), 2);
        latencies.add(SEND, Duration::from_micros(1001), 1);
        latencies.add(SEND, Duration::from_secs(4), 1);
        let unknown = HistogramKey {
            request: -7,
            oneway: true,
            ..SEND
        };
        latencies.add(unknown, Duration::ZERO, 1);
        let list = latencies.list();
        let [send, unknown] = &list[..] else {
            panic!("{list:?}");
        };
        assert_eq!(
            (send.request, send.response),
            ("SEND_MESSAGE_V2", "SUCCESS")
        );
        assert_eq!(send.classes, [2, 1, 0, 0, 0, 0, 0, 0, 0, 1]);
        assert_eq!(send.sum, Duration::from_micros(4_003_001));
        assert_eq!((unknown.request, unknown.oneway), (UNKNOWN, true));
    }

    #[test]
    fn a_row_of_the_same_is_counted_once_it_ends() {
        let latencies = Arc::new(Latencies::default());
        let mut recorder = LatencyRecorder::new(Some(latencies.clone()));
        recorder.request = request::SEND_MESSAGE_V2;
        let oneway = false;
        for code in [
            response::SUCCESS,
            response::SUCCESS,
            response::SERVICE_NOT_AVAILABLE,
        ] {
            recorder.record_answer(code, oneway);
        }
        let counts = || -> Vec<u64> {
            let list = latencies.list();
            list.iter()
                .map(|latency| latency.classes.iter().sum())
                .collect()
        };
        assert_eq!(counts(), [2]);
        recorder.flush();
        assert_eq!(counts(), [2, 1]);
        recorder.flush();
        assert_eq!(counts(), [2, 1]);
    }
}
