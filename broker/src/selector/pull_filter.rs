//! Compiles a subscription's expression into a `PullFilter`.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock};

use minimq_protocol::filter::subscription::{ALL, TYPE_SQL92, TagExpression, is_tag_type};
use minimq_protocol::message::RecordRef;
use minimq_sql::{Selector, SelectorError};

use crate::base::Mutex;

/// Compiled selectors are cached because some pulls carry their expression in each request.
const MAX_CACHED_SELECTORS: usize = 1000;
const MAX_CACHE_BYTES: usize = 32 << 20;
const MAX_TAG_LIST_BYTES: usize = 1 << 20;

/// Which messages a pull returns.
#[derive(Debug, Clone)]
pub enum PullFilter {
    /// Everything.
    All,
    /// Messages whose tag has one of these hash codes, which are sorted.
    Tags(Vec<i32>),
    /// Messages for which the selector is true.
    Sql(Arc<Selector>),
}

impl PullFilter {
    /// Pre-filters by the tag hash in a consume queue entry, without reading the message. Always true for an SQL
    /// selector, which needs the message's properties.
    pub fn may_match(&self, tags_code: i64) -> bool {
        match self {
            Self::All | Self::Sql(_) => true,
            // The low 32 bits are the hash; the cast truncates on purpose.
            Self::Tags(codes) => codes.binary_search(&(tags_code as i32)).is_ok(),
        }
    }

    /// Evaluates an SQL selector on a record. Other filters always match here, since tags are compared only by hash, in
    /// `may_match`.
    pub fn matches_record(&self, record: &[u8]) -> bool {
        let Self::Sql(selector) = self else {
            return true;
        };
        RecordRef::parse_slice(record)
            .is_ok_and(|message| selector.matches_properties(message.properties()))
    }
}

/// Compiles a tag or SQL92 expression. With `class_filter` (RocketMQ's class filter mode), a filter server does the
/// filtering, so the broker passes all messages.
///
/// # Errors
/// The expression is invalid.
pub(crate) fn filter_of(
    text: &str,
    expression_type: Option<&str>,
    class_filter: bool,
) -> Result<PullFilter, String> {
    if class_filter {
        return Ok(PullFilter::All);
    }
    if is_tag_type(expression_type) {
        if text.len() > MAX_TAG_LIST_BYTES {
            return Err(format!(
                "a list of tags has at most {MAX_TAG_LIST_BYTES} bytes, not {}",
                text.len()
            ));
        }
        let mut tags = TagExpression::parse(Some(text)).map_err(|error| error.to_string())?;
        tags.codes.sort_unstable();
        return Ok(if tags.takes_all() || text == ALL {
            PullFilter::All
        } else {
            PullFilter::Tags(tags.codes)
        });
    }
    if expression_type != Some(TYPE_SQL92) {
        return Err(format!(
            "expression type \"{:.64}\" is not known",
            expression_type.unwrap_or_default()
        ));
    }
    selector_of(text)
        .map(PullFilter::Sql)
        .map_err(|error| error.to_string())
}

/// Compiles an SQL92 selector, or returns it from the cache. A full cache first evicts the selectors that are not in
/// use, and then, if still full, all of them.
///
/// # Errors
/// The text is not a valid selector.
pub(crate) fn selector_of(text: &str) -> Result<Arc<Selector>, SelectorError> {
    static CACHE: LazyLock<Mutex<HashMap<String, Arc<Selector>>>> = LazyLock::new(Mutex::default);
    if let Some(cached) = CACHE.lock().get(text) {
        return Ok(cached.clone());
    }
    let selector = Arc::new(Selector::parse(text)?);
    let mut cache = CACHE.lock();
    let is_full = |cache: &HashMap<String, Arc<Selector>>| {
        cache.len() >= MAX_CACHED_SELECTORS
            || cache.values().map(|cached| cached.bytes).sum::<usize>() >= MAX_CACHE_BYTES
    };
    if is_full(&cache) {
        cache.retain(|_, selector| Arc::strong_count(selector) > 1);
        if is_full(&cache) {
            cache.clear();
        }
    }
    cache.insert(text.to_owned(), selector.clone());
    Ok(selector)
}
