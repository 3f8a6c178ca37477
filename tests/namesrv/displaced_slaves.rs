//! After a failover, broker 0 follows under its successor's id, and stays in the routes whoever registers first.

use std::collections::BTreeMap;

use minimq_protocol::code::request;
use minimq_protocol::header::MASTER_EPOCH;

use super::harness::{Broker, NameServer, Peer, with_fields};

const FIRST: &str = "127.0.0.1:1";
const SUCCESSOR: &str = "127.0.0.1:2";

fn member(addr: &str, id: i64) -> Broker {
    Broker::new("set", addr, id).topic("T", 1, 1)
}

/// The members in the route, if `meanwhile` happens between the successor's last registration as a slave and its first
/// as master.
fn members_after_failover(meanwhile: impl FnOnce(&mut Peer)) -> BTreeMap<i64, String> {
    let server = NameServer::start(&[]);
    let mut peer = server.peer();
    // The old master steps down and registers with its successor's id, which the successor then takes back.
    for (addr, id) in [
        (FIRST, 0),
        (SUCCESSOR, 1),
        (FIRST, 1),
        (SUCCESSOR, 1),
        (SUCCESSOR, 1),
    ] {
        assert_eq!(peer.register(&member(addr, id)).code, 0);
    }
    meanwhile(&mut peer);
    let as_master = member(SUCCESSOR, 0).request().with_ext(MASTER_EPOCH, "2");
    assert_eq!(peer.call(as_master).code, 0);
    let mut route = peer.route("T").unwrap();
    route.broker_datas.remove(0).broker_addrs
}

#[test]
fn a_slave_gets_back_the_id_that_its_master_took_before_the_election() {
    let expected = [(0, SUCCESSOR.to_owned()), (1, FIRST.to_owned())];
    assert_eq!(members_after_failover(|_| {}), expected.into());
}

#[test]
fn a_displaced_slave_that_has_left_does_not_return() {
    let members = members_after_failover(|peer| {
        let fields = [
            ("clusterName", "DefaultCluster"),
            ("brokerName", "set"),
            ("brokerAddr", FIRST),
            ("brokerId", "1"),
        ];
        let answer = peer.call(with_fields(request::UNREGISTER_BROKER, &fields));
        assert_eq!(answer.code, 0);
    });
    assert_eq!(members, [(0, SUCCESSOR.to_owned())].into());
}

#[test]
fn a_displaced_slave_that_has_another_id_keeps_only_that() {
    let members = members_after_failover(|peer| _ = peer.register(&member(FIRST, 2)));
    let expected = [(0, SUCCESSOR.to_owned()), (2, FIRST.to_owned())];
    assert_eq!(members, expected.into());
}

#[test]
fn a_displaced_slave_that_has_been_master_since_does_not_return() {
    let members = members_after_failover(|peer| _ = peer.register(&member(FIRST, 0)));
    assert_eq!(members, [(0, SUCCESSOR.to_owned())].into());
}
