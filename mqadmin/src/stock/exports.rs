//! `mqadmin exportMetadata`, `exportConfigs` and `exportMetrics`: write the topics and groups, settings or metrics of a
//! cluster to JSON files, in the formats of RocketMQ's `mqadmin`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use clap::Args;
use minimq_client::Error;
use minimq_common::acl::is_retry_or_dlq_topic;
use minimq_ops::connection::context::{BrokerAddress, Context};
use minimq_ops::connection::target::Target;
use minimq_ops::failure::cannot;
use minimq_ops::output::report::Report;
use minimq_ops::output::text;
use minimq_ops::queries::body_text::json_of;
use minimq_ops::queries::brokers::{config, first_rate, number};
use minimq_ops::queries::topics::has_priorities;
use minimq_protocol::body::{MASTER_ID, SubscriptionGroupConfig, TopicConfig};
use minimq_protocol::name;
use minimq_protocol::wire::version;
use serde_json::{Map, Value, json};

use crate::syntax::command::{CommandSpec, Outcome, Run};

/// The same default as in Apache RocketMQ's mqadmin.
const FOLDER: &str = "/tmp/rocketmq/export";
const EXPORTED_SETTINGS: &[&str] = &[
    "brokerClusterName",
    "brokerId",
    "brokerName",
    "brokerRole",
    "fileReservedTime",
    "filterServerNums",
    "flushDiskType",
    "maxMessageSize",
    "messageDelayLevel",
    "msgTraceTopicName",
    "slaveReadEnable",
    "traceOn",
    "traceTopicEnable",
    "useTLS",
    "autoCreateTopicEnable",
    "autoCreateSubscriptionGroup",
];

pub(crate) const COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "exportMetadata",
        about: "Write the settings of topics and consumer groups to a JSON file",
        example: "exportMetadata -c DefaultCluster -f ./export",
        confirmation: None,
        run: &Run::of(export_metadata),
    },
    CommandSpec {
        name: "exportConfigs",
        about: "Write the main settings of a cluster's masters to a JSON file",
        example: "exportConfigs -c DefaultCluster -f ./export",
        confirmation: None,
        run: &Run::of(export_configs),
    },
    CommandSpec {
        name: "exportMetrics",
        about: "Write a cluster's rates, disk use and versions to a JSON file",
        example: "exportMetrics -c DefaultCluster -f ./export",
        confirmation: None,
        run: &Run::of(export_metrics),
    },
];

#[derive(Args)]
#[command(mut_arg("cluster", |arg| arg.help("All masters of this cluster; their queue counts are added up")))]
struct ExportMetadataArgs {
    #[command(flatten)]
    target: Target,
    /// The folder to write to
    #[arg(short, long = "filePath", default_value = FOLDER)]
    folder: String,
    /// Topics only
    #[arg(short, long)]
    topic: bool,
    /// Groups only
    #[arg(short = 'g', long = "subscriptionGroup", conflicts_with = "topic")]
    subscription_group: bool,
    /// Includes retry and dead-letter topics
    #[arg(short, long = "specialTopic", conflicts_with = "subscription_group")]
    special_topic: bool,
}

#[derive(Args)]
struct ExportClusterArgs {
    /// The cluster
    #[arg(short, long = "clusterName")]
    cluster: String,
    /// The folder to write to
    #[arg(short, long = "filePath", default_value = FOLDER)]
    folder: String,
}

/// Writes the file atomically. `broker_errors` has a line for each broker that did not answer.
fn write_export(
    cx: &Context,
    folder: &str,
    file: &str,
    value: Value,
    broker_errors: Vec<String>,
) -> Outcome {
    let folder = Path::new(folder);
    let path: PathBuf = folder.join(file);
    let display_path = path.display();
    if cx.dry_run {
        return Ok(Report::done(format!("would write {display_path}")).with_failures(broker_errors));
    }
    std::fs::create_dir_all(folder).map_err(cannot("make", folder.display()))?;
    let mut text = serde_json::to_string_pretty(&value).unwrap_or_default();
    text.push('\n');
    let temporary = folder.join(format!("{file}.tmp"));
    std::fs::write(&temporary, text)
        .and_then(|()| std::fs::rename(&temporary, &path))
        .map_err(cannot("write", &display_path))?;
    let line = format!("export {display_path} success");
    Ok(
        Report::new(json!({ "file": path.to_string_lossy(), "content": value }))
            .line(line)
            .with_failures(broker_errors),
    )
}

fn is_exported(topic: &str, system: &BTreeSet<String>, with_retry_and_dlq: bool) -> bool {
    !system.contains(topic)
        && !name::is_system_topic(topic)
        && (with_retry_and_dlq || !is_retry_or_dlq_topic(topic))
}

