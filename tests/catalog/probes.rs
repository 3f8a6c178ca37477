//! What a client gets at one broker, for queue 0 of the topic `T`.

use minimq_protocol::Command;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{PullMessageRequest, SendMessageRequest, SendMessageRequestV2};
use minimq_protocol::message::sys_flag::pull::SUBSCRIPTION;

use crate::broker_process::Wire;
use crate::mqadmin::support::WAIT;
use crate::processes::{Account, BROKERS, TestCluster};

pub(super) fn send(sequence_id: i64) -> Command {
    let header = SendMessageRequest {
        producer_group: "P",
        topic: "T",
        default_topic: "TBW102",
        ..SendMessageRequest::default()
    };
    Command::request_with(request::SEND_MESSAGE_V2, &SendMessageRequestV2(header))
        .with_ext("i", &format!("SequenceId\u{1}{sequence_id}\u{2}"))
        .with_body("x")
}

pub(super) fn pull(group: &str) -> Command {
    let header = PullMessageRequest {
        consumer_group: group,
        topic: "T",
        max_msg_nums: 32,
        sys_flag: SUBSCRIPTION,
        subscription: Some("*"),
        ..PullMessageRequest::default()
    };
    Command::request_with(request::PULL_MESSAGE, &header)
}

/// The first answer that does not ask the client to try again.
pub(super) fn first_answer(
    cluster: &TestCluster,
    broker: &str,
    account: Account<'_>,
    request: &Command,
) -> Command {
    until_listening(cluster, broker);
    WAIT.until("the broker serves", || {
        let answer = cluster.call_as(account, broker, request.clone());
        (![response::SYSTEM_BUSY, response::SERVICE_NOT_AVAILABLE].contains(&answer.code))
            .then_some(answer)
    })
}

pub(super) fn until_listening(cluster: &TestCluster, broker: &str) {
    WAIT.until("the broker listens", || {
        Wire::connect(cluster.addr(broker)).is_ok()
    });
}

pub(super) fn admits(cluster: &TestCluster, broker: &str, account: Account<'_>) -> bool {
    first_answer(cluster, broker, account, &pull("G")).code != response::NO_PERMISSION
}

/// Whether the broker's health has these words.
pub(super) fn reports(cluster: &TestCluster, broker: &str, words: &str) -> bool {
    let answer = first_answer(
        cluster,
        broker,
        BROKERS,
        &Command::request(request::GET_BROKER_RUNTIME_INFO),
    );
    String::from_utf8_lossy(&answer.body).contains(words)
}
