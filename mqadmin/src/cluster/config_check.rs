//! `mqadmin configCheck`. Given a file, it runs the matching server program with `-t` to validate the file. Otherwise
//! it compares the settings of the running brokers, and reports inconsistencies.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use clap::{Args, ValueEnum};
use minimq_common::properties_file::PropertiesFile;
use minimq_ops::connection::context::{BrokerAddress, Context};
use minimq_ops::failure::{Failure, cannot};
use minimq_ops::options::values::{refuse_without, variant};
use minimq_ops::output::report::{Colour, Report};
use minimq_ops::output::text;
use minimq_ops::queries::brokers::config;
use minimq_protocol::report::health::NEEDS_NO_SLAVE;
use serde_json::json;

use crate::syntax::command::{CommandSpec, Outcome, Run};

pub(crate) const COMMANDS: &[CommandSpec] = &[CommandSpec {
    name: "configCheck",
    about: "Check a configuration file, or compare the settings of a running cluster",
    example: "configCheck conf/broker.conf",
    confirmation: None,
    run: &Run::of(check),
}];

#[derive(Args)]
struct ConfigCheckArgs {
    /// The properties file to check; without it, compares the running cluster's settings
    file: Option<String>,
    /// The file's role: broker, namesrv, filtersrv or proxy; by default inferred from its keys
    #[arg(long, value_parser = variant::<Role>)]
    role: Option<Role>,
    /// Without a file: only this cluster
    #[arg(short, long = "clusterName", conflicts_with = "file")]
    cluster: Option<String>,
}

async fn check(cx: &Context, args: &ConfigCheckArgs) -> Outcome {
    let has_role_without_file = args.role.is_some() && args.file.is_none();
    refuse_without(has_role_without_file, "--role", "FILE")?;
    match args.file.as_deref() {
        Some(path) => check_file(args, path),
        None => compare_running_brokers(cx, args).await,
    }
}

/// The kind of server that a file is for.
#[derive(Clone, Copy, ValueEnum)]
enum Role {
    Broker,
    Namesrv,
    Filtersrv,
    Proxy,
}

impl Role {
    fn guess_from_keys(file: &PropertiesFile) -> Self {
        let has = |key| file.get(key).is_some();
        if has("connectWhichBroker") {
            Self::Filtersrv
        } else if has("kvConfigPath") || has("orderMessageEnable") {
            Self::Namesrv
        } else {
            Self::Broker
        }
    }
}

fn check_file(args: &ConfigCheckArgs, path: &str) -> Outcome {
    let bytes = std::fs::read(path).map_err(cannot("read", path))?;
    let file = PropertiesFile::parse(&bytes)
        .map_err(|error| Failure::Refused(format!("{path}: {error}")))?;
    let role = args.role.unwrap_or_else(|| Role::guess_from_keys(&file));
    let role = role.to_possible_value().unwrap_or_default();
    let role = role.get_name();
    let program = sibling_program(&format!("mq{role}"))?;
    let output = Command::new(&program)
        .args(["-c", path, "-t"])
        .stdin(Stdio::null())
        .output()
        .map_err(cannot("run", program.display()))?;
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    let warnings: Vec<&str> = stderr.lines().filter(|line| !line.is_empty()).collect();
    if !output.status.success() {
        return Err(Failure::Refused(warnings.join("\n")));
    }
    let good = "the configuration is good";
    let report =
        Report::new(json!({ "file": path, "role": role, "good": true, "warnings": warnings }));
    Ok(warnings
        .iter()
        .fold(report, |report, line| {
            report.coloured_line(Colour::Yellow, *line)
        })
        .coloured_line(Colour::Green, good))
}

fn sibling_program(name: &str) -> Result<PathBuf, Failure> {
    let current_exe = std::env::current_exe()
        .map_err(|error| Failure::io("cannot find this program's folder", error))?;
    let program = current_exe.parent().unwrap_or(Path::new(".")).join(name);
    if program.exists() {
        return Ok(program);
    }
    Err(Failure::NotFound(format!(
        "{} is not there: the file is checked by the program it is for",
        program.display()
    )))
}

/// Settings that should be the same at all brokers of a cluster, and why.
const MUST_MATCH: &[(&str, &str)] = &[
    (
        "messageDelayLevel",
        "a delayed message would wait for another time at each broker",
    ),
    (
        "maxMessageSize",
        "a message that one broker takes would be refused by another",
    ),
    (
        "autoCreateTopicEnable",
        "whether a topic is made on demand would depend on the broker that is asked",
    ),
    (
        "autoCreateSubscriptionGroup",
        "whether a group is made on demand would depend on the broker that is asked",
    ),
    (
        "enablePropertyFilter",
        "SQL subscriptions would fail at some brokers",
    ),
    (
        "aclEnable",
        "some brokers would take requests without an account",
    ),
    (
        "flushDiskType",
        "how safe a message is would depend on its queue",
    ),
    ("msgTraceTopicName", "traces would go to different topics"),
    (
        "transactionCheckInterval",
        "transactions would be checked at another pace",
    ),
    (
        "transactionTimeOut",
        "transactions would be checked at another time",
    ),
    (
        "fileReservedTime",
        "messages would live for another time at each broker",
    ),
    (
        "deadLetterReserveTime",
        "dead letters would live for another time at each broker",
    ),
];

struct Finding {
    what: String,
    why: &'static str,
}

