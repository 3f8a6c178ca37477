//! A call that has to connect first.

use std::time::Duration;

use minimq_protocol::Command;
use minimq_remoting::{Client, ClientConfig, Limits};

use crate::common::{HOLD, serve};

#[tokio::test]
async fn a_timeout_names_the_whole_limit_of_a_call_that_had_to_connect() {
    let (_probe, server) = serve(Limits::default());
    let addr = server.local_addr().to_string();
    let client = Client::new(ClientConfig::default()).unwrap();
    let limit = Duration::from_millis(200);
    let outcome = client.call(&addr, Command::request(HOLD), limit).await;
    let error = outcome.unwrap_err().to_string();
    assert!(error.ends_with("within 200 ms"), "{error}");
}
