//! The entries of a batch, and the answer with a result for each.

use std::fmt;
use std::marker::PhantomData;

use minimq_common::sqs::{Error, ErrorCode, Result};
use serde::de::{IgnoredAny, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

use crate::http::error::{Reply, to_json};
use crate::sqs::error::is_sender_fault;

const MAX_ENTRIES: usize = 10;
const MAX_ID_LEN: usize = 80;

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
pub(super) struct Batch<T> {
    pub(super) queue_url: Option<String>,
    entries: Option<Entries<T>>,
}

/// The entries beyond the limit are only counted, because an entry takes far more memory than its JSON.
struct Entries<T> {
    kept: Vec<T>,
    surplus: usize,
}

impl<T> Batch<T> {
    /// The ids and the entries, in the same order. `take_id` removes an entry's id from it.
    pub(super) fn into_entries(
        self,
        take_id: impl Fn(&mut T) -> Option<String>,
    ) -> Result<(Vec<String>, Vec<T>)> {
        let Some(Entries { mut kept, surplus }) =
            self.entries.filter(|entries| !entries.kept.is_empty())
        else {
            return Err(ErrorCode::EmptyBatchRequest.because("a batch needs at least one entry"));
        };
        if surplus > 0 {
            let message = format!(
                "a batch has at most {MAX_ENTRIES} entries, not {}",
                MAX_ENTRIES + surplus
            );
            return Err(ErrorCode::TooManyEntriesInBatchRequest.because(message));
        }
        let mut ids = Vec::new();
        for entry in &mut kept {
            let id = take_id(entry).unwrap_or_default();
            let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
            if !(1..=MAX_ID_LEN).contains(&id.len()) || !id.bytes().all(is_allowed) {
                let message = format!(
                    "each entry needs an Id of 1 to {MAX_ID_LEN} characters of a-zA-Z0-9_-"
                );
                return Err(ErrorCode::InvalidBatchEntryId.because(message));
            }
            if ids.contains(&id) {
                return Err(ErrorCode::BatchEntryIdsNotDistinct
                    .because(format!("two entries have the Id {id}")));
            }
            ids.push(id);
        }
        Ok((ids, kept))
    }
}

/// For the actions whose request and entry are read into the same type.
pub(super) fn misplaced_parameter() -> Error {
    Error::invalid("only an entry of a batch has an Id, and only a whole request has a QueueUrl")
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Results<T> {
    successful: Vec<Succeeded<T>>,
    failed: Vec<Failed>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Succeeded<T> {
    id: String,
    #[serde(flatten)]
    result: T,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Failed {
    id: String,
    sender_fault: bool,
    code: ErrorCode,
    message: String,
}

/// If no entry has succeeded, an error that is no entry's fault fails the whole request. SDKs then repeat it or raise
/// an exception, whereas many programs never look at the failed entries.
pub(super) fn reply<T: Serialize>(ids: Vec<String>, results: Vec<Result<T>>) -> Result<Reply> {
    debug_assert_eq!(ids.len(), results.len());
    let (mut successful, mut failed) = (Vec::new(), Vec::new());
    for (id, result) in ids.into_iter().zip(results) {
        match result {
            Ok(result) => successful.push(Succeeded { id, result }),
            Err(Error { code, message }) => failed.push(Failed {
                id,
                sender_fault: is_sender_fault(code),
                code,
                message,
            }),
        }
    }
    if !successful.is_empty() {
        return Ok(Reply::Admitted(to_json(&Results { successful, failed })));
    }
    match failed
        .iter()
        .find(|entry| concerns_whole_request(entry.code))
    {
        Some(entry) => Err(entry.code.because(&entry.message)),
        None => Ok(Reply::NothingToDo(to_json(&Results { successful, failed }))),
    }
}

pub(super) fn concerns_whole_request(code: ErrorCode) -> bool {
    use ErrorCode::*;

    matches!(
        code,
        AccessDenied
            | QueueDoesNotExist
            | RequestThrottled
            | ServiceUnavailable
            | SignatureDoesNotMatch
    )
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Entries<T> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> std::result::Result<Self, D::Error> {
        from.deserialize_seq(EntriesVisitor(PhantomData))
    }
}

struct EntriesVisitor<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for EntriesVisitor<T> {
    type Value = Entries<T>;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("an array of entries")
    }

    fn visit_seq<A: SeqAccess<'de>>(
        self,
        mut array: A,
    ) -> std::result::Result<Self::Value, A::Error> {
        let mut entries = Entries {
            kept: Vec::new(),
            surplus: 0,
        };
        while entries.kept.len() < MAX_ENTRIES {
            match array.next_element()? {
                Some(entry) => entries.kept.push(entry),
                None => return Ok(entries),
            }
        }
        while array.next_element::<IgnoredAny>()?.is_some() {
            entries.surplus += 1;
        }
        Ok(entries)
    }
}
