//! The unique key of a message: property `UNIQ_KEY` (`MessageClientIDSetter` of RocketMQ 4.9.8).
//!
//! A key is the hex encoding of the producer's IP address, its process id, a salt, the milliseconds since the start of
//! the month, and a counter. Servers treat the key as opaque. Tools read the time from it, to know where to search for
//! the message.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::RwLock;
use std::sync::atomic::{AtomicU16, Ordering};

use jiff::tz::TimeZone;
use jiff::{Timestamp, ToSpan, Zoned};

use crate::hex;
use crate::message::id::MAX_ID_LEN;

/// Length of the part after the address: process id, salt, time, counter.
const TAIL_LEN: usize = 12;

/// If the clock is set back to at most this long before the start of the cached month, keys get the time 0.
const MAX_BACKWARD_STEP_MS: i64 = 1_000_000;

/// Creates unique keys. A process should have only one.
#[derive(Debug)]
pub struct UniqueKeyGenerator {
    ip: IpAddr,
    pid: u16,
    salt: u32,
    zone: TimeZone,
    month: RwLock<Month>,
    counter: AtomicU16,
}

/// A month in ms since 1970: its start, and the start of the next one.
#[derive(Clone, Copy, Debug)]
struct Month {
    start: i64,
    end: i64,
}

impl UniqueKeyGenerator {
    /// `salt` should differ between processes. `zone` should be the system's, because tools assume that zone when they
    /// read a key's time.
    #[must_use]
    pub fn new(ip: IpAddr, pid: u32, salt: u32, zone: TimeZone) -> Self {
        // Start with a month that has already ended, so that the first key computes the real one.
        let month = RwLock::new(Month {
            start: 0,
            end: i64::MIN,
        });
        Self {
            ip,
            pid: pid as u16,
            salt,
            zone,
            month,
            counter: AtomicU16::new(0),
        }
    }

    /// A new key for the time `now` (ms since 1970). Has 32 characters for IPv4 and 56 for IPv6.
    #[must_use]
    pub fn next(&self, now: i64) -> String {
        self.write(now, &mut [0; MAX_ID_LEN]).to_owned()
    }

    /// As [`next`](Self::next), but writes into a buffer without allocating.
    pub fn write<'a>(&self, now: i64, buffer: &'a mut [u8; MAX_ID_LEN]) -> &'a str {
        // The time since the month's start is negative only if the clock was set back to before the cached month. After
        // a large step back, the value wraps when it is cut to 32 bits.
        let since_month_start = match now.saturating_sub(self.month_start(now)) {
            since @ 0.. => since,
            since if since > -MAX_BACKWARD_STEP_MS => 0,
            since => since,
        };
        let counter = self.counter.fetch_add(1, Ordering::Relaxed);
        let mut key = [0; MAX_ID_LEN / 2];
        let (address_len, tail) = match self.ip {
            IpAddr::V4(ip) => {
                let (address, tail) = key.split_at_mut(4);
                address.copy_from_slice(&ip.octets());
                (4, tail)
            }
            IpAddr::V6(ip) => {
                let (address, tail) = key.split_at_mut(16);
                address.copy_from_slice(&ip.octets());
                (16, tail)
            }
        };
        tail[..2].copy_from_slice(&self.pid.to_be_bytes());
        tail[2..6].copy_from_slice(&self.salt.to_be_bytes());
        // The low 32 bits are sufficient: a month has at most 2,678,400,000 ms.
        tail[6..10].copy_from_slice(&(since_month_start as u32).to_be_bytes());
        tail[10..TAIL_LEN].copy_from_slice(&counter.to_be_bytes());
        hex::write(&key[..address_len + TAIL_LEN], buffer).unwrap_or_default()
    }

    /// The start of the cached month. If `now` is past that month's end, the month of `now` is cached first. The cache
    /// never moves back to an earlier month.
    fn month_start(&self, now: i64) -> i64 {
        let month = *self
            .month
            .read()
            .unwrap_or_else(std::sync::PoisonError::into_inner);
        if now < month.end {
            return month.start;
        }
        // If no calendar date exists for this time, treat it as the start of a month.
        let month = month_of(now, &self.zone).unwrap_or(Month {
            start: now,
            end: now,
        });
        *self
            .month
            .write()
            .unwrap_or_else(std::sync::PoisonError::into_inner) = month;
        month.start
    }
}

/// The content of a unique key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UniqueKey {
    /// Address of the producer, or a made-up one.
    pub ip: IpAddr,
    /// Low 16 bits of its process id.
    pub pid: u16,
    /// A number that differs between processes. RocketMQ's Go client writes 0.
    pub salt: u32,
    /// Milliseconds from the start of the month, in the producer's time zone.
    pub since_month_start_ms: u32,
    /// Count of keys in the process, low 16 bits.
    pub counter: u16,
}

impl UniqueKey {
    /// Parses a key. Returns `None` if the text has another format, as the valid keys of some other clients do.
    #[must_use]
    pub fn parse(key: &str) -> Option<Self> {
        let mut bytes = [0; MAX_ID_LEN / 2];
        let bytes = bytes.get_mut(..key.len() / 2)?;
        hex::decode_into(key, bytes)?;
        let (ip, tail): (IpAddr, &[u8; TAIL_LEN]) = match bytes.len() {
            // 4 bytes of IPv4 or 16 bytes of IPv6, and the tail.
            16 => (
                Ipv4Addr::from(*bytes.first_chunk::<4>()?).into(),
                bytes.last_chunk()?,
            ),
            28 => (
                IpAddr::from(*bytes.first_chunk::<16>()?),
                bytes.last_chunk()?,
            ),
            _ => return None,
        };
        let [p0, p1, s0, s1, s2, s3, t0, t1, t2, t3, c0, c1] = *tail;
        Some(Self {
            ip,
            pid: u16::from_be_bytes([p0, p1]),
            salt: u32::from_be_bytes([s0, s1, s2, s3]),
            since_month_start_ms: u32::from_be_bytes([t0, t1, t2, t3]),
            counter: u16::from_be_bytes([c0, c1]),
        })
    }

    /// When the key was created, in ms since 1970. Assumes that the key is from the month of `now`. If that gives a
    /// time in the future, assumes the previous month.
    ///
    /// A key does not contain its month, so the result is wrong for a key that is more than a month old.
    #[must_use]
    pub fn near_time(&self, now: i64, zone: &TimeZone) -> Option<i64> {
        let since = i64::from(self.since_month_start_ms);
        let month_start = month_of(now, zone)?.start;
        if month_start + since < now {
            return Some(month_start + since);
        }
        Some(month_of(month_start - 1, zone)?.start + since)
    }
}

fn month_of(now: i64, zone: &TimeZone) -> Option<Month> {
    let now: Zoned = Timestamp::from_millisecond(now)
        .ok()?
        .to_zoned(zone.clone());
    let start = now.first_of_month().ok()?.start_of_day().ok()?;
    let end = start.checked_add(1.month()).ok()?.start_of_day().ok()?;
    Some(Month {
        start: start.timestamp().as_millisecond(),
        end: end.timestamp().as_millisecond(),
    })
}
