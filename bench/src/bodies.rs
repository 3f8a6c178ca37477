//! Message bodies that differ from each other and from run to run, and that a consumer can recognize.
//!
//! Each body begins with `{"number":N,"bucket":B,`. N is [`FIRST_NUMBER`] plus its index, so that it always has six
//! digits, and B is the index modulo [`BUCKETS`]. No body has a line break. `compare/Features.java` relies on this too.

use std::io::Write;

use bytes::Bytes;

use crate::noise::random_numbers;
use crate::options::{BodyKind, Content};

const FIRST_NUMBER: usize = 100_000;
const NUMBER_AT: std::ops::Range<usize> = 10..16;
pub(crate) const BUCKETS: usize = 10;
/// Far more than the window of any compressor that a batch may meet.
const TOTAL_BYTES: usize = 4 << 20;

#[derive(Clone)]
pub(crate) struct Bodies {
    pub(crate) kind: BodyKind,
    /// One body after the other. Their number is a multiple of [`BUCKETS`].
    pub(crate) all: Bytes,
}

impl Bodies {
    pub(crate) fn new(kind: BodyKind) -> anyhow::Result<Self> {
        let count = TOTAL_BYTES.div_ceil(kind.bytes).next_multiple_of(BUCKETS);
        let (mut all, mut random) = (Vec::new(), random_numbers());
        for index in 0..count {
            let end = all.len() + kind.bytes;
            write!(
                all,
                r#"{{"number":{},"bucket":{},"#,
                FIRST_NUMBER + index,
                index % BUCKETS
            )?;
            match kind.content {
                Content::Json => fill_with_orders(&mut all, end, &mut random)?,
                Content::Noise => {
                    let noise = random.by_ref().flat_map(u64::to_le_bytes);
                    all.extend(
                        noise
                            .filter(|byte| !b"\r\n".contains(byte))
                            .take(end - all.len()),
                    );
                }
            }
        }
        Ok(Self {
            kind,
            all: all.into(),
        })
    }

    /// The body of the message with this number. The bodies repeat.
    pub(crate) fn get(&self, number: u64) -> Bytes {
        let start = number as usize * self.kind.bytes % self.all.len();
        self.all.slice(start..start + self.kind.bytes)
    }

    /// `None` unless `body` is one of these, byte for byte.
    pub(crate) fn bucket_of(&self, body: &[u8]) -> Option<usize> {
        let number: usize = str::from_utf8(body.get(NUMBER_AT)?).ok()?.parse().ok()?;
        let index = number.checked_sub(FIRST_NUMBER)?;
        (self.all.chunks(self.kind.bytes).nth(index)? == body).then_some(index % BUCKETS)
    }
}

/// Ends the open JSON object in `text` exactly at `end`.
fn fill_with_orders(
    text: &mut Vec<u8>,
    end: usize,
    random: impl Iterator<Item = u64>,
) -> std::io::Result<()> {
    const AFTER_ORDERS: &[u8] = br#"{}],"note":""#;
    const AFTER_NOTE: &[u8] = br#""}"#;
    text.extend(br#""orders":["#);
    for id in random {
        let state = ["created", "paid", "shipped"][(id % 3) as usize];
        let (customer, total, before) = (id % 90_001, id % 997, text.len());
        write!(
            text,
            r#"{{"id":"{id:016x}","customer":{customer},"state":"{state}","total":{total},"#
        )?;
        write!(
            text,
            r#""currency":"EUR","at":"2026-03-{:02}T10:{:02}:00Z"}},"#,
            id % 28 + 1,
            id % 59
        )?;
        if text.len() + AFTER_ORDERS.len() + AFTER_NOTE.len() > end {
            text.truncate(before);
            break;
        }
    }
    text.extend(AFTER_ORDERS);
    text.resize(end - AFTER_NOTE.len(), b'x');
    text.extend(AFTER_NOTE);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_is_valid_json_of_its_size_and_is_recognized_only_unchanged() {
        for kind in ["json:64", "json:5000"] {
            let bodies = Bodies::new(kind.parse().unwrap()).unwrap();
            let mut body = bodies.get(13).to_vec();
            let json: serde_json::Value = serde_json::from_slice(&body).unwrap();
            assert_eq!(json["bucket"], 3);
            assert_eq!(bodies.bucket_of(&body), Some(3));
            body[50] ^= 1;
            assert_eq!(bodies.bucket_of(&body), None);
        }
    }
}
