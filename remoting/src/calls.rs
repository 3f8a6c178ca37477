//! The table of the calls on one connection.
//!
//! A caller adds a call with `begin`, and removes it by taking its outcome (`poll`) or by giving up (`forget`). A call
//! ends with its answer (`deliver_answers`), at its deadline (`expire_calls`), or with its connection (`end_all`).
//! The connection has one timer, set to the earliest deadline. When the timer fires, all waiting calls are scanned for
//! the next deadline.
//!
//! This module also detects a dead peer. Silence alone proves nothing, since the peer may have nothing to answer yet.
//! Nor does a timeout, since one request may just be slow. So a peer is dead only if a call has timed out and nothing
//! at all has arrived for the dead-peer timeout. Idle time does not count: if the last bytes came at 0 s and the next
//! call began at 60 s, the silence is measured from 60 s.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use minimq_protocol::Command;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::error::{CallError, CloseReason};

/// Value of `Calls::next_timeout_check` when no call waits.
const NEVER: u64 = u64::MAX;
/// Calls whose deadlines are this close may end together.
const TIMER_GRANULARITY: Duration = Duration::from_millis(2);
const INITIAL_SLOTS: usize = 64;
/// An empty table with more slots than this frees its memory.
const MAX_IDLE_SLOTS: usize = 4096;

pub(crate) type Outcome = Result<Box<Command>, CallError>;

/// A call that waits for its answer, or whose outcome the caller has not fetched yet.
struct Call {
    opaque: i32,
    waker: Option<Waker>,
    outcome: Option<Outcome>,
    due: CallDeadline,
}

#[derive(Clone, Copy)]
pub(crate) struct CallDeadline {
    deadline: Instant,
    /// The timeout and the request's code are kept for the error message.
    pub(crate) timeout: Duration,
    pub(crate) code: i32,
}

/// A hash table whose size is a power of two; the low bits of a call's opaque select its slot. Opaques are consecutive,
/// so collisions are rare. If an old call still occupies the slot, the new call takes the next opaque.
#[derive(Default)]
struct Table {
    slots: Vec<Option<Call>>,
    occupied: usize,
    /// Calls without an outcome.
    waiting: usize,
    last_opaque: i32,
    /// The start time of the first call made since bytes last arrived. This time and `silent_since` are microseconds
    /// after `Calls::base`.
    unanswered_since: u64,
    /// The start of the silence that counts towards the dead-peer timeout. `None` until a call times out.
    silent_since: Option<u64>,
    close_reason: Option<CloseReason>,
}

impl Table {
    fn next_opaque(&mut self) -> i32 {
        // Opaques are never negative: the C++ client does not expect that.
        self.last_opaque = self.last_opaque.wrapping_add(1) & i32::MAX;
        self.last_opaque
    }

    fn slot_index(&self, opaque: i32) -> usize {
        opaque as usize & self.slots.len().wrapping_sub(1)
    }

    fn slot_mut(&mut self, opaque: i32) -> Option<&mut Option<Call>> {
        let index = self.slot_index(opaque);
        let slot = self.slots.get_mut(index)?;
        (slot.as_ref()?.opaque == opaque).then_some(slot)
    }

    /// Returns an opaque whose slot is free. Doubles the table when half of it is occupied.
    fn free_opaque(&mut self) -> i32 {
        if self.occupied * 2 >= self.slots.len() {
            // Rehashing causes no collisions: opaques whose low bits differ still differ when one more bit is used.
            let new_len = (self.slots.len() * 2).max(INITIAL_SLOTS);
            let old = std::mem::replace(
                &mut self.slots,
                std::iter::repeat_with(|| None).take(new_len).collect(),
            );
            for call in old.into_iter().flatten() {
                let index = self.slot_index(call.opaque);
                if let Some(free) = self.slots.get_mut(index) {
                    *free = Some(call);
                }
            }
        }
        loop {
            let opaque = self.next_opaque();
            let index = self.slot_index(opaque);
            if self.slots.get(index).is_none_or(Option::is_none) {
                return opaque;
            }
        }
    }

