//! The status reports that gRPC proxies send to name servers, and the list of proxies that admin tools get from a name
//! server.

use super::body;
use crate::report::health::Problem;

body! {
    /// A proxy's status: the body of the request `REPORT_PROXY`.
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct ProxyReport: Standard {
        /// The `ip:port` on which the proxy listens.
        addr: String = "addr";
        /// The number of producers and consumers that use the proxy.
        clients: i64 = "clients";
        /// The number of open connections.
        connections: i64 = "connections";
        /// Whether the proxy has been asked to stop.
        is_stopping: bool = "stopping";
        /// The problem that keeps the proxy from serving new clients, if any.
        trouble: Option<String> = "trouble";
        /// The proxy's mini-MQ version.
        version: String = "version";
        warnings: Option<Vec<Problem>> = "warnings";
    }
}

body! {
    /// A proxy as one name server knows it.
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct KnownProxy: Standard {
        /// Whether the proxy stopped reporting without a graceful shutdown.
        is_away: bool = "away";
        /// The proxy's last report.
        report: ProxyReport = "report";
        /// Milliseconds since the proxy's last report.
        silent_ms: i64 = "silentMillis";
    }
}

body! {
    /// The answer to the request `GET_PROXIES`.
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct ProxyList: Standard, large {
        /// All proxies.
        proxies: Vec<KnownProxy> = "proxies";
    }
}
