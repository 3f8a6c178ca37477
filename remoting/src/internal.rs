//! Not for users: what our own crates share. It may change in any release.

use std::time::Duration;

use minimq_protocol::Command;

use crate::{CallError, Client};

/// Sends a request to one name server after the other, each once and beginning at index `first`, until one answers. Returns the index
/// of that server and its answer, whatever the answer's code is. `before_attempt` gets the index of each server that is asked.
///
/// # Errors
/// The error of the last server, or `None` if there is no address.
pub async fn call_in_turn(
    client: &Client,
    addresses: &[impl AsRef<str>],
    first: usize,
    request: &Command,
    timeout: Duration,
    mut before_attempt: impl FnMut(usize),
) -> Result<(usize, Command), Option<CallError>> {
    let mut last_error = None;
    for step in 0..addresses.len() {
        let at = (first + step) % addresses.len();
        let addr = addresses[at].as_ref();
        before_attempt(at);
        match client.call(addr, request.clone(), timeout).await {
            Ok(answer) => return Ok((at, answer)),
            Err(error) => {
                tracing::debug!(%addr, %error, "name server does not answer");
                last_error = Some(error);
            }
        }
    }
    Err(last_error)
}
