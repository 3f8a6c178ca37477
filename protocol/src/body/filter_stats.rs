//! Statistics of a filter server, the process that runs consumers' WebAssembly message filters for a broker: the answer
//! to GET_FILTER_STATS, which only mini-MQ has.

use super::body;

body! {
    /// Statistics of one filter: one module that one group uses for one topic. `received` is `matched` + `dropped` +
    /// `failed`.
    #[derive(Eq)]
    pub struct FilterStats: Standard {
        /// Name given at the upload.
        class_name: String = "className";
        /// Consumer group.
        consumer_group: String = "consumerGroup";
        /// Messages that the filter dropped.
        dropped: i64 = "dropped";
        /// Messages on which the filter failed.
        failed: i64 = "failed";
        /// Failures since the last success.
        failures_in_a_row: i64 = "failuresInARow";
        /// SHA-256 of the upload, hexadecimal.
        hash: String = "hash";
        /// The last failure, with the message's offset.
        last_error: Option<String> = "lastError";
        /// Messages that the filter kept.
        matched: i64 = "matched";
        /// Memory of the filter's WebAssembly instance in bytes; 0 without an instance.
        memory: i64 = "memory";
        /// Bytes of the module.
        module_size: i64 = "moduleSize";
        /// Median time for a message, ns.
        p50_nanos: i64 = "p50Nanos";
        /// 99th percentile of the time for a message, ns.
        p99_nanos: i64 = "p99Nanos";
        /// Messages that the filter was called for.
        received: i64 = "received";
        /// `active`, `backing off` (timed out a moment ago) or `failing` (20 failures in a row and more, or a queue that cannot get past a message).
        state: String = "state";
        /// Topic.
        topic: String = "topic";
        /// The number of connections that have uploaded this filter.
        users: i64 = "users";
    }
}

body! {
    /// Answer to GET_FILTER_STATS.
    #[derive(Eq)]
    pub struct FilterServerStats: Standard {
        /// Address of the broker that the filter server serves.
        broker_addr: String = "brokerAddr";
        /// That broker's name; nothing before the first registration.
        broker_name: Option<String> = "brokerName";
        /// The filters, by topic and group.
        filters: Vec<FilterStats> = "filters";
        /// Bytes of all instances' memories.
        instance_memory: i64 = "instanceMemory";
        /// Instances alive.
        instances: i64 = "instances";
        /// Pulls in flight.
        pulls: i64 = "pulls";
    }
}
