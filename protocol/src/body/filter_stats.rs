//! Statistics of a filter server: the answer to `GET_FILTER_STATS`, a request that only mini-MQ has.

use super::body;

body! {
    /// Statistics of one filter: one module that one group uses for one topic. `received` is `matched` + `dropped` +
    /// `failed`.
    #[derive(Eq)]
    pub struct FilterStats: Standard {
        /// The filter's name, as given when its module was uploaded.
        class_name: String = "className";
        /// Consumer group.
        consumer_group: String = "consumerGroup";
        /// Messages that the filter dropped.
        dropped: i64 = "dropped";
        /// Messages on which the filter failed.
        failed: i64 = "failed";
        /// Failures since the last success.
        failures_in_a_row: i64 = "failuresInARow";
        /// SHA-256 of the uploaded module, in hexadecimal.
        hash: String = "hash";
        /// The last failure, with the message's offset.
        last_error: Option<String> = "lastError";
        /// Messages that the filter kept.
        matched: i64 = "matched";
        /// Memory of the filter's WebAssembly instance in bytes; 0 without an instance.
        memory: i64 = "memory";
        /// Size of the module in bytes.
        module_size: i64 = "moduleSize";
        /// Median time for a message, ns.
        p50_nanos: i64 = "p50Nanos";
        /// 99th percentile of the time for a message, ns.
        p99_nanos: i64 = "p99Nanos";
        /// Messages that the filter was called for.
        received: i64 = "received";
        /// One of:
        /// - `active`: the filter runs normally.
        /// - `backing off`: the filter has recently timed out.
        /// - `failing`: the filter has failed at least 20 times in a row, or a queue is stuck at one message.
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
        /// That broker's name. `None` until the filter server has registered with the broker.
        broker_name: Option<String> = "brokerName";
        /// One entry for each filter in use.
        filters: Vec<FilterStats> = "filters";
        /// Total memory of all WebAssembly instances, in bytes.
        instance_memory: i64 = "instanceMemory";
        /// The number of live WebAssembly instances.
        instances: i64 = "instances";
        /// Pulls in flight.
        pulls: i64 = "pulls";
    }
}
