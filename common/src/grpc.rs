//! Configuration keys and command-line options of the gRPC proxy. They are in this crate because a broker can embed a
//! proxy.

use std::ffi::OsString;
use std::net::IpAddr;
use std::path::PathBuf;

use crate::acl::Network;
use crate::config::{ByteSize, Reading, Value};

/// The line that RocketMQ's proxy prints once it has started. This proxy prints it too, because start scripts and test
/// containers wait for it.
pub const PROXY_STARTED: &str = "rocketmq-proxy startup successfully";

crate::config! {
    /// The port and the limits of a proxy.
    pub struct GrpcKeys {
        /// Port of the proxy, for the gRPC SDKs and for classic clients; 0 takes a free one. A broker has a proxy only
        /// with `--enable-proxy`.
        port: u16 = 8081, "grpcServerPort";
        /// Whether the proxy's port also takes the classic protocol, including the requests of `mqadmin`.
        gateway_enable: bool = true, "gatewayEnable";
        /// Whether the proxy's port also takes sends and receives over HTTP.
        http_enable: bool = true, "httpEnable";
        /// Whether it also serves clients of Amazon's SQS, unless `httpEnable` is false.
        sqs_enable: bool = true, "sqsEnable";
        /// Whether HTTP clients on other machines may send their passwords without TLS, as behind a balancer that ends
        /// TLS.
        http_plain_passwords: bool = false, "httpAllowPasswordsWithoutTls";
        /// Addresses or CIDR blocks of balancers, separated by commas. Their connections to the proxy must begin with a
        /// header of the PROXY protocol, which names the client.
        balancers: Networks = Networks::default(), "grpcProxyProtocolFrom";
        /// How long the proxy still serves after SIGTERM, while its health checks fail.
        drain_ms: u64 = 2_000, "grpcDrainMillis", range(0..=600_000);
        /// How long open calls may take after the proxy has closed its port.
        shutdown_s: u64 = 3, "grpcShutdownTimeSeconds", range(0..=600);
        /// Maximum number of connections at the proxy, and of producers and consumers behind them.
        max_connections: usize = 10_000, "grpcMaxConnections", range(1..=1_000_000);
        /// `true` keeps the namespaces of SDK clients apart: topic or group `A` of namespace `N` is `N%A` at the brokers.
        /// `false` ignores them. Without a value, a client with a namespace is refused.
        enable_namespaces: Option<bool> = None, "grpcEnableNamespaces";
        /// Maximum number of open calls on one connection to the proxy.
        max_streams: usize = 2_000, "grpcMaxConcurrentCallsPerConnection", range(1..=1_000_000);
        /// Maximum number of calls that wait for messages at the proxy.
        max_waiting: usize = 100_000, "grpcMaxWaitingReceives", range(1..=10_000_000);
        /// Maximum total size of the requests that the proxy has not answered yet, with unpacked bodies. Responses that
        /// clients have not read yet may have as much again.
        max_pending_bytes: ByteSize = ByteSize::mib(256), "grpcMaxPendingBytes",
            range(ByteSize(1 << 16)..=ByteSize(1 << 40));
    }
}

/// A list of addresses and CIDR blocks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Networks(Vec<Network>);

impl Networks {
    /// Whether any network in the list contains this address.
    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.iter().any(|network| network.contains(address))
    }
}

impl Value for Networks {
    const EXPECTED: &'static str = "addresses or CIDR blocks, as in 10.0.0.7,10.1.0.0/16";

    fn parse(text: &str, _: Reading) -> Result<Self, String> {
        let items = minimq_protocol::text::address_list(text);
        let networks: Result<_, _> = items.map(Network::parse).collect();
        networks.map(Self).map_err(|_| Self::EXPECTED.to_owned())
    }

    fn show(&self) -> Option<String> {
        let items: Vec<String> = self.0.iter().map(Network::to_string).collect();
        (!items.is_empty()).then(|| items.join(","))
    }
}

/// Where a proxy runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum ProxyMode {
    /// In a process of its own
    Cluster,
    /// In one process with a broker
    Local,
}

/// The options of RocketMQ's `ProxyStartup`.
#[derive(Debug, clap::Args)]
pub struct ProxyOptions {
    /// RocketMQ's rmq-proxy.json; also -pc
    #[arg(long = "proxyConfigPath", value_name = "FILE")]
    pub json_file: Option<PathBuf>,

    /// Where the proxy runs; also -pm
    #[arg(long = "proxyMode", value_name = "MODE", ignore_case = true)]
    pub mode: Option<ProxyMode>,
}

/// Rewrites RocketMQ's two-letter options (`-pc`, `-pm`, `-bc`) as long options, each with its value as a separate
/// argument. clap would parse `-pc` as `-p -c`.
pub fn with_long_options(arguments: impl IntoIterator<Item = OsString>) -> Vec<OsString> {
    let mut rewritten = Vec::new();
    for argument in arguments {
        let mut name_and_value = argument.to_str().unwrap_or_default().splitn(2, '=');
        let long = match name_and_value
            .next()
            .and_then(|name| name.strip_prefix('-'))
            .map(|name| name.trim_start_matches('-'))
        {
            Some("pc" | "proxyConfigPath") => "--proxyConfigPath",
            Some("pm" | "proxyMode") => "--proxyMode",
            Some("bc" | "brokerConfigPath") => "--brokerConfigPath",
            _ => {
                rewritten.push(argument);
                continue;
            }
        };
        rewritten.push(long.into());
        rewritten.extend(name_and_value.map(OsString::from));
    }
    rewritten
}
