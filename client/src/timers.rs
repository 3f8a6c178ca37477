//! Timed messages: whether a broker has timers, and the recall. A broker without them would deliver such a message at once.

use std::time::Duration;

use minimq_protocol::Command;
use minimq_protocol::code::request;
use minimq_protocol::header::{RecallMessageRequest, RecallMessageResponse};
use minimq_protocol::timer::{NoHandle, RecallHandle};
use tokio::time::Instant;

use crate::core::{Core, header_of};
use crate::effects::Effects;
use crate::error::{Error, Result};
use crate::producer::is_master_change;

/// Before a recall is tried again.
const PAUSE: Duration = Duration::from_millis(100);

/// A time as a property has it. It is rounded up, so that no message is early.
pub(crate) fn ms_text(time: Duration) -> String {
    time.as_nanos().div_ceil(1_000_000).to_string()
}

impl Core {
    /// Refuses a timed message unless the broker says that it has timers. The answer holds for one connection, because another
    /// broker may take the address.
    pub(crate) async fn check_timers(&self, addr: &str, topic: &str) -> Result<()> {
        let connection = || {
            self.remoting
                .connection(addr)
                .map(|connection| connection.id())
        };
        if self
            .with_timers
            .get(addr)
            .is_some_and(|known| Some(*known) == connection())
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
                    "it is timed, but the broker {addr} has no timers: it needs mini-MQ 0.1.2 or RocketMQ 5, with timerWheelEnable=true"
                ),
            });
        }
        if let Some(connection) = connection() {
            self.with_timers.insert(addr.to_owned(), connection);
        }
        Ok(())
    }

    /// Returns the id of the message. A recall may be repeated, so this follows a change of master until the time is over.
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
        let mut effects = Effects::None;
        loop {
            let attempt = async {
                let addr = self.master(&topic, &broker_name).await?;
                let left = deadline.saturating_duration_since(Instant::now());
                let answer = self.call(&addr, request.clone(), left).await?;
                let header: RecallMessageResponse<'_> = header_of(&addr, &answer)?;
                Ok(header.msg_id.to_owned())
            };
            let result = attempt.await;
            effects.record(&result);
            match result {
                Err(error)
                    if Instant::now() + PAUSE < deadline
                        && (is_master_change(&error)
                            || matches!(error, Error::Call(_) | Error::BrokerNotFound { .. })) =>
                {
                    tokio::time::sleep(PAUSE).await;
                    let _ = self.refresh_route(&topic, PAUSE * 5).await;
                }
                result => return result.map_err(|error| effects.error(error)),
            }
        }
    }
}

/// Request 370, and what its handle says.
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
