//! Message groups leave a set that is retired without its master.

use std::time::Duration;

use minimq_proxy::{Host, Proxy, Timings, code};
use minimq_testkit::Keys;

use super::WAIT;
use super::sdk::*;
use crate::processes::Setup;

#[test]
#[ignore = "a long scenario; .ci/run runs it"]
fn message_groups_wait_for_a_lost_set_until_it_is_retired() {
    let mut cluster = Setup::sets("ab").start();
    cluster.ok("topic create Orders --queues 1 --set message.type=FIFO");
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let _entered = runtime.enter();
    let timings = Timings {
        route_refresh: Duration::from_millis(100),
        ..Timings::default()
    };
    let keys = Keys::proxy().set("namesrvAddr", cluster.name_servers());
    let proxy = Proxy::start_embedded(&keys.config(), timings, &Host::default()).unwrap();
    let sdk = runtime.block_on(Sdk::connect(&proxy.local_addr().to_string(), "one"));
    let takes_all_groups = || {
        (0..16).all(|group| {
            let message = with(message("Orders", "body"), |system| {
                system.message_group = Some(group.to_string())
            });
            let answer = runtime.block_on(sdk.try_send(&[message]));
            answer.status.is_some_and(|status| status.code == code::OK)
        })
    };
    WAIT.until("both sets take messages", takes_all_groups);
    cluster.stop("b");
    assert!(!takes_all_groups());
    cluster.ok("broker retire broker-b --abandon all --ignore-unread --route-wait 0s");
    WAIT.until("one set takes all messages", takes_all_groups);
}
