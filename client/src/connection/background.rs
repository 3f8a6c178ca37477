//! The tasks that run as long as a client does.

use std::sync::{Arc, Weak};
use std::time::Duration;

use minimq_protocol::name::RETRY_PREFIX;

use super::core::Core;
use super::heartbeats::send_heartbeats;
use super::lost_masters::poll_lost_masters;
use crate::routes::endpoint::fetch_endpoint;

impl Core {
    pub(crate) fn start(self: &Arc<Self>) {
        let weak = Arc::downgrade(self);
        self.spawn_until_stop(refresh_routes(
            weak.clone(),
            self.settings.route_refresh_interval,
        ));
        self.spawn_until_stop(send_heartbeats(weak.clone()));
        self.spawn_until_stop(poll_lost_masters(weak.clone()));
        self.spawn_until_stop(refresh_new_topics(weak.clone()));
        if let Some(url) = self.settings.endpoint.clone() {
            self.spawn_until_stop(refresh_name_servers(
                weak,
                url,
                self.settings.endpoint_period,
            ));
        }
    }

    fn spawn_until_stop(&self, task: impl Future<Output = ()> + Send + 'static) {
        tokio::spawn(self.stopping.clone().run_until_cancelled_owned(task));
    }

    /// The topics whose routes are refreshed regularly.
    fn topics_in_use(&self) -> Vec<String> {
        let mut topics = self.consumed_topics();
        topics.extend(self.producers.iter().flat_map(|member| member.topics()));
        topics.into_iter().collect()
    }
}

async fn refresh_routes(core: Weak<Core>, period: Duration) {
    loop {
        tokio::time::sleep(period).await;
        let Some(core) = core.upgrade() else { return };
        let topics = core.topics_in_use();
        let max_age = period.min(Duration::from_secs(1));
        core.refresh_routes(&topics, max_age).await;
    }
}

/// A consumer that has waited for its topic would otherwise find the last sets only at the next periodic refresh.
async fn refresh_new_topics(core: Weak<Core>) {
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let Some(core) = core.upgrade() else { return };
        let mut topics = core.routes.new_topics();
        if !topics.is_empty() {
            let consumed = core.consumed_topics();
            topics.retain(|topic| consumed.contains(topic) && !topic.starts_with(RETRY_PREFIX));
            core.refresh_routes(&topics, Duration::ZERO).await;
        }
    }
}

async fn refresh_name_servers(core: Weak<Core>, url: String, period: Duration) {
    loop {
        tokio::time::sleep(period).await;
        let Some(core) = core.upgrade() else { return };
        let timeout = Duration::from_secs(3);
        match fetch_endpoint(&url, timeout).await {
            Ok(list) => {
                if core.name_servers.replace(&list) {
                    tracing::info!(%list, "new list of name servers");
                }
            }
            Err(error) => tracing::warn!(%error, "the list of name servers stays as it is"),
        }
    }
}
