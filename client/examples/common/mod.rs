//! Shared by the examples: the client, names that are new in each run, and waiting with a time limit.
#![allow(dead_code, unreachable_pub)]

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Result, bail};
use minimq_client::Client;

/// A client for the cluster at `NAMESRV_ADDR`, or on this machine. The client's log goes to standard error. It shows,
/// for example, why a handler failed.
pub async fn client() -> Result<Client> {
    // Fails for the second client of an example, which does no harm.
    let _ = tracing_subscriber::fmt()
        .with_writer(std::io::stderr)
        .try_init();
    let addr = std::env::var("NAMESRV_ADDR").unwrap_or_else(|_| "127.0.0.1:9876".to_owned());
    Ok(Client::connect(addr).await?)
}

/// ms since 1970.
pub fn now_ms() -> i64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |since| since.as_millis() as i64)
}

/// A name that is new in each run, so that an example does not get messages of an earlier run.
pub fn own(name: &str) -> String {
    format!("{name}-{}-{}", std::process::id(), now_ms())
}

/// Waits for a condition, at most 30 s.
pub async fn wait_for(what: &str, mut holds: impl FnMut() -> bool) -> Result<()> {
    for _ in 0..3000 {
        if holds() {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    bail!("not within 30 s: {what}")
}
