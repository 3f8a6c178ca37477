//! The handles through which a service answers requests: immediately ([`Answers`]), later and one by one
//! ([`Responder`]), or later as a batch ([`DeferredAnswers`], for sends that wait for the same flush).

use bytes::Bytes;
use minimq_protocol::code::response;
use minimq_protocol::{Command, Header, NoHeader, RequestId};
use smallvec::SmallVec;

use crate::connection::Connection;
use crate::error::{CloseReason, SendError};
use crate::frame_buffer::FrameBuffer;
use crate::latencies::{DeferredLatency, LatencyRecorder};

/// The number of bytes by which "system busy" answers may exceed the limit of an outbox.
const BUSY_SLACK_BYTES: usize = 1 << 20;
const DROPPED_REMARK: &str = "the request was given up before it was answered";

/// Answers to the requests of one read. They are written together after [`end_of_read`](crate::Service::end_of_read).
pub struct Answers<'a> {
    frames: &'a mut FrameBuffer,
    connection: &'a Connection,
    recorder: &'a mut LatencyRecorder,
}

impl<'a> Answers<'a> {
    pub(crate) fn new(
        frames: &'a mut FrameBuffer,
        connection: &'a Connection,
        recorder: &'a mut LatencyRecorder,
    ) -> Self {
        Self {
            frames,
            connection,
            recorder,
        }
    }

    /// Attributes the following answers to `request_code` in the latency metrics. Call this before answering a request
    /// that the service has postponed until the end of the read.
    pub fn answers_to(&mut self, request_code: i32) {
        self.recorder.request = request_code;
    }

    /// The connection the requests came on.
    pub fn connection(&self) -> &Connection {
        self.connection
    }

    /// Answers a request. Copies the request's opaque and encoding to `answer`, and flags it as a response. Sends
    /// nothing if the request is one-way.
    pub fn answer(&mut self, to: RequestId, answer: Command) {
        self.recorder.record_answer(answer.code, to.oneway);
        push_command(self.frames, self.connection, to, answer, &[]);
    }

    /// Answers from its parts, without building a [`Command`]. Long body slices are not copied. Sends nothing if the
    /// request is one-way.
    pub fn answer_head<'h>(
        &mut self,
        to: RequestId,
        code: i32,
        remark: Option<&str>,
        header: Option<&impl Header<'h>>,
        body: &[Bytes],
    ) {
        self.recorder.record_answer(code, to.oneway);
        push_answer_parts(self.frames, self.connection, to, code, remark, header, body);
    }

    /// Answers with only a code and a remark.
    pub fn refuse(&mut self, to: RequestId, code: i32, remark: &str) {
        self.answer_head(to, code, Some(remark), None::<&NoHeader>, &[]);
    }

    /// Answers `REQUEST_CODE_NOT_SUPPORTED`.
    pub fn unknown_code(&mut self, request: &Command) {
        let remark = format!("request code {} is not supported", request.code);
        self.refuse(request.id(), response::REQUEST_CODE_NOT_SUPPORTED, &remark);
    }

    /// Returns a handle that sends the answer later.
    pub fn later(&mut self, to: RequestId) -> Responder {
        self.connection.begin_in_flight(1);
        Responder {
            connection: self.connection.clone(),
            to,
            answered: false,
            latency: self.recorder.deferred(),
        }
    }

    /// Returns a handle for answers that are sent later and all together.
    pub fn deferred(&mut self) -> DeferredAnswers {
        DeferredAnswers {
            connection: self.connection.clone(),
            requests: SmallVec::new(),
            promised: 0,
            codes: SmallVec::new(),
            frames: FrameBuffer::new(),
            latency: self.recorder.deferred(),
        }
    }
}

/// Sends the answer to one request. If it is dropped unused, the request is answered with `SYSTEM_ERROR`.
#[must_use = "dropping it answers code 1"]
pub struct Responder {
    connection: Connection,
    to: RequestId,
    answered: bool,
    latency: DeferredLatency,
}

impl Responder {
    /// The connection the request came on.
    pub fn connection(&self) -> &Connection {
        &self.connection
    }

    /// Identifies the request.
    pub fn request(&self) -> RequestId {
        self.to
    }

    /// Marks the request as a long poll, whose latency is recorded separately.
    pub fn held(mut self) -> Self {
        self.latency.is_long_poll = true;
        self
    }