async fn topics_at(
    cx: &Context,
    addr: &str,
    with_retry_and_dlq: bool,
) -> Result<BTreeMap<String, TopicConfig>, Error> {
    let system = cx.admin.system_topics_of_broker(addr).await?;
    let system: BTreeSet<String> = system.into_iter().collect();
    let mut topics = cx.admin.topic_configs(addr).await?.topic_config_table;
    topics.retain(|topic, _| is_exported(topic, &system, with_retry_and_dlq));
    Ok(topics)
}

async fn groups_at(
    cx: &Context,
    addr: &str,
) -> Result<BTreeMap<String, SubscriptionGroupConfig>, Error> {
    let mut groups = cx.admin.groups(addr).await?.subscription_group_table;
    groups.retain(|group, _| !name::is_system_group(group));
    Ok(groups)
}

async fn export_metadata(cx: &Context, args: &ExportMetadataArgs) -> Outcome {
    let (only_topics, only_groups) = (args.topic, args.subscription_group);
    let brokers = args.target.masters(cx).await?;
    let (answers, broker_errors) = cx
        .fan_out(&brokers, |addr| async move {
            let topics = match only_groups {
                true => BTreeMap::new(),
                false => topics_at(cx, addr, args.special_topic).await?,
            };
            let groups = match only_topics {
                true => BTreeMap::new(),
                false => groups_at(cx, addr).await?,
            };
            Ok((topics, groups))
        })
        .await?;
    // Add up the queue counts, and take the other settings from the first master.
    let mut topics: BTreeMap<String, TopicConfig> = BTreeMap::new();
    let mut groups: BTreeMap<String, SubscriptionGroupConfig> = BTreeMap::new();
    for (_, (topics_of_broker, groups_of_broker)) in answers {
        for (name, topic) in topics_of_broker {
            match topics.get_mut(&name) {
                // A priority topic has one queue per priority at every broker, so its counts are not added up.
                Some(first) if has_priorities(first) => {}
                Some(sum) => {
                    sum.read_queue_nums += topic.read_queue_nums;
                    sum.write_queue_nums += topic.write_queue_nums;
                }
                None => {
                    topics.insert(name, topic);
                }
            }
        }
        for (name, group) in groups_of_broker {
            match groups.get_mut(&name) {
                Some(sum) => sum.retry_queue_nums += group.retry_queue_nums,
                None => {
                    groups.insert(name, group);
                }
            }
        }
    }
    let topics = json_of(&topics);
    let groups = json_of(&groups);
    let time = text::now_ms();
    let (file, value) = match (only_topics, only_groups) {
        (true, _) => (
            "topic.json",
            json!({ "exportTime": time, "topicConfigTable": topics }),
        ),
        (false, true) => (
            "subscriptionGroup.json",
            json!({ "exportTime": time, "subscriptionGroupTable": groups }),
        ),
        (false, false) => (
            "metadata.json",
            json!({ "exportTime": time, "topicConfigTable": topics, "subscriptionGroupTable": groups }),
        ),
    };
    write_export(cx, &args.folder, file, value, broker_errors)
}

async fn export_configs(cx: &Context, args: &ExportClusterArgs) -> Outcome {
    let cluster = Some(args.cluster.as_str());
    let masters = cx.masters(cluster).await?;
    let mut slaves = cx.list_brokers(cluster).await?;
    slaves.retain(|member| member.id != MASTER_ID);
    let (configs, broker_errors) = cx
        .fan_out_to_brokers(&masters, |member| config(cx, &member.addr))
        .await;
    let mut brokers = Map::new();
    for (member, mut settings) in configs {
        settings.retain(|key, _| EXPORTED_SETTINGS.contains(&key.as_str()));
        brokers.insert(member.broker_name.clone(), json!(settings));
    }
    let value = json!({
        "brokerConfigs": brokers,
        "clusterScale": {
            "namesrvSize": cx.admin.name_servers().len(),
            "masterBrokerSize": masters.len(),
            "slaveBrokerSize": slaves.len(),
        },
    });
    write_export(cx, &args.folder, "configs.json", value, broker_errors)
}

/// Rates and daily message counts, keyed by their names in the exported file.
#[derive(Default)]
struct Totals {
    tps: BTreeMap<&'static str, f64>,
    daily_counts: BTreeMap<&'static str, i64>,
}

