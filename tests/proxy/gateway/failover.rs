//! What a client sees when its master or its gateway goes.

use minimq_testkit::Signal;

use super::*;

#[test]
fn a_crash_answers_all_but_a_query_for_an_offset_and_new_sends_wait_for_the_successor() {
    let (lab, master, proxy) = FakeMaster::behind_proxy(Keys::proxy());
    let mut client = Peer::connect(&proxy.address);
    client.write(1, pull(0));
    client.write(2, Command::request(QUERY_CONSUMER_OFFSET));
    client.write(3, send());
    let mut broker = master.accept(SUCCESS);
    while broker.read().unwrap().opaque != 3 {}
    drop((broker, master));
    assert_eq!(
        client.answers_until_reset(),
        [(1, SERVICE_NOT_AVAILABLE), (3, SERVICE_NOT_AVAILABLE)]
    );

    let mut client = Peer::connect(&proxy.address);
    client.expect(send(), SERVICE_NOT_AVAILABLE, "no answer");
    client.write(4, send());
    assert_eq!(
        FakeMaster::register(&lab)
            .accept(SUCCESS)
            .read()
            .unwrap()
            .opaque,
        4
    );
}

#[test]
fn a_master_that_closes_nothing_is_left_when_it_has_a_successor() {
    let (lab, master, proxy) = FakeMaster::behind_proxy(Keys::proxy());
    let mut client = Peer::connect(&proxy.address);
    client.write(1, pull(0));
    client.write(2, send());
    let _silent = master.accept(SUCCESS);
    let _successor = FakeMaster::register(&lab);
    assert_eq!(
        client.answers_until_reset(),
        [(1, SERVICE_NOT_AVAILABLE), (2, SERVICE_NOT_AVAILABLE)]
    );
}

#[test]
fn sigterm_finishes_sends_and_ends_pulls() {
    let (_lab, master, mut proxy) = FakeMaster::behind_proxy(
        Keys::proxy().with(["grpcDrainMillis=0", "grpcShutdownTimeSeconds=60"]),
    );
    let mut client = Peer::connect(&proxy.address);
    client.write(1, send());
    client.write(2, pull(0));
    let mut broker = master.accept(SUCCESS);
    let open_send = broker.read().unwrap();
    broker.read().unwrap();
    proxy.signal(Signal::TERM);
    WAIT.until("the port is closed", || {
        TcpStream::connect(&proxy.address).is_err()
    });
    broker.answer(&open_send, SUCCESS);
    assert_eq!(
        client.answers_until_reset(),
        [(1, SUCCESS), (2, SERVICE_NOT_AVAILABLE)]
    );
    assert!(proxy.wait().success());
}

#[test]
fn sigterm_confirms_every_stored_send_of_a_client_that_never_pauses() {
    let lab = Lab::start(&[], 1);
    lab.topic("T", 1);
    let mut proxy = mqproxy(&lab, Keys::proxy().set("grpcDrainMillis", 0));
    let mut client = Peer::connect(&proxy.address);
    client.expect(send(), SUCCESS, "");
    proxy.signal(Signal::TERM);
    let mut confirmed = 1;
    while client.0.write_all(&send().to_frame()).is_ok()
        && let Ok(answer) = client.read()
    {
        assert_eq!(answer.code, SUCCESS);
        confirmed += 1;
    }
    let next = Peer::of(&lab).call(send());
    assert_eq!(next.ext.get("queueOffset"), Some(&*confirmed.to_string()));
}
