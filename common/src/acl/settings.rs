//! The server settings for ACL 2.0, including the requests that are exempt from authentication or authorization.

use std::path::PathBuf;

use minimq_protocol::code::request;

use super::network::Network;

/// How a server checks users.
#[derive(Debug, Clone, Default)]
pub struct UserSettings {
    /// The path of `users.json`.
    pub file: PathBuf,
    /// The name of this server's cluster, against which policy entries for `Cluster:` resources are matched.
    pub cluster: String,
    /// Whether policies are enforced. Otherwise a correct signature is enough.
    pub authorizes: bool,
    /// Requests whose signature is not checked.
    pub without_authentication: Exemptions,
    /// Requests whose rights are not checked.
    pub without_authorization: Exemptions,
    /// Proxies that are trusted to report their client's address.
    pub trusted_proxies: Vec<Network>,
}

/// The requests that skip a check.
#[derive(Debug, Clone, Default)]
pub struct Exemptions {
    /// The codes that are exempt for clients that connect directly.
    codes: Vec<i32>,
    /// The codes that are exempt when a proxy acts for an SDK client.
    sdk_codes: Vec<i32>,
}

impl Exemptions {
    /// Reads request codes and full names of gRPC request messages, separated by commas.
    ///
    /// # Errors
    /// A message that names the first item that is neither a code nor a known name.
    pub fn parse(list: &str) -> Result<Self, String> {
        let mut exemptions = Self::default();
        for item in list
            .split(',')
            .map(str::trim)
            .filter(|item| !item.is_empty())
        {
            if let Ok(code) = item.parse() {
                exemptions.codes.push(code);
            } else if let Some(codes) = codes_for_grpc_request(item) {
                exemptions.sdk_codes.extend(codes);
            } else {
                return Err(format!(
                    "`{item}` is neither a request code nor a name such as apache.rocketmq.v2.QueryRouteRequest"
                ));
            }
        }
        Ok(exemptions)
    }

    pub(super) fn contains(&self, code: i32, is_from_sdk: bool) -> bool {
        let codes = if is_from_sdk {
            &self.sdk_codes
        } else {
            &self.codes
        };
        codes.contains(&code)
    }
}

/// The request codes that a proxy sends to brokers to serve a gRPC request. Exempting a gRPC request exempts these
/// codes. The broker does not ask the proxy which gRPC request it serves, because any client could pose as a proxy and
/// name an exempt one.
fn codes_for_grpc_request(message: &str) -> Option<&'static [i32]> {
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
