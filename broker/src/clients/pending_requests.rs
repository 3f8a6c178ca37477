//! Limits the total memory of requests that wait at the broker, such as long polls, to `maxPendingRequestBytes`.

use std::sync::{Arc, Weak};

use minimq_common::byte_count::{ByteCount, Charge};
use minimq_protocol::code::response;

use crate::base::{HashMap, Mutex, Refusal};
use crate::config::BrokerConfig;
use crate::selector::PullFilter;

/// Requests up to this size are exempt from the byte limit, and other settings limit their number. Without the
/// exemption, a few large requests could use up the limit and lock out ordinary pulls and admin requests.
const MAX_EXEMPT_BYTES: usize = 2 << 10;

/// Counts a request's bytes against the limit until it is dropped. Holds `None` for an exempt request.
#[derive(Default)]
pub(crate) struct Admission(Option<Arc<Charge>>);

#[derive(Default)]
pub(crate) struct PendingRequests {
    bytes: ByteCount,
    /// The charge for each selector (a compiled SQL filter), by the selector's memory address. Requests with the same
    /// expression share one selector, which is charged once.
    selectors: Mutex<HashMap<usize, Weak<Charge>>>,
}

impl PendingRequests {
    /// Reserves `bytes` for a request, or refuses it with `SYSTEM_BUSY`.
    pub(crate) fn admit(&self, bytes: usize, config: &BrokerConfig) -> Result<Admission, Refusal> {
        if bytes <= MAX_EXEMPT_BYTES {
            return Ok(Admission::default());
        }
        let limit = config.max_pending_request_bytes.0;
        let mut charge = self.bytes.charge(0);
        if charge.try_add(bytes, limit) {
            return Ok(Admission(Some(Arc::new(charge))));
        }
        let why = format!(
            "the requests that wait at the broker would take more than {limit} bytes (maxPendingRequestBytes): try \
             again later"
        );
        Err(Refusal::new(response::SYSTEM_BUSY, why))
    }

    /// Reserves the memory of a filter that came with a request and stays allocated while the request waits.
    pub(crate) fn admit_filter(
        &self,
        filter: &PullFilter,
        config: &BrokerConfig,
    ) -> Result<Admission, Refusal> {
        let selector = match filter {
            PullFilter::Tags(tag_hashes) => {
                return self.admit(tag_hashes.capacity() * size_of::<i32>(), config);
            }
            PullFilter::Sql(selector) if selector.bytes > MAX_EXEMPT_BYTES => selector,
            PullFilter::Sql(_) | PullFilter::All => return Ok(Admission::default()),
        };
        let address = Arc::as_ptr(selector).addr();
        let mut selectors = self.selectors.lock();
        if let Some(shared) = selectors.get(&address).and_then(Weak::upgrade) {
            return Ok(Admission(Some(shared)));
        }
        let admission = self.admit(selector.bytes, config)?;
        // Before the map grows, remove the selectors that no request uses any more.
        if selectors.len() == selectors.capacity() {
            selectors.retain(|_, charge| charge.strong_count() > 0);
            // Leave as many free slots as used ones, so that this sweep stays rare.
            let in_use = selectors.len();
            selectors.reserve(in_use);
        }
        if let Admission(Some(charge)) = &admission {
            selectors.insert(address, Arc::downgrade(charge));
        }
        Ok(admission)
    }
}
