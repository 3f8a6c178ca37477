//! Resets a consumer group's offsets in a topic to a point in time. Brokers push the new offsets to the connected
//! members; if there are none, the stored offsets are changed directly.

use minimq_client::MessageQueue;
use minimq_client::admin::QueueReset;
use minimq_protocol::code::response;

use crate::connection::context::Context;
use crate::connection::target::Target;
use crate::failure::Failure;
use crate::options::times;
use crate::output::text;

pub struct Reset<'r> {
    pub group: &'r str,
    pub topic: &'r str,
    /// Milliseconds since 1970, or [`LATEST`](crate::options::times::LATEST).
    pub timestamp: i64,
    /// Whether offsets may move forward too.
    pub force: bool,
    /// Whether the members use RocketMQ's C++ client.
    pub for_cpp: bool,
}

pub struct ResetOutcome {
    pub queues: NewOffsets,
    pub failures: Vec<String>,
}

pub enum NewOffsets {
    /// The connected members were sent these offsets.
    Online(Vec<(MessageQueue, i64)>),
    /// No member is connected.
    Offline(Vec<QueueReset>),
}

impl<'r> Reset<'r> {
    pub fn to(timestamp: i64, group: &'r str, topic: &'r str) -> Self {
        Self {
            group,
            topic,
            timestamp,
            force: true,
            for_cpp: false,
        }
    }

    /// Resets the offsets at the brokers of `target`, or at all brokers of the topic if no target is given.
    pub async fn run(self, cx: &Context, target: &Target) -> Result<ResetOutcome, Failure> {
        let Self {
            group,
            topic,
            timestamp,
            force,
            for_cpp,
        } = self;
        // Prepare the command to suggest if a set is not reached. `SET` is a placeholder for that set, so that the
        // other sets are not reset again. The command has the current time instead of `LATEST`, which would also skip
        // the messages that arrive before the user runs the command.
        let time = if timestamp == times::LATEST {
            text::now_ms()
        } else {
            timestamp
        };
        let cpp = if for_cpp { " --cplus" } else { "" };
        cx.reach.set_retry_command(&if force && !for_cpp {
            format!("group seek {group} -t {topic} --to {time} -b SET")
        } else {
            format!("resetOffsetByTime -g {group} -t {topic} -s {time} -f {force}{cpp} -b SET")
        });
        let addrs = target.brokers_with_topic(cx, topic).await?;
        let (online_results, mut failures) = cx
            .fan_out(&addrs, |addr| async move {
                let answer = if for_cpp {
                    cx.admin
                        .reset_cpp_offsets_at(addr, topic, group, timestamp, force)
                        .await
                } else {
                    cx.admin
                        .reset_offsets_at(addr, topic, group, timestamp, force)
                        .await
                };
                match answer {
                    Err(error) if error.code() == Some(response::CONSUMER_NOT_ONLINE) => Ok(None),
                    answer => answer.map(Some),
                }
            })
            .await?;

        // `None` stands for a broker to which no member is connected.
        if online_results.iter().all(|(_, offsets)| offsets.is_some()) {
            let offsets_by_broker = online_results
                .into_iter()
                .filter_map(|(_, offsets)| offsets);
            return Ok(ResetOutcome {
                queues: NewOffsets::Online(offsets_by_broker.flatten().collect()),
                failures,
            });
        }
        let addrs: Vec<String> = online_results
            .iter()
            .map(|(addr, _)| (*addr).to_owned())
            .collect();
        let route = cx.admin.topic_route(topic).await?;
        let (offline_results, offline_failures) = cx
            .fan_out(&addrs, |addr| {
                let is_at_broker = |queue: &&MessageQueue| {
                    route
                        .each_broker()
                        .any(|broker| broker == (&*queue.broker_name, addr))
                };
                let queues: Vec<_> = route
                    .readable
                    .iter()
                    .filter(is_at_broker)
                    .cloned()
                    .collect();
                async move {
                    cx.admin
                        .reset_queues_offline(&queues, group, timestamp, force)
                        .await
                }
            })
            .await?;
        let resets = offline_results
            .into_iter()
            .flat_map(|(_, resets)| resets)
            .collect();
        failures.extend(offline_failures);
        Ok(ResetOutcome {
            queues: NewOffsets::Offline(resets),
            failures,
        })
    }
}
