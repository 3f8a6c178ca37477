//! The settings of ACL 2.0.

use std::path::PathBuf;

use minimq_protocol::code::request;

use super::network::Network;

/// How a server checks users.
#[derive(Debug, Clone, Default)]
pub struct UserSettings {
    /// The file of the users.
    pub file: PathBuf,
    /// The name that `Cluster:` entries must cover.
    pub cluster: String,
    /// Whether policies count. Otherwise a correct signature is enough.
    pub authorizes: bool,
    /// Requests whose signature is not checked.
    pub without_authentication: Exemptions,
    /// Requests whose rights are not checked.
    pub without_authorization: Exemptions,
    /// Proxies that are believed when they name the address of their client.
    pub trusted_proxies: Vec<Network>,
}

/// The requests that skip a check.
#[derive(Debug, Clone, Default)]
pub struct Exemptions {
    codes: Vec<i32>,
    codes_of_sdks: Vec<i32>,
}

impl Exemptions {
    /// Reads request codes and full names of gRPC request messages, separated by commas.
    ///
    /// # Errors
    /// The item that is neither.
    pub fn parse(list: &str) -> Result<Self, String> {
        let mut all = Self::default();
        for item in list
            .split(',')
            .map(str::trim)
            .filter(|item| !item.is_empty())
        {
            if let Ok(code) = item.parse() {
                all.codes.push(code);
            } else if let Some(codes) = codes_of_call(item) {
                all.codes_of_sdks.extend(codes);
            } else {
                return Err(format!(
                    "`{item}` is neither a request code nor a name such as apache.rocketmq.v2.QueryRouteRequest"
                ));
            }
        }
        Ok(all)
    }

    pub(super) fn contains(&self, code: i32, is_of_sdk: bool) -> bool {
        let codes = if is_of_sdk {
            &self.codes_of_sdks
        } else {
            &self.codes
        };
        codes.contains(&code)
    }
}

/// The requests that a proxy makes for a gRPC call. Any client can pose as a proxy, so a broker goes by these.
fn codes_of_call(message: &str) -> Option<&'static [i32]> {
    Some(match message.strip_prefix("apache.rocketmq.v2.")? {
        "QueryRouteRequest" | "QueryAssignmentRequest" => &[request::DESCRIBE_FOR_SDK],
        "HeartbeatRequest" | "TelemetryCommand" => {
            &[request::DESCRIBE_FOR_SDK, request::HEART_BEAT]
        }
        "NotifyClientTerminationRequest" => &[request::UNREGISTER_CLIENT],
        "SendMessageRequest" => &[
            request::DESCRIBE_FOR_SDK,
            request::SEND_MESSAGE_V2,
            request::SEND_BATCH_MESSAGE,
        ],
        "EndTransactionRequest" => &[request::END_TRANSACTION],
        "RecallMessageRequest" => &[request::RECALL_MESSAGE],
        "ReceiveMessageRequest" => &[request::DESCRIBE_FOR_SDK, request::POP_MESSAGE],
        "AckMessageRequest" => &[request::ACK_MESSAGE, request::BATCH_ACK_MESSAGE],
        "ChangeInvisibleDurationRequest" | "ForwardMessageToDeadLetterQueueRequest" => {
            &[request::CHANGE_MESSAGE_INVISIBLETIME]
        }
        _ => return None,
    })
}
