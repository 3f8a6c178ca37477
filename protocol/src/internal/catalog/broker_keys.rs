//! What requests 25 and 26 can do beyond RocketMQ's: set keys for a whole cluster, and say where values come from.

use std::collections::BTreeMap;

use crate::body::body;

/// In request 25, with any value: the keys go into the catalog. An empty value takes its key out.
pub const CLUSTER_FIELD: &str = "catalogKeys";
/// In request 26, with any value: the answer is [`KeyOrigins`], and has this field too.
pub const ORIGINS_FIELD: &str = "keyOrigins";

body! {
    /// The keys of a broker that differ from their defaults, or that a request has set.
    #[non_exhaustive]
    pub struct KeyOrigins: Standard {
        /// Where each value comes from, in words for operators.
        origins: BTreeMap<String, String> = "origins";
        /// The keys whose changes end at the next start, each with the source that overrides the change.
        overridden_at_start: BTreeMap<String, String> = "overriddenAtStart";
    }
}
