//! The command line of `minimq node`, and its validation.

use std::net::IpAddr;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use minimq_broker::BrokerConfig;
use minimq_common::access_address::AccessAddress;
use minimq_common::config::find_key;
use minimq_protocol::gateway::ACCESS_ADDRESS;

use super::key::RotationStep;
use super::peers::{MAX_PORT, PeerList};
use crate::key_values::parse_key_value;
use crate::roles::filter_servers;

#[derive(Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    subcommand_negates_reqs = true,
    after_help = "Example:\n  \
        minimq node key cluster.key                          # once; copy the file to each machine\n  \
        minimq node --peers mq1,mq2,mq3 --key cluster.key    # the same line on each machine"
)]
pub(crate) struct NodeCommand {
    #[command(subcommand)]
    pub(super) action: Option<NodeAction>,
    #[command(flatten)]
    pub(super) options: Options,
}

#[derive(Debug, Subcommand)]
pub(super) enum NodeAction {
    /// Create a cluster's key. Beside it go the certificate of its CA and the account of its first administrator.
    Key {
        /// The key's file. One that exists is not replaced.
        file: PathBuf,
        /// Take one of the three steps that replace the key of a running cluster.
        #[arg(long, value_name = "STEP", value_enum)]
        rotate: Option<RotationStep>,
    },
}

#[derive(Debug, Args)]
#[group(id = "node options")]
pub(super) struct Options {
    /// The machines that keep copies of the same messages, this one included. Give all of them the same list, and add
    /// new ones at its end.
    #[arg(long, value_name = "HOST[:PORT],…", required = true, num_args = 1..)]
    pub(super) peers: Vec<PeerList>,
    /// The cluster's key, from `minimq node key FILE`.
    #[arg(long, value_name = "FILE", conflicts_with = "insecure")]
    pub(super) key: Option<PathBuf>,
    /// Run without a key, and so without users and TLS. Anyone who can connect may do everything.
    #[arg(long)]
    pub(super) insecure: bool,
    /// Make the machines of --peers a further broker set of a cluster. The value is the --peers of that cluster's first
    /// set.
    #[arg(long, value_name = "HOST[:PORT],…", num_args = 1..)]
    pub(super) join: Vec<PeerList>,
    /// Folder for this node's files.
    #[arg(long, value_name = "DIR", default_value = "minimq-data")]
    pub(super) data: PathBuf,
    /// Address to listen on. Default: all addresses, or loopback if all peers are on loopback.
    #[arg(long, value_name = "ADDRESS")]
    pub(super) host: Option<IpAddr>,
    /// Port of the name server, also at each peer that has no port in the list. The other roles use ports up to 19
    /// above it. Default: 9876, with 10909 to 10920 for broker and filter server, and 8081 for the proxy.
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..=i64::from(MAX_PORT)))]
    pub(super) port: Option<u16>,
    /// Cluster file with topics, groups, filters and users. It is applied before the node is ready.
    #[arg(long, value_name = "FILE")]
    pub(super) apply: Option<PathBuf>,
    /// Set a broker key. The option can be repeated.
    #[arg(long = "set", value_name = "KEY=VALUE")]
    set: Vec<String>,
    /// Let consumers upload filters of their own. Filters run in the process that holds the messages and the key.
    #[arg(long)]
    pub(super) allow_filter_uploads: bool,
    /// With 0, the node runs no filters.
    #[arg(
        long,
        value_name = "N",
        default_value_t = filter_servers::DEFAULT_COUNT,
        value_parser = clap::value_parser!(u8).range(0..=1)
    )]
    pub(super) filter_servers: u8,
    /// The address at which RocketMQ's classic clients reach the proxy's port, such as a balancer or a mapped port.
    /// Give all nodes of a set the same one. Its host becomes a name in the certificate.
    #[arg(long, value_name = "HOST:PORT", conflicts_with = "no_proxy")]
    pub(super) advertise: Option<AccessAddress>,
    /// A further name for this node's certificate, by which SDKs reach its proxy: that of a balancer, for instance. The
    /// option can be repeated.
    #[arg(long = "cert-name", value_name = "NAME", requires = "key")]
    pub(super) cert_names: Vec<String>,
    /// Certificate chain of the proxy, PEM, for SDKs that trust only the system's CAs. Default: the node's own.
    #[arg(long, value_name = "FILE", requires_all = ["proxy_key", "key"], conflicts_with = "no_proxy")]
    pub(super) proxy_cert: Option<PathBuf>,
    /// The private key of --proxy-cert, PEM.
    #[arg(long, value_name = "FILE", requires = "proxy_cert")]
    pub(super) proxy_key: Option<PathBuf>,
    /// Do not start the console.
    #[arg(long)]
    pub(super) no_console: bool,
    /// Do not start the proxy for the gRPC SDKs of RocketMQ 5.x.
    #[arg(long)]
    pub(super) no_proxy: bool,
}

