//! Reads the message rates of topics and consumer groups from the brokers' statistics, summed over masters.

use minimq_client::Error;
use minimq_protocol::body::{BrokerStatsData, MASTER_ID};

use crate::connection::context::Context;

/// Messages per second in the last minute, and the number of messages in the last day.
#[derive(Debug, Default, Clone, Copy)]
pub struct Rate {
    pub tps: f64,
    pub last_day_count: i64,
}

impl Rate {
    fn add(self, data: &BrokerStatsData) -> Self {
        // A period's sum is 0 until the broker has taken a sample for it, so fall back to a shorter period.
        let day_count = [&data.stats_day, &data.stats_hour, &data.stats_minute]
            .into_iter()
            .map(|item| item.sum)
            .find(|sum| *sum != 0);
        Self {
            tps: self.tps + data.stats_minute.tps,
            last_day_count: self.last_day_count + day_count.unwrap_or(0),
        }
    }
}

/// Sums one statistic over `masters`. `stats_name` is RocketMQ's name for the statistic, such as `TOPIC_PUT_NUMS`, and
/// `stats_key` is its subject, such as a topic. A failed request counts as 0.
pub async fn rate(cx: &Context, masters: &[String], stats_name: &str, stats_key: &str) -> Rate {
    let answers = cx
        .map_concurrently(masters, |addr| {
            cx.admin.broker_stats(addr, stats_name, stats_key)
        })
        .await;
    for (addr, answer) in masters.iter().zip(&answers) {
        // An error without a result code means that the broker has not answered.
        if answer.as_ref().is_err_and(|error| error.code().is_none()) {
            cx.reach.record_unanswered(addr);
        }
    }
    answers
        .iter()
        .filter_map(|answer| answer.as_ref().ok())
        .fold(Rate::default(), Rate::add)
}

pub async fn masters_of(cx: &Context, topic: &str) -> Result<Vec<String>, Error> {
    let route = cx.admin.topic_route(topic).await?;
    let brokers = route.data.broker_datas.iter();
    Ok(brokers
        .filter_map(|broker| broker.broker_addrs.get(&MASTER_ID).cloned())
        .collect())
}

/// Messages per second that a topic has received in the last minute.
pub async fn incoming_rate(cx: &Context, topic: &str) -> Result<f64, Error> {
    let masters = masters_of(cx, topic).await?;
    Ok(rate(cx, &masters, "TOPIC_PUT_NUMS", topic).await.tps)
}
