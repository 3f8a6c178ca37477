//! The request and answer for the lag of a broker's consumer groups, as a message count and as a time.

use std::collections::BTreeMap;

use crate::body::body;

body! {
    /// Body of the request `GET_GROUP_LAGS` (code 31140). Each field that is set narrows the report.
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct LagQuery: Standard {
        group: Option<String> = "group";
        topic: Option<String> = "topic";
    }
}

body! {
    /// The rates of production and consumption over the last minute, in messages per second. The lag grows by their
    /// difference.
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
    /// The lag of one group over all queues of one topic.
    #[non_exhaustive]
    pub struct TopicLag: Standard {
        /// Messages per second that the members have fetched.
        delivery_rate: f64 = "deliveryRate";
        /// The rates at which messages arrive and are consumed. `None` until the broker has observed the group for some
        /// seconds.
        flow: Option<Flow> = "flow";
        /// Whether the group has no member, but a worker still has time to finish a message. A worker over HTTP is a
        /// member only for a while after its last request.
        has_busy_worker: bool = "hasBusyWorker";
        /// Whether the group has a deployed filter, which may yet drop some of the counted messages.
        has_deployed_filter: bool = "hasDeployedFilter";
        /// How long the group has been idle, as seen by this master: without members, consumption or a move of its
        /// offsets.
        idle_ms: Option<i64> = "idleMillis";
        /// Whether the group is offline, and its most recent members did not subscribe to this topic.
        is_unsubscribed: bool = "isUnsubscribed";
        /// The number of unconsumed messages, including those delivered but not yet acknowledged.
        messages: i64 = "messages";
        queues: i32 = "queues";
        /// The age of the oldest unconsumed message that passes the group's filter. 0 only if there is no such message;
        /// `None` if the age is unknown.
        time_ms: Option<i64> = "timeMillis";
    }
}

body! {
    /// The members and the lag of one group at one broker.
    #[non_exhaustive]
    pub struct GroupReport: Standard {
        /// Whether delivery is switched off.
        is_paused: bool = "isPaused";
        /// The client ids of the members.
        members: Vec<String> = "members";
        topics: BTreeMap<String, TopicLag> = "topics";
    }
}

body! {
    /// Answer to GET_GROUP_LAGS.
    #[non_exhaustive]
    pub struct LagReport: Standard, large {
        groups: BTreeMap<String, GroupReport> = "groups";
    }
}

body! {
    /// Answer to `GET_GROUP_BACKLOG` (31143): what one group has not finished in one topic.
    #[derive(Copy, Eq)]
    #[non_exhaustive]
    pub struct GroupBacklog: Standard {
        /// The group's unhandled dead letters, from any topic.
        dead: i64 = "dead";
        /// Messages that were retried or given back, and are not due yet.
        delayed: i64 = "delayed";
        /// Messages that a consumer has, and still has time to finish.
        in_flight: i64 = "inFlight";
        /// The age of the oldest message that waits or is in flight. 0 if there is none.
        oldest_age_ms: i64 = "oldestAgeMillis";
        /// Messages that wait for a consumer, including those that a filter has yet to drop.
        waiting: i64 = "waiting";
    }
}