impl Options {
    /// Validates the options that do not depend on this machine, before the node waits or writes anything.
    pub(super) fn check(&self) -> Result<(), String> {
        if self.key.is_none() && !self.insecure {
            return Err(
                "a node needs the cluster's key: create it once with `minimq node key cluster.key`, copy that file to \
                 each machine, and add --key cluster.key. To run without users and TLS, add --insecure"
                    .to_owned(),
            );
        }
        if self.insecure {
            refuse_security_variables(&self.set)?;
        }
        if self.allow_filter_uploads && self.filter_servers == 0 {
            return Err(
                "--allow-filter-uploads has no effect without a filter server: leave it out"
                    .to_owned(),
            );
        }
        if let Some(file) = &self.apply {
            std::fs::File::open(file)
                .map_err(|error| format!("--apply: cannot read {}: {error}", file.display()))?;
        }
        for pair in &self.set {
            let (key, _) = parse_key_value(pair)?;
            if find_key::<BrokerConfig>(key).is_none() {
                return Err(format!(
                    "--set {key}: a broker has no such key. `mqbroker --help-keys` lists its keys"
                ));
            }
            if let Some(remedy) = remedy_for_derived(key) {
                return Err(format!("--set {key}: a node derives this key. {remedy}"));
            }
        }
        Ok(())
    }

    /// The broker keys and values from `--set` and `--advertise`.
    pub(super) fn settings(&self) -> impl Iterator<Item = (&str, &str)> {
        let advertised = self
            .advertise
            .as_ref()
            .map(|address| (ACCESS_ADDRESS, address.as_str()));
        self.set
            .iter()
            .filter_map(|pair| parse_key_value(pair).ok())
            .chain(advertised)
    }

    pub(super) fn setting(&self, key: &str) -> Option<&str> {
        self.settings()
            .filter(|(name, _)| *name == key)
            .last()
            .map(|(_, value)| value)
    }

    pub(super) fn has_proxy(&self) -> bool {
        cfg!(feature = "proxy") && !self.no_proxy
    }
}

/// If the node derives this broker key, returns advice on what to use instead of `--set`. A derived key cannot be
/// overridden, because the node's other servers or its peers rely on its value.
pub(super) fn remedy_for_derived(key: &str) -> Option<&'static str> {
    Some(match key {
        "namesrvAddr" | "brokerId" | "enableControllerMode" | "haMasterAddress" => {
            "It follows from --peers and --join"
        }
        "storePathRootDir" | "authConfigPath" => "Choose the folder with --data",
        "bindAddress" => "Use --host",
        "listenPort" => "Use --port",
        "tls.server.certPath" | "tls.server.keyPath" | "tls.server.keyPassword" => {
            "To show SDKs another certificate, use --proxy-cert and --proxy-key"
        }
        // The only `tls.` key that may be set.
        "tls.server.mode" => return None,
        "aclEnable"
        | "aclFile"
        | "accessKey"
        | "secretKey"
        | "authenticationEnabled"
        | "authorizationEnabled"
        | "initAuthenticationUser"
        | "innerClientAuthenticationCredentials"
        | "migrateAuthFromV1Enabled" => {
            "With --key the node has users, and `mqadmin user create` adds more"
        }
        _ if key.starts_with("tls.") => {
            "With --key the node has TLS. To admit clients without it too, set tls.server.mode=permissive"
        }
        _ => return None,
    })
}

/// Fails if an environment variable enables a security feature and no `--set` option does the same. A node ignores
/// these variables, so with `--insecure` the operator would wrongly believe that the node is protected.
fn refuse_security_variables(set_options: &[String]) -> Result<(), String> {
    for (key, secure_value) in [
        ("aclEnable", "true"),
        ("authenticationEnabled", "true"),
        ("authorizationEnabled", "true"),
        ("tls.server.mode", "enforcing"),
        ("tls.server.need.client.auth", "require"),
        ("tls.server.authClient", "true"),
    ] {
        let name = minimq_common::config::environment_name(key);
        let pair = format!("{key}={secure_value}");
        let is_set_in_environment =
            std::env::var(&name).is_ok_and(|value| value.trim().eq_ignore_ascii_case(secure_value));
        if is_set_in_environment && !set_options.contains(&pair) {
            let remedy = match remedy_for_derived(key) {
                Some(_) => "use --key instead of --insecure, or unset the variable".to_owned(),
                None => format!("add --set {pair}"),
            };
            return Err(format!("{name} has no effect on this program: {remedy}"));
        }
    }
    Ok(())
}
