//! Stalled peers, too many clients, and bytes that are no frames.

use std::time::Duration;

use super::*;
use crate::metrics::{figures_show, monitored, values};
use crate::mqadmin::support::runtime;

/// Writes frames of 1 MiB until the other side takes no more. Returns how many are complete.
fn write_until_stalled(peer: &mut Peer, command: Command) -> usize {
    let frame = command.with_body(vec![0; 1 << 20]).to_frame();
    peer.0
        .set_write_timeout(Some(Duration::from_millis(500)))
        .unwrap();
    (0..200)
        .find(|_| peer.0.write_all(&frame).is_err())
        .expect("backpressure")
}

#[test]
fn a_stalled_peer_slows_the_other_one_and_costs_little_memory() {
    let (keys, metrics) = monitored(Keys::proxy());
    let (_lab, master, proxy) = FakeMaster::behind_proxy(keys);
    let shows = |metric: &str, expected: std::ops::RangeInclusive<f64>| {
        let metric = format!("minimq_proxy_gateway_{metric}");
        runtime().block_on(figures_show(&metrics, |text| {
            expected.contains(&values(text, &metric, &[])[0])
        }));
    };
    // First the broker does not read sends, then the client does not read answers.
    for command in [send(), Command::response_to(&pull(0), SUCCESS)] {
        let mut writer = Peer::connect(&proxy.address);
        writer.write(0, pull(0));
        let mut reader = master.accept(SUCCESS);
        reader.read().unwrap();
        if command.is_response() {
            std::mem::swap(&mut writer, &mut reader);
        }
        let count = write_until_stalled(&mut writer, command);
        shows("buffered_bytes", 1.0..=4e6);
        shows("connections", 1.0..=1.0);
        for _ in 0..count {
            assert_eq!(reader.read().unwrap().body.len(), 1 << 20);
        }
    }
    shows("buffered_bytes", 0.0..=0.0);
    shows("requests_total", 3.0..=200.0);
}

#[test]
fn a_stalled_client_is_closed_when_memory_is_short() {
    let (_lab, master, proxy) =
        FakeMaster::behind_proxy(Keys::proxy().set("grpcMaxPendingBytes", "64K"));
    let mut client = Peer::connect(&proxy.address);
    client.write(0, pull(0));
    let mut broker = master.accept(SUCCESS);
    broker.write(
        0,
        Command::response_to(&pull(0), SUCCESS).with_body(vec![0; 15 << 20]),
    );
    minimq_testkit::wait::until("a warning", || {
        proxy.log().contains("does not read its answers")
    });
    assert_eq!(client.answers_until_reset(), []);
}

#[test]
fn a_surplus_client_learns_the_limit_and_garbage_frees_its_connection() {
    let lab = Lab::start(&[("grpcMaxConnections", "1")], 1);
    let mut first = Peer::of(&lab);
    first.expect(route(), TOPIC_NOT_EXIST, "");
    Peer::of(&lab).expect(route(), SERVICE_NOT_AVAILABLE, "grpcMaxConnections");
    // A frame of 8 bytes, whose JSON header of 4 bytes is no JSON.
    first.0.write_all(b"\0\0\0\x08\0\0\0\x04oops").unwrap();
    assert_eq!(first.answers_until_reset(), []);
    WAIT.until("room", || {
        Peer::of(&lab).call(route()).code == TOPIC_NOT_EXIST
    });
}