    fn put(&mut self, call: Call) {
        let index = self.slot_index(call.opaque);
        if let Some(free) = self.slots.get_mut(index) {
            *free = Some(call);
            self.occupied += 1;
            self.waiting += 1;
        }
    }

    fn take(&mut self, opaque: i32) -> Option<Call> {
        let call = self.slot_mut(opaque)?.take()?;
        self.occupied -= 1;
        self.waiting -= usize::from(call.outcome.is_none());
        if self.occupied == 0 && self.slots.len() > MAX_IDLE_SLOTS {
            self.slots = Vec::new();
        }
        Some(call)
    }

    /// Stores a call's outcome, and returns its caller's waker. If no call with this opaque waits, hands the outcome
    /// back as `Err`.
    fn end(&mut self, opaque: i32, outcome: Outcome) -> Result<Option<Waker>, Outcome> {
        match self.slot_mut(opaque) {
            Some(Some(call)) if call.outcome.is_none() => {
                call.outcome = Some(outcome);
                let waker = call.waker.take();
                self.waiting -= 1;
                Ok(waker)
            }
            _ => Err(outcome),
        }
    }
}

pub(crate) enum BeginError {
    TooMany,
    Closed(CloseReason),
}

pub(crate) struct Calls {
    table: Mutex<Table>,
    /// When to look for timed-out calls next. That may be before the earliest deadline, but never after it. This time
    /// and `last_received` are microseconds after `base`.
    next_timeout_check: AtomicU64,
    last_received: AtomicU64,
    /// The number of waiting calls; written under the lock of `table`, read without it.
    waiting: AtomicUsize,
    base: Instant,
}

impl Calls {
    pub(crate) fn new() -> Self {
        Self {
            table: Mutex::default(),
            next_timeout_check: AtomicU64::new(NEVER),
            last_received: AtomicU64::new(0),
            waiting: AtomicUsize::new(0),
            base: Instant::now(),
        }
    }

    /// Returns the call's opaque. `waker`, if there is one, is woken when the call ends.
    pub(crate) fn begin(
        &self,
        code: i32,
        timeout: Duration,
        limit: usize,
        waker: Option<Waker>,
        now: Instant,
    ) -> Result<i32, BeginError> {
        // A timeout so long that it overflows counts as a year.
        let deadline = now
            .checked_add(timeout)
            .unwrap_or(now + Duration::from_secs(86_400 * 365));
        let due = CallDeadline {
            deadline,
            timeout,
            code,
        };
        let deadline_micros = self.micros_since_base(deadline);
        let mut table = self.table.lock();
        if let Some(reason) = &table.close_reason {
            return Err(BeginError::Closed(reason.clone()));
        }
        if table.occupied >= limit {
            return Err(BeginError::TooMany);
        }
        let is_first_call_since_received =
            table.unanswered_since <= self.last_received.load(Ordering::Relaxed);
        if is_first_call_since_received {
            table.unanswered_since = self.micros_since_base(now);
        }
        let opaque = table.free_opaque();
        table.put(Call {
            opaque,
            waker,
            outcome: None,
            due,
        });
        self.waiting.store(table.waiting, Ordering::Relaxed);
        if deadline_micros < self.next_timeout_check.load(Ordering::Relaxed) {
            self.next_timeout_check
                .store(deadline_micros, Ordering::Release);
        }
        Ok(opaque)
    }

    pub(crate) fn oneway_opaque(&self) -> i32 {
        self.table.lock().next_opaque()
    }

    /// `None` means that there is no such call.
    pub(crate) fn poll(&self, opaque: i32, cx: &Context<'_>) -> Poll<Option<Outcome>> {
        let mut table = self.table.lock();
        match table.slot_mut(opaque) {
            Some(Some(call)) if call.outcome.is_none() => {
                let stored_waker = call.waker.as_ref();
                if !stored_waker.is_some_and(|waker| waker.will_wake(cx.waker())) {
                    let old_waker = call.waker.replace(cx.waker().clone());
                    drop(table);
                    // Dropping a waker may drop its task, which may hold calls of its own and would lock the table
                    // again.
                    drop(old_waker);
                }
                Poll::Pending
            }
            _ => Poll::Ready(table.take(opaque).and_then(|call| call.outcome)),
        }
    }

