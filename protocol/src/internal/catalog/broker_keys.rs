//! Extensions to RocketMQ's requests that update (25) and read (26) a broker's configuration: setting keys for a whole
//! cluster, and reporting where each value comes from.

use std::collections::BTreeMap;

use crate::body::body;

/// A header field of the update request. If present, the keys are stored in the catalog (the cluster-wide settings). A
/// key with an empty value is removed from it.
pub const CLUSTER_FIELD: &str = "catalogKeys";
/// A header field of the read request. If present, the answer is [`KeyOrigins`], and carries this field too.
pub const ORIGINS_FIELD: &str = "keyOrigins";

body! {
    /// The keys of a broker that differ from their defaults, or that a request has set.
    #[non_exhaustive]
    pub struct KeyOrigins: Standard {
        /// Where each value comes from, in words for operators.
        origins: BTreeMap<String, String> = "origins";
        /// Keys that were changed at run time, but will lose that change when the broker restarts. Each value names the
        /// source that wins at startup, such as the command line.
        overridden_at_start: BTreeMap<String, String> = "overriddenAtStart";
    }
}
