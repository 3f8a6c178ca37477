//! JSON bodies for inspecting the entries of a consume queue, and for validating a subscription. An entry may have an
//! *extension unit* in a separate file, with data for filtering.

use super::{SubscriptionData, body};

body! {
    /// One consume queue entry.
    #[derive(Eq)]
    pub struct ConsumeQueueData: Fastjson {
        /// The Bloom filter bitmap of the SQL filters that matched the message, as text.
        bit_map: Option<String> = "bitMap";
        /// Whether the message matches the subscription.
        eval: bool = "eval";
        /// The extension unit as JSON text.
        extend_data_json: Option<String> = "extendDataJson";
        /// What went wrong with this entry.
        msg: Option<String> = "msg";
        /// Offset in the commit log.
        physic_offset: i64 = "physicOffset";
        /// Length of the record, bytes.
        physic_size: i32 = "physicSize";
        /// The position of the extension unit in its file if there is one, and otherwise the hash of the tag.
        tags_code: i64 = "tagsCode";
    }
}

body! {
    /// Answer to QUERY_CONSUME_QUEUE (321).
    #[derive(Eq)]
    pub struct QueryConsumeQueueResponseBody: Fastjson {
        /// The group's filter as text.
        filter_data: Option<String> = "filterData";
        /// The queue offset after the queue's last entry.
        max_queue_index: i64 = "maxQueueIndex";
        /// The queue offset of the queue's first entry.
        min_queue_index: i64 = "minQueueIndex";
        /// The entries.
        queue_data: Option<Vec<ConsumeQueueData>> = "queueData", default Some(Vec::new());
        /// The group's subscription, if there is one.
        subscription_data: Option<SubscriptionData> = "subscriptionData";
    }
}

body! {
    /// Request CHECK_CLIENT_CONFIG (46).
    #[derive(Eq)]
    pub struct CheckClientRequestBody: Fastjson {
        /// Client id.
        client_id: String = "clientId";
        /// Consumer group.
        group: String = "group";
        /// The subscription to check; without one there is nothing to check.
        subscription_data: Option<SubscriptionData> = "subscriptionData";
    }
}
