//! Benchmarks pulls by draining the queues of a topic. Each queue has one pull in flight, always on the same
//! connection.

use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use bytes::Bytes;
use minimq_protocol::Command;
use minimq_protocol::code::response;
use minimq_protocol::header::PullMessageResponse;
use minimq_protocol::wire::frame;

use crate::endpoint::Endpoint;
use crate::frames::{FIRST_OPAQUE, RequestFactory, count_records};
use crate::measure::{Meter, Report};
use crate::options::{PullOptions, SendOptions};
use crate::peer::Poller;
use crate::send;

/// The pulls of a queue carry the opaque `FIRST_OPAQUE + id`.
#[derive(Debug)]
struct Queue {
    id: i32,
    pull_sent_at: Instant,
    ended: bool,
}

fn enqueue_pull(
    endpoint: &Endpoint,
    options: &PullOptions,
    queue: &mut Queue,
    offset: i64,
    out: &mut Vec<u8>,
) {
    queue.pull_sent_at = Instant::now();
    let mut command = RequestFactory::of(&options.common).pull(
        &options.common.topic,
        queue.id,
        offset,
        options.max,
        None,
    );
    command.opaque = FIRST_OPAQUE + queue.id;
    out.extend_from_slice(&endpoint.signed(command).to_frame());
}

pub fn run(options: &PullOptions) -> anyhow::Result<Report> {
    let common = &options.common;
    if options.prefill > 0 {
        let fill_options = SendOptions {
            batch: options.batch,
            ..SendOptions::plain(common, 64_u32.div_ceil(options.batch))
        };
        send::fill(&fill_options, options.prefill)?;
    }
    let endpoint = Endpoint::of(common);
    let connections = usize::from(common.connections.min(common.queues));
    let mut poller = Poller::new()?;
    let mut peers = Vec::new();
    for number in 0..connections {
        let peer = endpoint.connect()?;
        poller.add_peer(&peer, number)?;
        peers.push(peer);
    }
    let mut queues: Vec<Queue> = (0..i32::from(common.queues))
        .map(|id| Queue {
            id,
            pull_sent_at: Instant::now(),
            ended: false,
        })
        .collect();
    let mut meter = Meter::new(common.pids.clone())?;
    // Each answer triggers the queue's next pull, until the queue ends or the time is up.
    for (number, queue) in queues.iter_mut().enumerate() {
        let peer = number % connections;
        if let Some(peer) = peers.get_mut(peer) {
            enqueue_pull(&endpoint, options, queue, 0, &mut peer.output);
            peer.flush()?;
        }
    }
    let end = Instant::now() + common.seconds;
    let mut ready = Vec::new();
    while queues.iter().any(|queue| !queue.ended) && Instant::now() < end {
        ready.clear();
        ready.extend(poller.wait(Duration::from_millis(100))?);
        for number in &ready {
            let Some(peer) = peers.get_mut(*number) else {
                continue;
            };
            let is_open = peer.read_frames(|frame, out| {
                let (answer, body) = head_and_body(frame)?;
                let queue = usize::try_from(answer.opaque.wrapping_sub(FIRST_OPAQUE)).ok();
                let queue = queue
                    .and_then(|queue| queues.get_mut(queue))
                    .context("an answer to no request")?;
                meter.record_latency(queue.pull_sent_at.elapsed());
                let header = answer.header::<PullMessageResponse>();
                match answer.code {
                    response::SUCCESS => {
                        meter.messages += count_records(body);
                        enqueue_pull(&endpoint, options, queue, header?.next_begin_offset, out);
                    }
                    response::PULL_NOT_FOUND => queue.ended = true,
                    response::PULL_RETRY_IMMEDIATELY | response::PULL_OFFSET_MOVED => {
                        enqueue_pull(&endpoint, options, queue, header?.next_begin_offset, out);
                    }
                    code => {
                        queue.ended = true;
                        meter.record_failure(|| format!("code {code}: {}", answer.remark()));
                    }
                }
                Ok(())
            })?;
            if !is_open {
                bail!("the server closed a connection");
            }
            peer.flush()?;
        }
    }
    meter.report("pull")
}

/// Parses a frame's header, and returns it with the body, which is not copied.
pub(crate) fn head_and_body(frame: &[u8]) -> anyhow::Result<(Command, &[u8])> {
    let header_len = match frame {
        [_, _, _, _, _, a, b, c, ..] => u32::from_be_bytes([0, *a, *b, *c]) as usize,
        _ => bail!("a frame of {} bytes", frame.len()),
    };
    let (head, body) = frame
        .split_at_checked(8 + header_len)
        .context("a header longer than its frame")?;
    // Copy the header, and patch the length so that it parses as a frame without a body.
    let mut header_frame = head.to_vec();
    if let Some(length) = header_frame.first_chunk_mut() {
        *length = (header_len as u32 + 4).to_be_bytes();
    }
    Ok((frame::parse(Bytes::from(header_frame))?, body))
}
