//! Measures the end-to-end latency from a producer to a waiting consumer. Messages are sent at a fixed rate, and each
//! body contains its scheduled send time. The consumer keeps one long poll open on each queue.

use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use bytes::Bytes;
use minimq_protocol::code::response;
use minimq_protocol::header::PullMessageResponse;
use minimq_protocol::message::split_records;
use minimq_protocol::wire::frame;

use crate::endpoint::Endpoint;
use crate::frames::{FIRST_OPAQUE, RequestFactory};
use crate::measure::{Meter, Report};
use crate::options::{CommonOptions, E2eOptions, SendOptions};
use crate::peer::Poller;
use crate::send::{Phases, Schedule, Senders};

const SUSPEND_MS: i64 = 15_000;
const MAX_MESSAGES_PER_PULL: u16 = 32;
/// Length of the timestamp at the start of each body.
const TIMESTAMP_LEN: usize = 8;

pub fn run(options: &E2eOptions) -> anyhow::Result<Report> {
    let common = &options.common;
    if common.size < TIMESTAMP_LEN {
        bail!(
            "--size is {}, at least {TIMESTAMP_LEN} bytes carry the time",
            common.size
        );
    }
    let mut senders = Senders::connect(&SendOptions::plain(common, 1024))?;
    let endpoint = Endpoint::of(common);
    let mut poller = Poller::new()?;
    let mut consumers = Vec::new();
    for queue_id in 0..i32::from(common.queues) {
        let mut peer = endpoint.connect()?;
        poller.add_peer(&peer, consumers.len())?;
        // To start after the existing messages, first pull at a huge offset. The broker answers with the queue's end
        // offset, where the next pull then starts.
        enqueue_pull(&endpoint, common, queue_id, i64::MAX / 2, &mut peer.output);
        peer.flush()?;
        consumers.push(peer);
    }
    // The senders' poller tokens follow those of the consumers.
    senders.register(&poller, consumers.len())?;

    let origin = Instant::now();
    let delay = Duration::from_millis(common.delay_ms.unwrap_or(0).into());
    let mut send_meter = Meter::new(None)?;
    let mut receive_meter = Meter::new(common.pids.clone())?;
    let mut schedule = Schedule::new(options.rate);
    let mut phases = Phases::new(common);
    let mut ready = Vec::new();
    loop {
        let now = Instant::now();
        if !phases.should_continue(now, &mut receive_meter)? {
            break;
        }
        // A delivery delay is added to the timestamp, so that it does not count as latency.
        senders.send_due(&mut schedule, now, |scheduled_at| {
            let stamp = (scheduled_at + delay).saturating_duration_since(origin);
            Some(stamp.as_nanos() as u64)
        })?;
        ready.clear();
        ready.extend(
            poller.wait(
                schedule
                    .sleep_time(Instant::now())
                    .min(Duration::from_millis(100)),
            )?,
        );
        for token in &ready {
            let Some(peer) = consumers.get_mut(*token) else {
                let sender_index = token - consumers.len();
                senders.take_answers(sender_index, &mut send_meter)?;
                senders.flush(sender_index)?;
                continue;
            };
            let open = peer.read_frames(|frame, out| {
                let queue_and_offset = handle_pull_answer(frame, origin, &mut receive_meter)?;
                enqueue_pull(
                    &endpoint,
                    common,
                    queue_and_offset.0,
                    queue_and_offset.1,
                    out,
                );
                Ok(())
            })?;
            if !open {
                bail!("the server closed a connection");
            }
            peer.flush()?;
        }
    }
    receive_meter.failures += send_meter.failures;
    receive_meter.first_failure = receive_meter.first_failure.or(send_meter.first_failure);
    receive_meter.report("end to end")
}

/// Returns the pull's queue and the next offset.
fn handle_pull_answer(
    frame: &[u8],
    origin: Instant,
    meter: &mut Meter,
) -> anyhow::Result<(i32, i64)> {
    let answer = frame::parse(Bytes::copy_from_slice(frame))?;
    let now = origin.elapsed();
    match answer.code {
        response::SUCCESS => {
            for record in split_records(answer.body.clone()) {
                let record = record?;
                let stamp = record
                    .body()
                    .first_chunk()
                    .context("a body without a time")?;
                let scheduled_at = Duration::from_nanos(u64::from_be_bytes(*stamp));
                meter.record_latency(now.saturating_sub(scheduled_at));
                meter.messages += 1;
            }
        }
        response::PULL_NOT_FOUND
        | response::PULL_RETRY_IMMEDIATELY
        | response::PULL_OFFSET_MOVED => {}
        code => bail!("a pull was answered {code}: {}", answer.remark()),
    }
    let header: PullMessageResponse = answer.header()?;
    Ok((
        answer.opaque.wrapping_sub(FIRST_OPAQUE),
        header.next_begin_offset,
    ))
}

/// The opaque encodes the queue id, so that the answer identifies the queue.
fn enqueue_pull(
    endpoint: &Endpoint,
    common: &CommonOptions,
    queue_id: i32,
    offset: i64,
    out: &mut Vec<u8>,
) {
    let mut command = RequestFactory::of(common).pull(
        &common.topic,
        queue_id,
        offset,
        MAX_MESSAGES_PER_PULL,
        Some(SUSPEND_MS),
    );
    command.opaque = FIRST_OPAQUE + queue_id;
    out.extend_from_slice(&endpoint.signed(command).to_frame());
}
