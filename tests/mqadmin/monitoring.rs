//! A round of `startMonitoring` is complete only if every broker has answered every question that it knows.

use std::sync::{Arc, OnceLock};

use minimq_protocol::Command;
use minimq_protocol::code::{request, response};
use minimq_remoting::{Answers, Connection, Server, ServerConfig, Service};
use serde_json::json;

use super::support::{Run, bare, exit, runtime};

/// The name server and the only broker of a cluster without groups.
struct Refusing {
    /// The response code to the question for mixed subscriptions.
    code: i32,
    addr: OnceLock<String>,
}

impl Service for Refusing {
    type Session = ();

    fn open(&self, _connection: &Connection) {}

    fn request(&self, _session: &mut (), request: Command, answers: &mut Answers<'_>) {
        let success = Command::response_to(&request, response::SUCCESS);
        let answer = match request.code {
            request::GET_MIXED_SUBSCRIPTIONS => Command::response_to(&request, self.code),
            request::GET_BROKER_CLUSTER_INFO => {
                let set = json!({ "cluster": "C", "brokerName": "set", "brokerAddrs": { "0": self.addr.get() } });
                let info = json!({ "brokerAddrTable": { "set": set }, "clusterAddrTable": { "C": ["set"] } });
                success.with_body(info.to_string())
            }
            _ => success.with_body("{}"),
        };
        answers.answer(request.id(), answer);
    }
}

fn round_with_refusal(code: i32) -> Run {
    let runtime = runtime();
    let service = Arc::new(Refusing {
        code,
        addr: OnceLock::new(),
    });
    let config = ServerConfig::new("127.0.0.1:0".parse().unwrap());
    let server = runtime.block_on(async { Server::bind(config, service.clone()).unwrap().spawn() });
    let addr = service.addr.get_or_init(|| server.local_addr().to_string());
    bare(&format!("startMonitoring --times 1 -n {addr}"))
}

#[test]
fn a_failed_question_for_mixed_subscriptions_is_reported_unless_the_broker_is_too_old() {
    let failed = round_with_refusal(response::SYSTEM_ERROR);
    assert!(
        failed.status == exit::INCOMPLETE && failed.err.contains("set: "),
        "{failed:?}"
    );
    let too_old = round_with_refusal(response::REQUEST_CODE_NOT_SUPPORTED);
    assert!(too_old.status == 0 && too_old.err.is_empty(), "{too_old:?}");
}