/// A broker's settings, plus the flag [`NEEDS_NO_SLAVE`] from its runtime stats. The flag marks a master that
/// acknowledges sends without a slave even though its role is `SYNC_MASTER`.
async fn settings_of(cx: &Context, addr: &str) -> minimq_client::Result<BTreeMap<String, String>> {
    let mut settings = config(cx, addr).await?;
    let mut stats = cx.admin.broker_runtime(addr).await.unwrap_or_default();
    settings.extend(stats.remove_entry(NEEDS_NO_SLAVE));
    Ok(settings)
}

async fn compare_running_brokers(cx: &Context, args: &ConfigCheckArgs) -> Outcome {
    let members = cx.members(args.cluster.as_deref()).await?;
    let (settings, failures) = cx
        .fan_out_to_brokers(&members, |member| settings_of(cx, &member.addr))
        .await;
    if settings.is_empty() {
        return Err(Failure::NotFound(format!(
            "no broker returned its settings: {}",
            failures.join("; ")
        )));
    }
    let findings = find_problems(&settings);
    let json: Vec<_> = findings
        .iter()
        .map(|finding| json!({ "what": finding.what, "why": finding.why }))
        .collect();
    let mut report = Report::new(json!({ "brokers": settings.len(), "findings": json }));
    for finding in &findings {
        report = report
            .coloured_line(Colour::Yellow, &*finding.what)
            .line(format!("  {}", finding.why));
    }
    if findings.is_empty() {
        report = report.coloured_line(
            Colour::Green,
            format!(
                "{} looked at, nothing found",
                text::count(settings.len(), "broker")
            ),
        );
    }
    Ok(report.with_failures(failures))
}

fn find_problems(settings: &[(&BrokerAddress, BTreeMap<String, String>)]) -> Vec<Finding> {
    let mut found = Vec::new();
    let clusters: BTreeSet<&str> = settings
        .iter()
        .map(|(member, _)| member.cluster.as_str())
        .collect();
    for cluster in clusters {
        for (key, why) in MUST_MATCH {
            let mut addrs_by_value: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
            let in_cluster = settings
                .iter()
                .filter(|(member, _)| member.cluster == cluster);
            for (member, table) in in_cluster {
                if let Some(value) = table.get(*key) {
                    addrs_by_value.entry(value).or_default().push(&member.addr);
                }
            }
            if addrs_by_value.len() > 1 {
                let parts: Vec<String> = addrs_by_value
                    .iter()
                    .map(|(value, addrs)| format!("\"{value}\" at {}", addrs.join(", ")))
                    .collect();
                found.push(Finding {
                    what: format!("{key} differs in {cluster}: {}", parts.join("; ")),
                    why,
                });
            }
        }
    }
    for (member, table) in settings {
        let has_value = |key: &str, value: &str| {
            table
                .get(key)
                .is_some_and(|v| v.eq_ignore_ascii_case(value))
        };
        let mut add_finding = |what: String, why| {
            found.push(Finding {
                what: format!("{}: {what}", member.addr),
                why,
            })
        };
        if has_value("brokerRole", "SYNC_MASTER")
            && !has_value(NEEDS_NO_SLAVE, "true")
            && !settings
                .iter()
                .any(|(other, _)| other.broker_name == member.broker_name && other.id != 0)
        {
            add_finding(
                "brokerRole=SYNC_MASTER and no slave is registered".to_owned(),
                "every send is answered SLAVE_NOT_AVAILABLE; start a slave, or set ASYNC_MASTER",
            );
        }
        if has_value("brokerRole", "SLAVE") != (member.id != 0) {
            add_finding(
                format!(
                    "brokerRole={} and broker id {}",
                    table.get("brokerRole").cloned().unwrap_or_default(),
                    member.id
                ),
                "a master has id 0 and a slave another",
            );
        }
        let ip = member.addr.rsplit_once(':').map_or("", |(host, _)| host);
        if ["0.0.0.0", "[::]"].contains(&ip) {
            add_finding(
                "advertises an address that nobody can connect to".to_owned(),
                "set brokerIP1 to an address that clients reach",
            );
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn differences_and_lonely_masters_are_found() {
        let member = |broker: &str, id, addr: &str| BrokerAddress {
            cluster: "C".to_owned(),
            broker_name: broker.to_owned(),
            id,
            addr: addr.to_owned(),
        };
        let table = |pairs: &[(&str, &str)]| -> BTreeMap<String, String> {
            pairs
                .iter()
                .map(|(k, v)| ((*k).to_owned(), (*v).to_owned()))
                .collect()
        };
        let (master_a, master_b, slave_a) = (
            member("a", 0, "10.0.0.1:1"),
            member("b", 0, "0.0.0.0:1"),
            member("a", 1, "10.0.0.3:1"),
        );
        let settings = [
            (
                &master_a,
                table(&[("maxMessageSize", "1"), ("brokerRole", "SYNC_MASTER")]),
            ),
            (
                &master_b,
                table(&[("maxMessageSize", "2"), ("brokerRole", "SYNC_MASTER")]),
            ),
            (
                &slave_a,
                table(&[("maxMessageSize", "1"), ("brokerRole", "ASYNC_MASTER")]),
            ),
        ];
        let texts: Vec<String> = find_problems(&settings)
            .into_iter()
            .map(|finding| finding.what)
            .collect();
        assert_eq!(
            texts,
            [
                "maxMessageSize differs in C: \"1\" at 10.0.0.1:1, 10.0.0.3:1; \"2\" at 0.0.0.0:1",
                "0.0.0.0:1: brokerRole=SYNC_MASTER and no slave is registered",
                "0.0.0.0:1: advertises an address that nobody can connect to",
                "10.0.0.3:1: brokerRole=ASYNC_MASTER and broker id 1",
            ]
        );
    }
}
