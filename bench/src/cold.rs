//! Sends at a fixed rate, alone or while a consumer reads old messages from the start of the log again and again. Shows
//! how much reads from the disk slow down sends.

use std::fs::File;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use minimq_protocol::code::response;
use minimq_protocol::header::PullMessageResponse;
use rustix::fs::{Advice, fadvise};

use crate::endpoint::Endpoint;
use crate::frames::{FIRST_OPAQUE, RequestFactory, count_records};
use crate::measure::Report;
use crate::options::{ColdOptions, CommonOptions, SendOptions};
use crate::peer::{Peer, Poller};
use crate::pull::head_and_body;
use crate::send;

#[derive(Debug)]
pub struct ColdResult {
    pub report: Report,
    pub messages_read: u64,
}

/// The consumer of old messages: one connection, each queue is pulled to its end and then from the start again.
#[derive(Debug)]
struct Reader<'l> {
    options: &'l ColdOptions,
    endpoint: Endpoint,
    topic: String,
    peer: Peer,
    messages_read: u64,
    /// Queues whose end was reached since pages were last dropped from the cache.
    finished_queues: u16,
}

impl<'l> Reader<'l> {
    fn connect(options: &'l ColdOptions, topic: String) -> anyhow::Result<Self> {
        let endpoint = Endpoint::of(&options.common);
        Ok(Self {
            options,
            peer: endpoint.connect()?,
            endpoint,
            topic,
            messages_read: 0,
            finished_queues: 0,
        })
    }

    fn send_first_pulls(&mut self) -> anyhow::Result<()> {
        for queue_id in 0..i32::from(self.options.common.queues) {
            let (position, out) = ((queue_id, 0), &mut self.peer.output);
            enqueue_pull(&self.endpoint, &self.topic, position, self.options, out);
        }
        self.peer.flush()
    }

    fn handle_answers(&mut self) -> anyhow::Result<()> {
        let Self {
            options,
            endpoint,
            topic,
            peer,
            messages_read,
            finished_queues,
        } = self;
        let is_open = peer.read_frames(|frame, out| {
            let (answer, body) = head_and_body(frame)?;
            let queue_id = answer.opaque.wrapping_sub(FIRST_OPAQUE);
            let header = answer.header::<PullMessageResponse>();
            let offset = match answer.code {
                response::SUCCESS => {
                    *messages_read += count_records(body);
                    header?.next_begin_offset
                }
                response::PULL_NOT_FOUND => {
                    *finished_queues += 1;
                    0
                }
                response::PULL_RETRY_IMMEDIATELY | response::PULL_OFFSET_MOVED => {
                    header?.next_begin_offset
                }
                code => bail!("a pull was answered {code}: {}", answer.remark()),
            };
            enqueue_pull(endpoint, topic, (queue_id, offset), options, out);
            Ok(())
        })?;
        if !is_open {
            bail!("the server closed a connection");
        }
        // After each pass over all queues, evict the files again, so that the next pass also reads from the disk.
        if self.finished_queues >= self.options.common.queues {
            self.finished_queues = 0;
            if let Some(store) = &self.options.store {
                evict_from_page_cache(store, &self.topic)?;
            }
        }
        self.peer.flush()
    }
}

/// The opaque encodes the queue id, so that the answer identifies the queue.
fn enqueue_pull(
    endpoint: &Endpoint,
    topic: &str,
    (queue_id, offset): (i32, i64),
    options: &ColdOptions,
    out: &mut Vec<u8>,
) {
    let mut command =
        RequestFactory::of(&options.common).pull(topic, queue_id, offset, options.max, None);
    command.opaque = FIRST_OPAQUE + queue_id;
    out.extend_from_slice(&endpoint.signed(command).to_frame());
}

fn evict_from_page_cache(store: &Path, topic: &str) -> anyhow::Result<()> {
    for_each_file(store, topic, &|file| {
        Ok(fadvise(file, 0, None, Advice::DontNeed)?)
    })
}

fn for_each_file(
    store: &Path,
    topic: &str,
    action: &dyn Fn(&File) -> std::io::Result<()>,
) -> anyhow::Result<()> {
    for_each_file_under(&store.join("commitlog"), action)?;
    for_each_file_under(&store.join("consumequeue").join(topic), action)
}

fn for_each_file_under(
    path: &Path,
    action: &dyn Fn(&File) -> std::io::Result<()>,
) -> anyhow::Result<()> {
    let describe = || path.display().to_string();
    if path.is_dir() {
        for entry in std::fs::read_dir(path).with_context(describe)? {
            for_each_file_under(&entry.with_context(describe)?.path(), action)?;
        }
        return Ok(());
    }
    File::open(path)
        .and_then(|file| action(&file))
        .with_context(describe)
}

pub fn run(options: &ColdOptions) -> anyhow::Result<ColdResult> {
    let common = &options.common;
    let topic = format!("{}Cold", common.topic);
    if options.prefill > 0 {
        send::fill(&send_options(common, &topic, None), options.prefill)?;
    }
    if let Some(store) = &options.store {
        // Dirty pages cannot be evicted, so fsync first.
        for_each_file(store, &topic, &|file| file.sync_data())?;
        evict_from_page_cache(store, &topic)?;
    }

    // The reader has its own thread, so that its work does not add to the send latencies.
    let stop = AtomicBool::new(false);
    let (report, read) = std::thread::scope(|scope| {
        let reader = (!options.alone).then(|| scope.spawn(|| read_until(options, topic, &stop)));
        let report = send::run(&send_options(common, &common.topic, Some(options.rate)));
        stop.store(true, Ordering::Relaxed);
        let read = match reader.map(std::thread::ScopedJoinHandle::join) {
            None => Ok(0),
            Some(Ok(read)) => read,
            Some(Err(_)) => Err(anyhow!("the consumer of old messages panicked")),
        };
        (report, read)
    });
    let (mut report, messages_read) = (report?, read?);
    if !options.alone {
        if messages_read == 0 {
            bail!("the consumer got no message");
        }
        report.workload = "send at a fixed rate, beside a consumer of old messages";
    }
    Ok(ColdResult {
        report,
        messages_read,
    })
}

/// Returns how many old messages were read.
fn read_until(options: &ColdOptions, topic: String, stop: &AtomicBool) -> anyhow::Result<u64> {
    let mut reader = Reader::connect(options, topic)?;
    let mut poller = Poller::new()?;
    poller.add_peer(&reader.peer, 0)?;
    reader.send_first_pulls()?;
    while !stop.load(Ordering::Relaxed) {
        if poller.wait(Duration::from_millis(100))?.next().is_some() {
            reader.handle_answers()?;
        }
    }
    Ok(reader.messages_read)
}

fn send_options(common: &CommonOptions, topic: &str, rate: Option<u32>) -> SendOptions {
    let mut options = SendOptions::plain(common, 256);
    (options.common.topic, options.rate) = (topic.to_owned(), rate);
    options
}
