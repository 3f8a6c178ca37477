//! The consumer interface that lets the benchmark `receive` drive mini-MQ, RocketMQ and NATS JetStream alike.

use std::time::Duration;

pub(crate) trait GroupMember: Send {
    /// Receives up to `max_messages` messages, waiting at most `wait`, and returns their number. If `acknowledges` is
    /// set, also queues their acknowledgements, without waiting for the server's answers.
    fn receive(
        &mut self,
        max_messages: i32,
        wait: Duration,
        acknowledges: bool,
    ) -> anyhow::Result<u64>;

    /// Sends the queued acknowledgements, and waits for the answers if the protocol has any.
    fn finish(&mut self) -> anyhow::Result<()>;
}