    pub(crate) fn forget(&self, opaque: i32) {
        // Drop the call only after the lock is released, because it holds a waker. See `poll` for the reason.
        let _call = {
            let mut table = self.table.lock();
            let call = table.take(opaque);
            self.waiting.store(table.waiting, Ordering::Relaxed);
            call
        };
    }

    /// Ends the calls to which `answers` belong. `wakers` is scratch space, empty before and after. `stray` gets the
    /// answers that no call waits for.
    #[expect(clippy::vec_box, reason = "each box goes on to its caller as it is")]
    pub(crate) fn deliver_answers(
        &self,
        answers: &mut Vec<Box<Command>>,
        wakers: &mut Vec<Waker>,
        mut stray: impl FnMut(&Command),
    ) {
        {
            let mut table = self.table.lock();
            for answer in answers.drain(..) {
                match table.end(answer.opaque, Ok(answer)) {
                    Ok(waker) => wakers.extend(waker),
                    Err(Ok(answer)) => stray(&answer),
                    // This cannot occur: `end` hands back the `Ok` that it was given.
                    Err(Err(_)) => {}
                }
            }
            self.waiting.store(table.waiting, Ordering::Relaxed);
        }
        wakers.drain(..).for_each(Waker::wake);
    }

    pub(crate) fn len(&self) -> usize {
        self.waiting.load(Ordering::Relaxed)
    }

    pub(crate) fn record_received(&self) {
        let now = self.micros_since_base(Instant::now());
        self.last_received.store(now, Ordering::Relaxed);
    }

