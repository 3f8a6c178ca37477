//! The proxy's fixed timeouts and intervals.

use std::time::Duration;

/// Periods and time limits that only tests change.
#[derive(Debug, Clone, Copy)]
pub struct Timings {
    /// The default and maximum timeout of a call.
    pub max_call_timeout: Duration,
    /// How long the proxy keeps trying an HTTP request at the brokers, not counting a receive's wait for messages. It
    /// is longer than a failover.
    pub http_timeout: Duration,
    /// An HTTP/1.1 connection ends unless the headers of a request arrive within this time of the last answer. It is
    /// longer than the 60 s for which common balancers keep an idle connection.
    pub http_idle: Duration,
    /// While an HTTP client makes requests, the proxy renews the client's registration at the brokers this often.
    pub http_heartbeat: Duration,
    /// A call ends this long before the client gives up, so that the client learns the reason.
    pub deadline_margin: Duration,
    /// The pause before a request to a broker is repeated.
    pub retry_backoff: Duration,
    /// The time limit for reading a call's request.
    pub request_read_timeout: Duration,
    /// The timeout of a request that is cheap to give up, because another broker can answer it or it is sent again
    /// later. The gateway also uses it for short waits, such as closing a connection.
    pub short_timeout: Duration,
    /// The longest wait of a receive for messages.
    pub max_receive_wait: Duration,
    /// A receive stops waiting for messages this long before its deadline.
    pub receive_margin: Duration,
    /// The duration of one long poll, if a receive polls only one broker.
    pub poll: Duration,
    /// The duration of one long poll, if a receive polls several brokers in turn.
    pub short_poll: Duration,
    /// A broker counts as failed if it has not answered this long after the end of a poll's duration.
    pub poll_grace: Duration,
    /// How long the proxy waits for a poll's answer, even if the receive has ended. Messages that arrive after the
    /// receive has ended are handed back to the broker.
    pub late_poll_answer: Duration,
    /// A route in use is fetched again after this time, and so are the list of all masters and the settings of a queue.
    pub route_refresh: Duration,
    /// A failed call fetches its topic's route again. Calls that fail within this time of each other share one fetch.
    pub shared_fetch: Duration,
    /// The timeout of a request to one name server.
    pub name_server_timeout: Duration,
    /// The proxy is not ready if no master answers its probe within this time.
    pub probe_timeout: Duration,
    /// A broker that has failed is avoided for this long, where there is a choice.
    pub broker_avoidance: Duration,
    /// A broker set whose master is down stays in cached routes for this long. An unused route stays in the cache for
    /// the same time.
    pub route_retention: Duration,
    /// The pause between two reports to the name servers.
    pub report_interval: Duration,
    /// A client that watches the proxy's health learns of a change within this time.
    pub health_watch: Duration,
    /// The pause after a failure to accept a connection, for example because the process has no file descriptors left.
    pub accept_backoff: Duration,
    /// The time within which a new connection must send its first byte and complete its TLS handshake.
    pub handshake: Duration,
    /// After this long without a call, a connection is closed, and a client loses its slot. The proxy may take up to
    /// twice as long to notice.
    pub idle: Duration,
    /// A session is kept for this long after its connection ends. The SDKs send a heartbeat at least every 30 s.
    pub linger: Duration,
    /// A silent connection gets a ping after this time, and must answer within the same time.
    pub ping: Duration,
    /// How long calls in flight may take to finish when the proxy closes a connection that is idle or beyond the
    /// connection limit. The SDKs' call timeout is 3 s.
    pub drain: Duration,
    /// A connection is closed if a response is not read for this long. The proxy may take up to twice as long to
    /// notice.
    pub response_read_timeout: Duration,
    /// Free memory is given back to the system when the load has been low for this long.
    pub memory_release: Duration,
    /// The minimum time between two identical warnings about connections.
    pub warning_interval: Duration,
    /// Health warns for this long of a connection that was refused for the PROXY protocol. It is longer than the
    /// interval at which balancers check.
    pub header_refusal_memory: Duration,
    /// The duration of the long poll by which the proxy learns that a client's rights were revoked.
    pub rights_watch: Duration,
    /// The pause between two long polls for revoked rights. Also the interval for checking whether a connection must be
    /// closed because all its clients were refused.
    pub rights_pause: Duration,
    /// After a client's first settings are refused, its `QueryRoute` calls get the same refusal for this long.
    pub start_refusal_lifetime: Duration,
    /// The time for one attempt to answer a client's settings.
    pub settings_attempt: Duration,
    /// The backoff between attempts to answer a client's settings.
    pub settings_backoff: Duration,
    /// The Node.js SDK misses settings that arrive before it has fetched all its routes. So the proxy sends it the
    /// initial settings again after each of these pauses.
    pub settings_repeats: [Duration; 3],
    /// While the gateway has clients, it asks a name server for the masters this often.
    pub topology_poll: Duration,
    /// The gateway queues requests for this long while it reaches no master. RocketMQ's producers time out a send after
    /// 3 s.
    pub failover_wait: Duration,
    /// A classic client that sends nothing for this long after its last answer probably has no request in flight, so
    /// its connection can be closed safely.
    pub quiet_period: Duration,
    /// At shutdown, the gateway waits this long for a client to be silent for `quiet_period`. Then the gateway holds
    /// back the answers, so that the client stops sending, and waits as long again. Finally it stops reading requests.
    pub stop_stage: Duration,
}

impl Timings {
    /// The default timings, each multiplied by `factor`.
    pub fn scaled(factor: f64) -> Self {
        let millis = |millis| Duration::from_millis(millis).mul_f64(factor);
        let seconds = |seconds| Duration::from_secs(seconds).mul_f64(factor);
        Self {
            max_call_timeout: seconds(60),
            http_timeout: seconds(10),
            http_idle: seconds(75),
            http_heartbeat: seconds(10),
            deadline_margin: millis(100),
            retry_backoff: millis(50),
            request_read_timeout: seconds(30),
            short_timeout: seconds(1),
            max_receive_wait: seconds(20),
            receive_margin: seconds(1),
            poll: seconds(3),
            short_poll: millis(200),
            poll_grace: seconds(2),
            late_poll_answer: seconds(30),
            route_refresh: seconds(5),
            shared_fetch: millis(100),
            name_server_timeout: seconds(1),
            probe_timeout: seconds(5),
            broker_avoidance: seconds(5),
            route_retention: seconds(600),
            report_interval: seconds(5),
            health_watch: seconds(1),
            accept_backoff: millis(200),
            handshake: seconds(10),
            idle: seconds(120),
            linger: seconds(40),
            ping: seconds(30),
            drain: seconds(3),
            response_read_timeout: seconds(60),
            memory_release: seconds(1),
            warning_interval: seconds(60),
            header_refusal_memory: seconds(60),
            rights_watch: seconds(30),
            rights_pause: millis(500),
            start_refusal_lifetime: seconds(10),
            settings_attempt: seconds(5),
            settings_backoff: millis(500),
            settings_repeats: [200, 800, 2000].map(millis),
            topology_poll: millis(200),
            failover_wait: millis(2500),
            quiet_period: millis(30),
            stop_stage: millis(300),
        }
    }
}

impl Default for Timings {
    fn default() -> Self {
        Self::scaled(1.0)
    }
}
