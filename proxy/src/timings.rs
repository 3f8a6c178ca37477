//! The periods and time limits of the proxy that no configuration key sets.

use std::time::Duration;

/// Periods and time limits that only tests change.
#[derive(Debug, Clone, Copy)]
pub struct Timings {
    /// The timeout of a call that names none, and the longest that a call gets.
    pub longest_call: Duration,
    /// A call ends this long before the client gives up, so that the client learns the reason.
    pub deadline_margin: Duration,
    /// The pause before a request to a broker is repeated.
    pub retry_pause: Duration,
    /// The time in which a request has to arrive.
    pub request_read: Duration,
    /// The timeout of a request that other brokers can answer too, or that is repeated anyway.
    pub short_request: Duration,
    /// The longest wait of a receive for messages.
    pub longest_receive: Duration,
    /// What is left of the client's time when that wait ends.
    pub receive_margin: Duration,
    /// The length of a poll at the only broker of a receive.
    pub poll: Duration,
    /// The length of a poll at each of several brokers.
    pub short_poll: Duration,
    /// A broker that answers a poll this much too late counts as failed.
    pub poll_grace: Duration,
    /// The answer to a poll is still expected for this long, because its messages have to be given back.
    pub late_poll_answer: Duration,
    /// A route in use is fetched again after this time, and so is the list of all masters.
    pub route_refresh: Duration,
    /// All calls that fail within this time share one fetch of the route.
    pub shared_fetch: Duration,
    /// The time of one name server to answer.
    pub name_server_answer: Duration,
    /// The proxy is not ready if no master answers its probe within this time.
    pub probe_answer: Duration,
    /// A broker that has failed is avoided for this long, where there is a choice.
    pub broker_avoidance: Duration,
    /// A broker that has left the cluster keeps its place in routes for this long, and an unused route is kept as long.
    pub route_retention: Duration,
    /// The pause between two reports to the name servers.
    pub report: Duration,
    /// A client that watches the proxy's health learns of a change within this time.
    pub health_watch: Duration,
    /// The pause after accepting has failed, for example because the process has no file descriptors left.
    pub accept_pause: Duration,
    /// The time for the first byte of a connection and its TLS handshake.
    pub handshake: Duration,
    /// A connection is closed after this long without a call, and a client is forgotten. Both can take up to twice as long.
    pub idle: Duration,
    /// A client is remembered for this long after the end of a connection. The SDKs send a heartbeat at least every 30 s.
    pub linger: Duration,
    /// A silent connection gets a ping after this time, and has as long again to answer.
    pub ping: Duration,
    /// The time for open calls when an unused or surplus connection is to close. The SDKs give a call 3 s.
    pub drain: Duration,
    /// A connection is closed if a response is not read for this long. That can take up to twice as long.
    pub response_read: Duration,
    /// Free memory is given back to the system when the load has been low for this long.
    pub memory_release: Duration,
    /// The least time between two equal warnings about connections.
    pub warning_interval: Duration,
    /// A broker holds the request that watches a client's rights for this long.
    pub rights_watch: Duration,
    /// The pause between two such requests, and between two looks whether a refused connection has to make room.
    pub rights_pause: Duration,
    /// A refusal of a client's first settings also answers its requests for routes for this long.
    pub start_refusal: Duration,
    /// The time for one attempt to answer a client's settings.
    pub settings_attempt: Duration,
    /// The pause before the next attempt.
    pub settings_pause: Duration,
    /// The SDK for Node.js misses settings that come before its last route. So it gets the first ones again after these pauses.
    pub settings_repeats: [Duration; 3],
    /// While the gateway has clients, it asks a name server for the masters this often.
    pub topology_poll: Duration,
    /// The gateway holds requests for this long while it reaches no master. Stock producers give a send 3 s.
    pub hold: Duration,
    /// A classic client that is silent for this long after its last answer probably has no request on the way.
    pub quiet: Duration,
    /// How long a gateway that stops waits for such a moment, before it tries harder.
    pub stop_stage: Duration,
}

impl Timings {
    /// The usual timings, each multiplied by `factor`.
    pub fn scaled(factor: f64) -> Self {
        let millis = |millis| Duration::from_millis(millis).mul_f64(factor);
        let seconds = |seconds| Duration::from_secs(seconds).mul_f64(factor);
        Self {
            longest_call: seconds(60),
            deadline_margin: millis(100),
            retry_pause: millis(50),
            request_read: seconds(30),
            short_request: seconds(1),
            longest_receive: seconds(20),
            receive_margin: seconds(1),
            poll: seconds(3),
            short_poll: millis(200),
            poll_grace: seconds(2),
            late_poll_answer: seconds(30),
            route_refresh: seconds(5),
            shared_fetch: millis(100),
            name_server_answer: seconds(1),
            probe_answer: seconds(5),
            broker_avoidance: seconds(5),
            route_retention: seconds(600),
            report: seconds(5),
            health_watch: seconds(1),
            accept_pause: millis(200),
            handshake: seconds(10),
            idle: seconds(120),
            linger: seconds(40),
            ping: seconds(30),
            drain: seconds(3),
            response_read: seconds(60),
            memory_release: seconds(1),
            warning_interval: seconds(60),
            rights_watch: seconds(30),
            rights_pause: millis(500),
            start_refusal: seconds(10),
            settings_attempt: seconds(5),
            settings_pause: millis(500),
            settings_repeats: [200, 800, 2000].map(millis),
            topology_poll: millis(200),
            hold: millis(2500),
            quiet: millis(30),
            stop_stage: millis(300),
        }
    }
}

impl Default for Timings {
    fn default() -> Self {
        Self::scaled(1.0)
    }
}
