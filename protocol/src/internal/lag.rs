//! How far consumer groups are behind at one broker.

use std::collections::BTreeMap;

use crate::body::body;

body! {
    /// Body of GET_GROUP_LAGS (31140).
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct LagQuery: Standard {
        /// Only this group.
        group: Option<String> = "group";
        /// Only this topic, and the groups that read it.
        topic: Option<String> = "topic";
    }
}

body! {
    /// Messages per second in the last minute. The lag grows by the difference.
    #[derive(Copy)]
    #[non_exhaustive]
    pub struct Flow: Standard {
        /// Messages that have arrived in the topic.
        in_rate: f64 = "in";
        /// Messages that the group has finished, or that its filter has dropped.
        out_rate: f64 = "out";
    }
}

body! {
    /// A group in all queues of one topic.
    #[non_exhaustive]
    pub struct TopicLag: Standard {
        /// Messages per second that the members have fetched.
        delivery_rate: f64 = "deliveryRate";
        /// `None` until the broker has watched the group for some seconds.
        flow: Option<Flow> = "flow";
        /// Whether a deployed filter may yet drop some of the messages.
        has_deployed_filter: bool = "hasDeployedFilter";
        /// Whether the last members of this stopped group subscribed only other topics.
        is_unsubscribed: bool = "isUnsubscribed";
        /// Messages that are not consumed, including those in flight.
        messages: i64 = "messages";
        /// The number of queues.
        queues: i32 = "queues";
        /// The age of the oldest message that the group's filter keeps. 0 only if there is none; `None` if it is not known.
        time_ms: Option<i64> = "timeMillis";
    }
}

body! {
    /// A group at one broker.
    #[non_exhaustive]
    pub struct GroupReport: Standard {
        /// Whether delivery is switched off.
        is_paused: bool = "isPaused";
        /// The client ids of the members.
        members: Vec<String> = "members";
        /// By topic.
        topics: BTreeMap<String, TopicLag> = "topics";
    }
}

body! {
    /// Answer to GET_GROUP_LAGS.
    #[non_exhaustive]
    pub struct LagReport: Standard, large {
        /// By name.
        groups: BTreeMap<String, GroupReport> = "groups";
    }
}