    /// When to call `expire_calls`. `None` if there is nothing to check.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        match self.next_timeout_check.load(Ordering::Acquire) {
            NEVER => None,
            micros => Some(self.base + Duration::from_micros(micros)),
        }
    }

    /// Fails the calls whose deadline has passed. Returns true if the peer must be considered dead.
    pub(crate) fn expire_calls(
        &self,
        dead_peer_timeout: Option<Duration>,
        mut error: impl FnMut(&CallDeadline) -> CallError,
    ) -> bool {
        let now = Instant::now() + TIMER_GRANULARITY;
        let mut wakers = Vec::new();
        let dead = {
            let mut table = self.table.lock();
            let (mut ended, mut next_check) = (0, NEVER);
            let waiting = table.slots.iter_mut().flatten();
            for call in waiting.filter(|call| call.outcome.is_none()) {
                if call.due.deadline <= now {
                    call.outcome = Some(Err(error(&call.due)));
                    wakers.extend(call.waker.take());
                    ended += 1;
                } else {
                    next_check = next_check.min(self.micros_since_base(call.due.deadline));
                }
            }
            table.waiting -= ended;
            self.waiting.store(table.waiting, Ordering::Relaxed);
            // An earlier silence continues if nothing has arrived since. Otherwise a timeout starts a new period of
            // silence, counted from the first unanswered call or the last received bytes, whichever is later.
            let last_received = self.last_received.load(Ordering::Relaxed);
            let still_silent = table.silent_since.filter(|since| last_received <= *since);
            let newly_silent = (ended > 0).then(|| table.unanswered_since.max(last_received));
            table.silent_since = still_silent.or(newly_silent);
            let dead_at = table
                .silent_since
                .zip(dead_peer_timeout)
                .map(|(since, limit)| {
                    since.saturating_add(u64::try_from(limit.as_micros()).unwrap_or(NEVER))
                });
            let dead = dead_at.is_some_and(|dead_at| dead_at <= self.micros_since_base(now));
            // If the peer is silent but not yet dead, the timer must also fire when the silence reaches its limit.
            let next_check = next_check.min(dead_at.filter(|_| !dead).unwrap_or(NEVER));
            self.next_timeout_check.store(next_check, Ordering::Release);
            dead
        };
        wakers.into_iter().for_each(Waker::wake);
        dead
    }

    /// Fails all waiting calls. Later calls fail at once.
    pub(crate) fn end_all(&self, reason: &CloseReason, error: impl Fn() -> CallError) {
        let mut wakers = Vec::new();
        {
            let mut table = self.table.lock();
            table.close_reason = Some(reason.clone());
            let waiting = table.slots.iter_mut().flatten();
            for call in waiting.filter(|call| call.outcome.is_none()) {
                call.outcome = Some(Err(error()));
                wakers.extend(call.waker.take());
            }
            table.waiting = 0;
            self.waiting.store(0, Ordering::Relaxed);
        }
        wakers.into_iter().for_each(Waker::wake);
    }

    fn micros_since_base(&self, time: Instant) -> u64 {
        u64::try_from(time.saturating_duration_since(self.base).as_micros()).unwrap_or(NEVER - 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn begin(calls: &Calls, timeout_ms: u64) -> i32 {
        let (code, max_calls) = (105, 1000);
        let time_limit = Duration::from_millis(timeout_ms);
        match calls.begin(code, time_limit, max_calls, None, Instant::now()) {
            Ok(opaque) => opaque,
            Err(_) => panic!("refused"),
        }
    }

    fn timeout(_: &CallDeadline) -> CallError {
        CallError::Timeout {
            peer: "p".into(),
            code: 1,
            timeout: Duration::ZERO,
        }
    }

    /// Delivers an answer. Returns its opaque if no call waits for it, and else an empty list.
    fn answer(calls: &Calls, opaque: i32) -> Vec<i32> {
        let mut answer = Box::new(Command::request(0));
        answer.opaque = opaque;
        let mut stray = Vec::new();
        calls.deliver_answers(&mut vec![answer], &mut Vec::new(), |one| {
            stray.push(one.opaque)
        });
        stray
    }

    fn outcome(calls: &Calls, opaque: i32) -> Poll<Option<Outcome>> {
        calls.poll(opaque, &Context::from_waker(Waker::noop()))
    }

    #[tokio::test]
    async fn one_timer_serves_calls_with_different_deadlines() {
        let calls = Calls::new();
        assert!(calls.next_deadline().is_none());
        let before = Instant::now();
        begin(&calls, 600_000);
        let late = calls.next_deadline().unwrap();
        assert!(late >= before + Duration::from_secs(599));
        begin(&calls, 900_000);
        assert_eq!(calls.next_deadline(), Some(late));
        begin(&calls, 0);
        assert!(calls.next_deadline().unwrap() <= Instant::now());
        calls.expire_calls(None, timeout);
        assert_eq!((calls.next_deadline(), calls.len()), (Some(late), 2));
        calls.expire_calls(None, timeout);
        assert_eq!((calls.next_deadline(), calls.len()), (Some(late), 2));
    }

    const DEAD_PEER_TIMEOUT: Duration = Duration::from_secs(25);

    /// Ends due calls when the timer would fire, as the connection's task does. Returns whether the peer is
    /// considered dead.
    async fn is_dead_at_next_check(calls: &Calls) -> bool {
        tokio::time::sleep_until(calls.next_deadline().unwrap()).await;
        calls.expire_calls(Some(DEAD_PEER_TIMEOUT), timeout)
    }

    #[tokio::test(start_paused = true)]
    async fn a_peer_is_dead_when_it_was_silent_for_the_longest_time_since_a_request() {
        let calls = Calls::new();
        tokio::time::advance(Duration::from_secs(600)).await;
        // The silence starts with the request, not with the last received bytes.
        let asked = Instant::now();
        begin(&calls, 3000);
        assert!(!is_dead_at_next_check(&calls).await);
        // Further requests do not restart the silence.
        begin(&calls, 3000);
        assert!(!is_dead_at_next_check(&calls).await);
        assert!(is_dead_at_next_check(&calls).await);
        assert_eq!(asked.elapsed().as_secs(), DEAD_PEER_TIMEOUT.as_secs());
    }

    #[tokio::test(start_paused = true)]
    async fn a_peer_that_sends_anything_or_may_take_longer_is_alive() {
        let calls = Calls::new();
        begin(&calls, 3000);
        assert!(!is_dead_at_next_check(&calls).await);
        tokio::time::advance(Duration::from_secs(12)).await;
        calls.record_received();
        assert!(!is_dead_at_next_check(&calls).await);
        assert!(calls.next_deadline().is_none(), "no call is waiting");
        // A long silence proves nothing until a call has timed out. This call times out after a minute.
        begin(&calls, 60_000);
        tokio::time::advance(Duration::from_secs(59)).await;
        assert!(!calls.expire_calls(Some(DEAD_PEER_TIMEOUT), timeout));
        assert!(is_dead_at_next_check(&calls).await);
    }

    #[tokio::test(start_paused = true)]
    async fn silence_after_an_answer_to_another_request_counts_from_that_answer() {
        let calls = Calls::new();
        let begun = Instant::now();
        begin(&calls, 25_000);
        tokio::time::advance(Duration::from_secs(5)).await;
        calls.record_received();
        assert!(!is_dead_at_next_check(&calls).await);
        begin(&calls, 1000);
        assert!(!is_dead_at_next_check(&calls).await);
        assert!(is_dead_at_next_check(&calls).await);
        assert_eq!(begun.elapsed().as_secs(), 5 + DEAD_PEER_TIMEOUT.as_secs());
    }

    #[tokio::test]
    async fn an_opaque_in_use_is_not_given_again_after_the_counter_wraps() {
        let calls = Calls::new();
        let first = begin(&calls, 1000);
        calls.table.lock().last_opaque = first - 1;
        assert_ne!(first, begin(&calls, 1000));
        calls.table.lock().last_opaque = i32::MAX;
        assert_eq!(calls.oneway_opaque(), 0);
    }

    #[tokio::test]
    async fn every_call_gets_its_own_answer_however_long_the_others_wait() {
        let calls = Calls::new();
        let mut held = Vec::new();
        for round in 0..500 {
            let opaque = begin(&calls, 1000);
            if round % 3 == 0 {
                held.push(opaque);
                continue;
            }
            assert!(outcome(&calls, opaque).is_pending());
            assert!(answer(&calls, opaque).is_empty());
            let Poll::Ready(Some(Ok(delivered))) = outcome(&calls, opaque) else {
                panic!("no answer")
            };
            assert_eq!(delivered.opaque, opaque);
            // A second answer, and an answer to a call that was given up, match no call.
            assert_eq!(answer(&calls, opaque), [opaque]);
        }
        assert_eq!(calls.len(), held.len());
        for opaque in held {
            if opaque % 2 == 0 {
                calls.forget(opaque);
                assert_eq!(answer(&calls, opaque), [opaque]);
            } else {
                assert!(answer(&calls, opaque).is_empty());
                assert!(
                    matches!(outcome(&calls, opaque), Poll::Ready(Some(Ok(one))) if one.opaque == opaque)
                );
            }
        }
        assert_eq!((calls.len(), calls.table.lock().occupied), (0, 0));
    }

    #[tokio::test]
    async fn ending_fails_the_waiting_and_the_later_calls() {
        let calls = Calls::new();
        let opaque = begin(&calls, 1000);
        let error = || CallError::Timeout {
            peer: "p".into(),
            code: 1,
            timeout: Duration::ZERO,
        };
        calls.end_all(&CloseReason::Peer, error);
        assert!(matches!(outcome(&calls, opaque), Poll::Ready(Some(Err(_)))));
        assert!(matches!(
            calls.begin(1, Duration::ZERO, 10, None, Instant::now()),
            Err(BeginError::Closed(CloseReason::Peer))
        ));
    }
}
