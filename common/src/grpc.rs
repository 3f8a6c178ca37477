//! The keys of a proxy that a broker knows too, for the proxy that may run inside it.

use crate::config::ByteSize;

crate::config! {
    /// The port and the limits of a proxy.
    pub struct GrpcKeys {
        /// Port of the proxy for the gRPC SDKs; 0 takes a free one. A broker has a proxy only with `--enable-proxy`.
        port: u16 = 8081, "grpcServerPort";
        /// Maximum number of connections at the proxy, and of producers and consumers behind them.
        max_connections: usize = 10_000, "grpcMaxConnections", range(1..=1_000_000);
        /// Maximum number of open calls on one connection to the proxy.
        max_streams: usize = 2_000, "grpcMaxConcurrentCallsPerConnection", range(1..=1_000_000);
        /// Maximum number of calls that wait for messages at the proxy.
        max_waiting: usize = 100_000, "grpcMaxWaitingReceives", range(1..=10_000_000);
        /// Maximum total size of the requests that the proxy has not answered yet, with unpacked bodies. Responses that clients
        /// have not read yet may have as much again.
        max_pending_bytes: ByteSize = ByteSize::mib(256), "grpcMaxPendingBytes", range(ByteSize(1 << 16)..=ByteSize(1 << 40));
    }
}
