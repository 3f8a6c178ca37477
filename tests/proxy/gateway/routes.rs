//! Which addresses clients learn, and where their requests go.

use minimq_protocol::body::{ClusterInfo, TopicRouteData};
use minimq_protocol::gateway::{GATEWAY_FIELD, KNOWS_GATEWAYS_FIELD};

use super::*;
use crate::mqadmin::support::{finish, runtime};

fn addresses_in(answer: &Command) -> Vec<String> {
    let sets = TopicRouteData::from_json(&answer.body)
        .unwrap_or_default()
        .broker_datas;
    sets.into_iter()
        .flat_map(|set| set.broker_addrs.into_values())
        .collect()
}

#[test]
fn one_connection_serves_all_roles_once_an_address_is_advertised() {
    let lab = Lab::start(&[], 1);
    lab.topic("T", 1);
    let mut client = Peer::of(&lab);
    client.expect(route(), SYSTEM_ERROR, "--advertise HOST:PORT");
    let inner = client.call(route().with_ext(KNOWS_GATEWAYS_FIELD, "true"));
    assert_eq!(addresses_in(&inner), [lab.broker(0)]);
    assert_eq!(inner.ext.get(GATEWAY_FIELD), Some(lab.name_server()));

    for address in ["localhost:1", "localhost:2"] {
        lab.ok(&format!(
            "broker alter broker-a --set remotingAccessAddr={address}"
        ));
        assert_eq!(addresses_in(&client.call(route())), [address]);
    }
    assert_eq!(
        addresses_in(&Peer::connect(lab.name_server()).call(route())),
        [lab.broker(0)]
    );
    let cluster =
        ClusterInfo::from_json(&client.call(Command::request(GET_BROKER_CLUSTER_INFO)).body)
            .unwrap();
    assert_eq!(
        cluster.broker_addr_table["broker-a"].broker_addrs[&0],
        "localhost:2"
    );
    client.expect(send(), SUCCESS, "");
    client.expect(pull(0), SUCCESS, "");
    client.expect(
        Command::request(ELECT_MASTER),
        NO_PERMISSION,
        "inner address",
    );

    let filter_servers = TopicRouteData::from_json(&client.call(route()).body)
        .unwrap()
        .filter_server_table;
    assert_eq!(filter_servers["localhost:2"], ["localhost:2"]);
    client.expect(Command::request(GET_FILTER_STATS), SUCCESS, "");
    let filter_servers = TopicRouteData::from_json(&inner.body)
        .unwrap()
        .filter_server_table;
    let filtered = pull(sys_flag::pull::CLASS_FILTER);
    let direct = Peer::connect(&filter_servers[lab.broker(0)][0]).call(filtered.clone());
    assert_ne!(direct.code, SUCCESS);
    client.expect(filtered, direct.code, direct.remark());
}

#[test]
fn each_set_needs_an_address_of_its_own() {
    let lab = Lab::start(&[], 2);
    lab.topic("T", 1);
    let advertise = |set: &str, port: u16| {
        lab.ok(&format!(
            "broker alter {set} --set remotingAccessAddr=localhost:{port}"
        ))
    };
    let mut client = Peer::of(&lab);
    for (set, words) in [
        ("broker-a", "broker-b has no address"),
        ("broker-b", "both advertise"),
    ] {
        advertise(set, 1);
        WAIT.until(words, || client.call(route()).remark().contains(words));
    }
    WAIT.until("a finding", || {
        lab.line("cluster health").out.contains("both advertise")
    });
    advertise("broker-b", 2);
    WAIT.until("both sets", || {
        addresses_in(&client.call(route())) == ["localhost:1", "localhost:2"]
    });

    let undecided = mqproxy(&lab, Keys::proxy());
    Peer::connect(&undecided.address).expect(send(), SYSTEM_ERROR, "gatewayBrokerName");
    let second = mqproxy(
        &lab,
        Keys::proxy().with([
            "gatewayBrokerName=broker-b",
            "remotingAccessAddr=localhost:3",
        ]),
    );
    let mut of_second = Peer::connect(&second.address);
    assert_eq!(
        addresses_in(&of_second.call(route())),
        ["localhost:1", "localhost:3"]
    );
    of_second.expect(send(), SUCCESS, "");
    client.expect(pull(0), PULL_NOT_FOUND, "");
    Peer::selecting(&lab, lab.broker(1)).expect(pull(0), SUCCESS, "");
}

#[test]
fn a_change_reaches_all_name_servers_and_a_read_needs_one() {
    let labs = [Lab::start(&[], 1), Lab::start(&[], 1)];
    let list = labs.each_ref().map(Lab::name_server).join(";");
    let proxy = Program::start(Keys::proxy().set("namesrvAddr", list).command(MQPROXY));
    let kv = |code| {
        Command::request(code)
            .with_ext("namespace", "n")
            .with_ext("key", "k")
            .with_ext("value", "v")
    };
    let mut client = Peer::connect(&proxy.address);
    client.expect(kv(PUT_KV_CONFIG), SUCCESS, "");
    for lab in &labs {
        let role = minimq::Role::NameServer(0);
        runtime().block_on(lab.cluster.stop_role(role)).unwrap();
        client.expect(kv(GET_KV_CONFIG), SUCCESS, "");
        client.expect(kv(PUT_KV_CONFIG), SYSTEM_ERROR, "only some name servers");
        runtime().block_on(lab.cluster.start_role(role)).unwrap();
    }
}

#[test]
fn a_broker_asks_its_client_and_gets_its_last_one_way_request() {
    let (_lab, master, proxy) = FakeMaster::behind_proxy(Keys::proxy());
    let mut client = Peer::connect(&proxy.address);
    let mut one_way = send();
    one_way.mark_oneway();
    client.write(1, one_way.clone());
    let mut broker = master.accept(SUCCESS);
    assert!(broker.read().unwrap().is_oneway());
    broker.write(7, Command::request(GET_CONSUMER_RUNNING_INFO));
    let request = client.read().unwrap();
    client.answer(&request, SUCCESS);
    assert_eq!(broker.read().unwrap().opaque, 7);
    drop(client);
    assert_eq!(broker.read(), Err(ErrorKind::UnexpectedEof));

    Peer::connect(&proxy.address).write(2, one_way);
    assert_eq!(master.accept(SUCCESS).read().unwrap().opaque, 2);
}

#[test]
fn an_address_that_cannot_work_stops_the_start() {
    let folder = tempfile::tempdir().unwrap();
    for (line, words) in [
        ("--advertise localhost", "HOST:PORT"),
        ("--advertise 0.0.0.0:1", "HOST:PORT"),
        (
            "--set remotingAccessAddr=localhost:1;localhost:2",
            "HOST:PORT",
        ),
        ("--advertise localhost:1 --no-proxy", "--no-proxy"),
        ("--advertise localhost:1 --brokers 2", "one broker set"),
        (
            "--advertise localhost:1 --set gatewayEnable=false",
            "gatewayEnable",
        ),
    ] {
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_minimq"));
        command.args(["--port", &minimq_testkit::ports::free(30).to_string()]);
        let run = finish(command.args(line.split(' ')).current_dir(folder.path()));
        assert!(
            run.status != 0 && run.err.contains(words),
            "{line}: {run:?}"
        );
    }
}
