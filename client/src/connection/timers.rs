//! Recalls timed messages. Also checks before a send that the broker has timers, because a broker without them would
//! deliver a timed message at once.

use std::time::Duration;

use minimq_protocol::Command;
use minimq_protocol::code::request;
use minimq_protocol::header::{RecallMessageRequest, RecallMessageResponse};
use minimq_protocol::message::timer::{NoHandle, RecallHandle};
use tokio::time::{Instant, timeout_at};

use crate::connection::core::Core;
use crate::error::answers::header_of;
use crate::error::effects::SideEffects;
use crate::error::{Error, Result};

const RETRY_BACKOFF: Duration = Duration::from_millis(100);

impl Core {
    /// A positive result is cached only for the current connection, because another broker may take over the address.
    pub(crate) async fn require_timer_support(&self, addr: &str, topic: &str) -> Result<()> {
        let connection_id = || {
            self.remoting
                .connection(addr)
                .map(|connection| connection.id())
        };
        if self
            .timer_support
            .get(addr)
            .is_some_and(|checked_id| Some(*checked_id) == connection_id())
        {
            return Ok(());
        }
        let request = Command::request(request::GET_BROKER_CONFIG);
        let answer = self
            .call(addr, request, self.settings.request_timeout)
            .await?;
        if !answer
            .body
            .split(|byte| *byte == b'\n')
            .any(|line| line.trim_ascii() == b"timerWheelEnable=true")
        {
            return Err(Error::Message {
                topic: topic.to_owned(),
                reason: format!(
                    "it is timed, but the broker {addr} has no timers: it needs mini-MQ or RocketMQ 5, with \
                     timerWheelEnable=true"
                ),
            });
        }
        if let Some(id) = connection_id() {
            self.timer_support.insert(addr.to_owned(), id);
        }
        Ok(())
    }

    /// Returns the id of the cancelled message. Recalls are idempotent, so this retries across a change of master until
    /// the timeout.
    pub(crate) async fn recall(
        &self,
        group: Option<&str>,
        handle: &str,
        timeout: Duration,
    ) -> Result<String> {
        let (
            request,
            RecallHandle {
                topic, broker_name, ..
            },
        ) = recall_request(group, handle)?;
        let deadline = Instant::now() + timeout;
        let mut effects = SideEffects::None;
        loop {
            let attempt = async {
                let addr = self.master_by(deadline, &topic, &broker_name).await?;
                let remaining = deadline.saturating_duration_since(Instant::now());
                let answer = self.call(&addr, request.clone(), remaining).await?;
                let header: RecallMessageResponse<'_> = header_of(&addr, &answer)?;
                Ok(header.msg_id.to_owned())
            };
            let result = attempt.await;
            effects.record(&result);
            match result {
                Err(error)
                    if Instant::now() + RETRY_BACKOFF < deadline
                        && (error.is_master_change()
                            || matches!(error, Error::Call(_) | Error::BrokerNotFound { .. })) =>
                {
                    tokio::time::sleep(RETRY_BACKOFF).await;
                    let max_route_age = RETRY_BACKOFF * 5;
                    let refresh = self.refresh_route(&topic, max_route_age);
                    let _ = timeout_at(deadline, refresh).await;
                }
                result => return result.map_err(|error| effects.wrap_error(error)),
            }
        }
    }
}

pub(crate) fn recall_request(
    producer_group: Option<&str>,
    recall_handle: &str,
) -> Result<(Command, RecallHandle)> {
    let handle: RecallHandle = recall_handle
        .parse()
        .map_err(|error: NoHandle| Error::invalid("recall handle", error.to_string()))?;
    let header = RecallMessageRequest {
        producer_group,
        topic: &handle.topic,
        recall_handle,
    };
    Ok((
        Command::request_with(request::RECALL_MESSAGE, &header),
        handle,
    ))
}