    /// Sends the answer.
    pub fn respond(self, answer: Command) {
        self.respond_with_slices(answer, &[]);
    }

    /// Sends the answer with a body in slices. Long slices are not copied. `answer` itself must have no body.
    pub fn respond_with_slices(mut self, answer: Command, body: &[Bytes]) {
        let (mut frames, code) = (FrameBuffer::new(), answer.code);
        push_command(&mut frames, &self.connection, self.to, answer, body);
        self.send(&mut frames, code);
    }

    /// Sends an answer from its parts, as [`Answers::answer_head`] does.
    pub fn respond_head<'h>(
        mut self,
        code: i32,
        remark: Option<&str>,
        header: Option<&impl Header<'h>>,
        body: &[Bytes],
    ) {
        let mut frames = FrameBuffer::new();
        push_answer_parts(
            &mut frames,
            &self.connection,
            self.to,
            code,
            remark,
            header,
            body,
        );
        self.send(&mut frames, code);
    }

    /// Sends an answer with only a code and a remark.
    pub fn refuse(self, code: i32, remark: &str) {
        self.respond_head(code, Some(remark), None::<&NoHeader>, &[]);
    }

    fn send(&mut self, frames: &mut FrameBuffer, code: i32) {
        self.answered = true;
        self.latency.record_answer(code, self.to.oneway, 1);
        send_or_busy(&self.connection, frames, &[self.to]);
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        if !self.answered {
            let mut frames = FrameBuffer::new();
            let code = response::SYSTEM_ERROR;
            push_refusal(&mut frames, &self.connection, self.to, code, DROPPED_REMARK);
            self.send(&mut frames, code);
        }
        self.connection.end_in_flight(1);
    }
}

/// Answers that are prepared but must not be sent yet, and may still be replaced by refusals. If the batch is dropped
/// unsent, each request is answered with `SYSTEM_ERROR`.
#[must_use = "dropping it answers code 1 to each request"]
pub struct DeferredAnswers {
    connection: Connection,
    requests: SmallVec<[RequestId; 4]>,
    /// The number of answers that `promise` has announced, but that are not prepared yet.
    promised: usize,
    /// For the latency metrics: the answers' codes, run-length encoded as (code, count).
    codes: SmallVec<[(i32, u64); 1]>,
    frames: FrameBuffer,
    latency: DeferredLatency,
}

impl DeferredAnswers {
    /// The connection the requests came on.
    pub fn connection(&self) -> &Connection {
        &self.connection
    }

    /// The number of prepared answers.
    pub fn len(&self) -> usize {
        self.requests.len()
    }

    /// Whether no answer has been prepared yet.
    pub fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    /// Announces that an answer to this request will be added to the batch later. The request counts as in flight from
    /// now on, so a server that shuts down keeps the connection open for it. Does nothing for a one-way request.
    pub fn promise(&mut self, to: RequestId) {
        if !to.oneway {
            self.connection.begin_in_flight(1);
            self.promised += 1;
        }
    }

    /// Prepares an answer, as [`Answers::answer_head`] does.
    pub fn answer_head<'h>(
        &mut self,
        to: RequestId,
        code: i32,
        remark: Option<&str>,
        header: Option<&impl Header<'h>>,
        body: &[Bytes],
    ) {
        self.track_answer(to, code);
        push_answer_parts(
            &mut self.frames,
            &self.connection,
            to,
            code,
            remark,
            header,
            body,
        );
    }

    /// Prepares an answer, as [`Answers::answer`] does.
    pub fn answer(&mut self, to: RequestId, answer: Command) {
        self.track_answer(to, answer.code);
        push_command(&mut self.frames, &self.connection, to, answer, &[]);
    }

    fn track_answer(&mut self, to: RequestId, code: i32) {
        // Count the request as in flight, unless `promise` already has. The connection keeps only a count, so it does
        // not matter which request was promised.
        match self.promised {
            0 => self.connection.begin_in_flight(1),
            _ => self.promised -= 1,
        }
        self.requests.push(to);
        match self.codes.last_mut() {
            Some((last_code, count)) if *last_code == code => *count += 1,
            _ => self.codes.push((code, 1)),
        }
    }

    /// Sends the prepared answers. Moves them into the outbox in one step and wakes the connection's task once.
    pub fn send(mut self) {
        self.finish();
    }

    /// Sends this refusal to each request instead of the prepared answers.
    pub fn refuse(mut self, code: i32, remark: &str) {
        self.refuse_all(code, remark);
    }

    fn refuse_all(&mut self, code: i32, remark: &str) {
        self.frames.clear();
        self.codes.clear();
        self.codes.push((code, self.requests.len() as u64));
        for to in &self.requests {
            push_refusal(&mut self.frames, &self.connection, *to, code, remark);
        }
        self.finish();
    }

    fn finish(&mut self) {
        // A batch does not track which of its requests are one-way.
        let is_oneway = false;
        for (code, count) in self.codes.drain(..) {
            self.latency.record_answer(code, is_oneway, count);
        }
        send_or_busy(&self.connection, &mut self.frames, &self.requests);
        self.connection.end_in_flight(self.requests.len());
        self.requests.clear();
    }
}

