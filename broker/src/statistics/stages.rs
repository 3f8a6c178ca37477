//! Samples how long each stage of a send takes: parsing, appending, building the answers, and writing them. The unit is
//! one socket read, which may contain many sends. Each connection times one read in [`TIME_ONE_IN`]. The sums appear in
//! the broker's runtime stats as `send.…`.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::time::Instant;

/// Only one in this many reads is timed, to keep the cost per message negligible.
const TIME_ONE_IN: u32 = 32;

/// Sums over the reads that were timed. The four stages are in nanoseconds.
#[derive(Debug, Default)]
pub(crate) struct SendStages {
    reads: AtomicU64,
    messages: AtomicU64,
    parse: AtomicU64,
    append: AtomicU64,
    answer: AtomicU64,
    write: AtomicU64,
}

impl SendStages {
    /// The name and the current value of each sum.
    pub(crate) fn snapshot(&self) -> [(&'static str, u64); 6] {
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        [
            ("timed_reads", load(&self.reads)),
            ("timed_messages", load(&self.messages)),
            ("parse_nanos", load(&self.parse)),
            ("append_nanos", load(&self.append)),
            ("answer_nanos", load(&self.answer)),
            ("write_nanos", load(&self.write)),
        ]
    }
}

/// Times some reads of a connection. Each stage ends where the next one starts.
#[derive(Debug, Default)]
pub(crate) struct ReadTimer {
    reads: u32,
    running: Option<TimedRead>,
}

#[derive(Debug)]
struct TimedRead {
    stage_started: Instant,
    /// Nanoseconds of parse, append, answer.
    stages: [u64; 3],
    current_stage: usize,
    messages: usize,
}

impl ReadTimer {
    /// Starts the stage in which frames are parsed.
    pub(crate) fn begin(&mut self) {
        self.reads = self.reads.wrapping_add(1);
        self.running = self.reads.is_multiple_of(TIME_ONE_IN).then(|| TimedRead {
            stage_started: Instant::now(),
            stages: [0; 3],
            current_stage: 0,
            messages: 0,
        });
    }

    /// Ends the current stage and starts the next. Call it three times: after parsing, appending, and building the
    /// answers.
    pub(crate) fn stage(&mut self) {
        if let Some(running) = &mut self.running {
            let nanos = lap(&mut running.stage_started);
            if let Some(stage) = running.stages.get_mut(running.current_stage) {
                *stage = nanos;
            }
            running.current_stage += 1;
        }
    }

    /// Sets the number of messages in the read.
    pub(crate) fn messages(&mut self, count: usize) {
        if let Some(running) = &mut self.running {
            running.messages = count;
        }
    }

    /// Ends the write stage, and adds the read's times to `sums`. A read without sends is not counted.
    pub(crate) fn written(&mut self, sums: &SendStages) {
        let Some(mut running) = self.running.take() else {
            return;
        };
        let [parse, append, answer] = running.stages;
        if running.current_stage != running.stages.len() || running.messages == 0 {
            return;
        }
        for (sum, amount) in [
            (&sums.reads, 1),
            (&sums.messages, running.messages as u64),
            (&sums.parse, parse),
            (&sums.append, append),
            (&sums.answer, answer),
            (&sums.write, lap(&mut running.stage_started)),
        ] {
            sum.fetch_add(amount, Ordering::Relaxed);
        }
    }
}

/// Returns the nanoseconds since `last`, and sets `last` to now.
fn lap(last: &mut Instant) -> u64 {
    let now = Instant::now();
    let nanos = now.duration_since(*last).as_nanos();
    *last = now;
    u64::try_from(nanos).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(timer: &mut ReadTimer, sums: &SendStages, messages: usize) {
        timer.begin();
        if messages > 0 {
            timer.messages(messages);
            (0..3).for_each(|_| timer.stage());
        }
        timer.written(sums);
    }

    #[test]
    fn one_read_in_32_is_timed_if_it_holds_sends() {
        let mut timer = ReadTimer::default();
        let sums = SendStages::default();
        let timed = |sums: &SendStages| {
            let [(_, reads), (_, messages), ..] = sums.snapshot();
            (reads, messages)
        };
        (1..TIME_ONE_IN).for_each(|_| read(&mut timer, &sums, 5));
        assert_eq!(timed(&sums), (0, 0));
        read(&mut timer, &sums, 5);
        assert_eq!(timed(&sums), (1, 5));
        // A write without a read, and reads without sends, are not counted.
        timer.written(&sums);
        (0..TIME_ONE_IN).for_each(|_| read(&mut timer, &sums, 0));
        assert_eq!(timed(&sums), (1, 5));
        // Three more reads are timed, with two messages each.
        (0..3 * TIME_ONE_IN).for_each(|_| read(&mut timer, &sums, 2));
        assert_eq!(timed(&sums), (4, 11));
    }
}
