//! Behind a balancer, a proxy sees only some calls of a client, and may not know its topics. The brokers that renew the client's
//! messages still have to hear that it lives, and that it leaves. Those with its transactions have to know where its stream is.

use std::convert::Infallible;

use futures_util::future::join_all;
use minimq_protocol::Command;
use minimq_protocol::body::HeartbeatData;
use minimq_protocol::code::request;
use minimq_protocol::header::UnregisterClientRequest;
use tokio::time::{sleep, timeout};

use crate::calls::call::Call;
use crate::wire::{HeartbeatRequest, client_type};

impl Call {
    /// Asks the masters that are not known to have a topic of this consumer. They may be of other clusters, so refusals mean nothing.
    async fn tell_other_masters(&self, request: Command) {
        let time = self.context.timings.short_request;
        let Ok(Ok(mut masters)) = timeout(time, self.context.routes.all_masters()).await else {
            return;
        };
        if self.session.member.activity.lock().group.is_some() {
            let known = self.masters().await;
            masters.retain(|address| !known.contains(address));
        }
        let call = self.without_place().with_timeout(time);
        join_all(
            masters
                .iter()
                .map(|address| call.ask(address, request.clone())),
        )
        .await;
    }

    /// Completes the heartbeat of a push consumer.
    pub(crate) async fn spread_heartbeat(&self, heartbeat: &HeartbeatRequest) {
        let member = &self.session.member;
        // The settings on a stream list all topics.
        let is_known = member.activity.lock().stream.is_some();
        if is_known
            || heartbeat.client_type == client_type::SIMPLE_CONSUMER
            || self.group(&heartbeat.group).is_err()
        {
            return;
        }
        let data = HeartbeatData {
            client_id: member.identity.client_id.clone(),
            consumer_data_set: Vec::new(),
            producer_data_set: Vec::new(),
        };
        self.tell_other_masters(Command::request(request::HEART_BEAT).with_body(data.to_wire()))
            .await;
    }

    /// Tells the brokers of a producer whether it can be asked about transactions here.
    pub(crate) fn announce_stream(&self) {
        if !self.session.member.activity.lock().published.is_empty() {
            let call = self
                .without_place()
                .with_timeout(self.context.timings.settings_attempt);
            tokio::spawn(async move { call.send_heartbeat().await });
        }
    }

    /// The producer's own heartbeats may all go to other proxies.
    pub(crate) async fn keep_announcing_stream(&self) -> Infallible {
        loop {
            sleep(self.context.timings.ping).await;
            self.announce_stream();
        }
    }

    /// Completes the termination of a consumer.
    pub(crate) async fn spread_termination(&self, termination: &HeartbeatRequest) {
        let Ok(group) = self.group(&termination.group) else {
            return;
        };
        let header = UnregisterClientRequest {
            client_id: &self.session.member.identity.client_id,
            producer_group: None,
            consumer_group: Some(&group),
        };
        self.tell_other_masters(Command::request_with(request::UNREGISTER_CLIENT, &header))
            .await;
    }
}
