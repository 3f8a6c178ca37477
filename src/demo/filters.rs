//! The steps of `minimq demo` on filters.
//!
//! An earlier step has sent `MESSAGES` messages to `TOPIC`, each with the properties `SequenceId` (0, 1, 2, …) and
//! `price` (twice that number).

use minimq_client::{Client, Filter};
use minimq_protocol::body::FilterAttachment;

use super::seen::{Seen, consumer_from_beginning, sequence_id, start_recording};
use super::{MESSAGES, StepResult, TOPIC, Tour, check, error_text};

/// Keeps a `SequenceId` that is a multiple of 3 and above 10.
pub(super) const EVERY_THIRD: &str = include_str!("sequence_id.wat");
/// Keeps a `price` of at most 100.
const AFFORDABLE: &str = include_str!("price.wat");
/// Keeps a `price` of at most its parameter `limit`.
const LIMIT: &str = include_str!("limit.wat");
pub(super) const FILTERED_GROUP: &str = "demo-every-third";

fn every_third_ids() -> Vec<i64> {
    (12..i64::from(MESSAGES)).step_by(3).collect()
}

fn check_received(seen: &Seen<i64>, expected: &[i64]) -> Result<(), String> {
    check(seen.sorted() == expected, || {
        format!(
            "SequenceId {:?} came instead of {expected:?}",
            seen.sorted()
        )
    })
}

impl Tour {
    pub(super) async fn wasm_filter(&self) -> StepResult {
        let consumer = consumer_from_beginning(
            &self.client,
            FILTERED_GROUP,
            TOPIC,
            Filter::wasm(EVERY_THIRD),
        );
        let (consumer, seen) = start_recording(consumer, sequence_id).await?;
        let expected = every_third_ids();
        seen.wait(expected.len()).await?;
        self.wait_for_zero_lag(FILTERED_GROUP, &consumer).await?;
        consumer.stop().await.map_err(error_text)?;
        check_received(&seen, &expected)?;
        Ok(format!(
            "{} of {MESSAGES} messages came, SequenceId 12, 15, … 99; the other {} never left the broker's machine",
            expected.len(),
            MESSAGES as usize - expected.len()
        ))
    }

    pub(super) async fn two_filters(&self) -> StepResult {
        let affordable_ids: Vec<i64> = (0..=50).collect();
        let members = [
            (EVERY_THIRD, every_third_ids()),
            (AFFORDABLE, affordable_ids),
        ];
        let mut running = Vec::new();
        for (n, (module, expected)) in members.into_iter().enumerate() {
            // Broadcasting consumers in one process each need their own offset folder.
            let client = Client::builder()
                .name_servers(self.cluster.name_server())
                .offset_dir(self.cluster.data().join(format!("member-{n}")))
                .build()
                .await
                .map_err(error_text)?;
            let filter = Filter::wasm(module);
            let consumer =
                consumer_from_beginning(&client, "demo-members", TOPIC, filter).broadcast(true);
            let (consumer, seen) = start_recording(consumer, sequence_id).await?;
            running.push((client, consumer, seen, expected));
        }
        let mut counts = Vec::new();
        for (client, consumer, seen, expected) in running {
            seen.wait(expected.len()).await?;
            consumer.stop().await.map_err(error_text)?;
            client.shutdown().await;
            check_received(&seen, &expected)?;
            counts.push(seen.len());
        }
        Ok(format!(
            "two members of one group with a filter each: one got {} messages (every third), the other {} (price at \
             most 100)",
            counts.first().unwrap_or(&0),
            counts.last().unwrap_or(&0)
        ))
    }

    pub(super) async fn deployed_filter(&self) -> StepResult {
        let (admin, group) = (self.client.admin(), "demo-bargains");
        let version = admin
            .deploy_filter("affordable", LIMIT)
            .await
            .map_err(error_text)?
            .version;
        let mut attachment = FilterAttachment::new("affordable", group, TOPIC);
        attachment.parameters.insert("limit".into(), "20".into());
        let attached = admin.attach_filter(&attachment).await.map_err(error_text)?;
        let consumer = consumer_from_beginning(&self.client, group, TOPIC, Filter::all());
        let (consumer, seen) = start_recording(consumer, sequence_id).await?;
        let expected = Vec::from_iter(0..=10);
        seen.wait(expected.len()).await?;
        self.wait_for_zero_lag(group, &consumer).await?;
        consumer.stop().await.map_err(error_text)?;
        check_received(&seen, &expected)?;
        Ok(format!(
            "a consumer that asked for everything got the {} messages that affordable@{version} keeps at {}",
            expected.len(),
            attached.done.join(", ")
        ))
    }

    pub(super) async fn sql_filter(&self) -> StepResult {
        let filter = Filter::sql("SequenceId BETWEEN 40 AND 44");
        let consumer = consumer_from_beginning(&self.client, "demo-sql", TOPIC, filter);
        let (consumer, seen) = start_recording(consumer, sequence_id).await?;
        seen.wait(5).await?;
        consumer.stop().await.map_err(error_text)?;
        check_received(&seen, &[40, 41, 42, 43, 44])?;
        Ok("the broker itself picked SequenceId 40 … 44".to_owned())
    }
}