impl Drop for DeferredAnswers {
    fn drop(&mut self) {
        if !self.requests.is_empty() {
            self.refuse_all(response::SYSTEM_ERROR, DROPPED_REMARK);
        }
        if self.promised > 0 {
            self.connection.end_in_flight(self.promised);
        }
    }
}

/// Appends `answer` to `frames`, or an error if it exceeds the frame limit. A one-way request gets nothing.
fn push_command(
    frames: &mut FrameBuffer,
    connection: &Connection,
    to: RequestId,
    mut answer: Command,
    body: &[Bytes],
) {
    if to.oneway {
        return;
    }
    answer.opaque = to.opaque;
    answer.serialize = to.serialize;
    answer.flag = minimq_protocol::wire::command::FLAG_RESPONSE;
    let limit = connection.limits().max_frame_len;
    let before = frames.len();
    let len = frames.push_with_slices(&answer, body);
    if len > limit {
        frames.truncate(before);
        push_too_long(frames, to, len, limit);
    }
}

fn push_answer_parts<'h>(
    frames: &mut FrameBuffer,
    connection: &Connection,
    to: RequestId,
    code: i32,
    remark: Option<&str>,
    header: Option<&impl Header<'h>>,
    body: &[Bytes],
) {
    if to.oneway {
        return;
    }
    let limit = connection.limits().max_frame_len;
    let before = frames.len();
    let len = frames.push_answer(to, code, remark, header, body);
    if len > limit {
        frames.truncate(before);
        push_too_long(frames, to, len, limit);
    }
}

fn push_too_long(frames: &mut FrameBuffer, to: RequestId, len: usize, limit: usize) {
    let remark = format!(
        "the answer of {len} bytes is longer than the {limit} a frame may have; ask for less"
    );
    frames.push_answer(
        to,
        response::SYSTEM_ERROR,
        Some(&remark),
        None::<&NoHeader>,
        &[],
    );
}

fn push_refusal(
    frames: &mut FrameBuffer,
    connection: &Connection,
    to: RequestId,
    code: i32,
    remark: &str,
) {
    let header = None::<&NoHeader>;
    push_answer_parts(frames, connection, to, code, Some(remark), header, &[]);
}

/// Queues the answers in `frames`. If the outbox has no room for them, each request in `to` gets `SYSTEM_BUSY` instead.
/// If there is no room for those refusals either, the peer has stopped reading, and the connection is closed.
fn send_or_busy(connection: &Connection, frames: &mut FrameBuffer, to: &[RequestId]) {
    let Err(error) = connection.send(frames) else {
        return;
    };
    frames.clear();
    let (queued, limit) = match error {
        SendError::OutboxFull { queued, limit, .. } | SendError::AllFull { queued, limit, .. } => {
            (queued, limit)
        }
        SendError::Closed { .. } | SendError::TooLong { .. } => return,
    };
    let remark = format!("[OVERLOAD]system busy: {error}");
    for to in to {
        push_refusal(frames, connection, *to, response::SYSTEM_BUSY, &remark);
    }
    let outbox_limit = connection.limits().outbox_bytes;
    // Urgent frames are queued even if the budget is used up.
    let is_urgent = true;
    if connection
        .queue(frames, outbox_limit + BUSY_SLACK_BYTES, is_urgent)
        .is_err()
    {
        connection.close(CloseReason::OutboxFull { queued, limit });
    }
    frames.clear();
}