/// Returns one broker's metrics as JSON, and its contribution to the cluster's totals.
async fn metrics_of(cx: &Context, member: &BrokerAddress) -> Result<(Value, Totals), Error> {
    let admin = &cx.admin;
    let addr = member.addr.as_str();
    let runtime = admin.broker_runtime(addr).await?;
    let config = config(cx, addr).await?;
    let groups = groups_at(cx, addr).await?;
    let with_retry_and_dlq = false;
    let topics = topics_at(cx, addr, with_retry_and_dlq).await?;
    let put_stats = |topic: &'static str| async move {
        // If nothing was sent to a topic, it has no statistics.
        admin.broker_stats(addr, "TOPIC_PUT_NUMS", topic).await.ok()
    };
    let transaction_stats = put_stats("RMQ_SYS_TRANS_HALF_TOPIC").await;
    let delay_stats = put_stats("SCHEDULE_TOPIC_XXXX").await;
    let names: Vec<&String> = groups.keys().collect();
    let members = cx
        .map_concurrently(&names, |group| {
            admin.consumer_connections(group, Some(addr))
        })
        .await;
    let clients: BTreeSet<String> = members
        .into_iter()
        .filter_map(Result::ok)
        .flat_map(|members| members.connection_set)
        .map(|client| {
            format!(
                "{}%{}",
                client.language.unwrap_or_default(),
                version::name(client.version)
            )
        })
        .collect();
    // The "morning" counters are the cumulative totals at the start of today and of yesterday.
    let count_yesterday = |kind: &str| {
        number(&runtime, &format!("msg{kind}TotalTodayMorning"))
            - number(&runtime, &format!("msg{kind}TotalYesterdayMorning"))
    };
    let tps = BTreeMap::from([
        ("normalInTps", first_rate(&runtime, "putTps")),
        ("normalOutTps", first_rate(&runtime, "getTransferedTps")),
        (
            "transInTps",
            transaction_stats.map_or(0.0, |data| data.stats_minute.tps),
        ),
        (
            "scheduleInTps",
            delay_stats.map_or(0.0, |data| data.stats_minute.tps),
        ),
    ]);
    let daily_counts = BTreeMap::from([
        ("normalOneDayInNum", count_yesterday("Put")),
        ("normalOneDayOutNum", count_yesterday("Get")),
        (
            "transOneDayInNum",
            transaction_stats.map_or(0, |data| data.stats_day.sum),
        ),
        (
            "scheduleOneDayInNum",
            delay_stats.map_or(0, |data| data.stats_day.sum),
        ),
    ]);
    let value = json!({
        "runtimeEnv": {
            // RocketMQ's tool reports this setting, because in RocketMQ it defaults to the number of processors.
            "cpuNum": config.get("clientCallbackExecutorThreads"),
            "totalMemKBytes": runtime.get("totalMemKBytes"),
        },
        "runtimeQuota": {
            "diskRatio": {
                "commitLogDiskRatio": runtime.get("commitLogDiskRatio"),
                "consumeQueueDiskRatio": runtime.get("consumeQueueDiskRatio"),
            },
            "tps": tps,
            "oneDayNum": daily_counts,
            "messageAverageSize": runtime.get("putMessageAverageSize"),
            "topicSize": topics.len(),
            "groupSize": groups.len(),
        },
        "runtimeVersion": {
            "rocketmqVersion": version::name(version::CURRENT),
            "brokerVersion": runtime.get("brokerVersionDesc"),
            "clientInfo": clients,
        },
    });
    Ok((value, Totals { tps, daily_counts }))
}

async fn export_metrics(cx: &Context, args: &ExportClusterArgs) -> Outcome {
    let masters = cx.masters(Some(args.cluster.as_str())).await?;
    let (answers, broker_errors) = cx
        .fan_out_to_brokers(&masters, |member| metrics_of(cx, member))
        .await;
    let (mut report, mut totals) = (Map::new(), Totals::default());
    for (member, (value, broker_totals)) in answers {
        for (key, value) in broker_totals.tps {
            *totals.tps.entry(total_name(key)).or_default() += value;
        }
        for (key, value) in broker_totals.daily_counts {
            *totals.daily_counts.entry(key).or_default() += value;
        }
        report.insert(member.broker_name.clone(), value);
    }
    let value = json!({
        "evaluateReport": report,
        "totalData": { "totalTps": totals.tps, "totalOneDayNum": totals.daily_counts },
    });
    write_export(cx, &args.folder, "metrics.json", value, broker_errors)
}

fn total_name(key: &str) -> &'static str {
    match key {
        "normalInTps" => "totalNormalInTps",
        "normalOutTps" => "totalNormalOutTps",
        "transInTps" => "totalTransInTps",
        _ => "totalScheduleInTps",
    }
}
