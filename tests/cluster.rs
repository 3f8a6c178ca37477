//! The cluster in one process, as a library and as the program `minimq`, and its error messages.

use std::io::Read;
use std::process::{Command as Process, Stdio};
use std::time::Duration;

use minimq::Data;
use minimq_protocol::Command;
use minimq_protocol::body::TopicRouteData;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{
    GetRouteInfoRequest, PullMessageRequest, PullMessageResponse, SendMessageRequest,
    SendMessageRequestV2,
};
use minimq_protocol::message::{split_records, sys_flag};
use minimq_remoting::{Client, ClientConfig};
use minimq_testkit::wait::Within;
use minimq_testkit::{Program, Signal, ports};

const SECOND: Duration = Duration::from_secs(1);
const WAIT: Within = Within::seconds(30);

async fn call(client: &Client, address: &str, command: Command) -> Command {
    client.call(address, command, 5 * SECOND).await.unwrap()
}

/// Sends one message to queue 0 and pulls it. Returns its body.
async fn send_and_pull(client: &Client, broker: &str, topic: &str) -> Vec<u8> {
    let send = SendMessageRequestV2(SendMessageRequest {
        producer_group: "PG",
        topic,
        default_topic: "TBW102",
        default_topic_queue_nums: 4,
        born_timestamp: 1_700_000_000_000,
        ..SendMessageRequest::default()
    });
    let send = Command::request_with(request::SEND_MESSAGE_V2, &send).with_body("hello");
    let sent = call(client, broker, send).await;
    assert_eq!(sent.code, response::SUCCESS, "{}", sent.remark());
    let pull = PullMessageRequest {
        consumer_group: "CG",
        topic,
        max_msg_nums: 32,
        sys_flag: sys_flag::pull::SUSPEND | sys_flag::pull::SUBSCRIPTION,
        suspend_timeout_millis: 5000,
        subscription: Some("*"),
        ..PullMessageRequest::default()
    };
    let pulled = call(
        client,
        broker,
        Command::request_with(request::PULL_MESSAGE, &pull),
    )
    .await;
    assert_eq!(pulled.code, response::SUCCESS, "{}", pulled.remark());
    assert_eq!(
        pulled.header::<PullMessageResponse>().unwrap().max_offset,
        1
    );
    split_records(pulled.body)
        .next()
        .unwrap()
        .unwrap()
        .body()
        .to_vec()
}

#[tokio::test]
async fn a_cluster_works_and_stops_when_dropped() {
    let cluster = crate::cluster_builder().brokers(2).start().await.unwrap();
    let client = Client::new(ClientConfig::default()).unwrap();
    let brokers = cluster.brokers().to_vec();
    assert_eq!(brokers.len(), 2);
    for broker in &brokers {
        assert_eq!(send_and_pull(&client, broker, "TopicOne").await, b"hello");
    }
    // Both brokers register the new topic at once.
    let header = GetRouteInfoRequest {
        topic: "TopicOne",
        accept_standard_json_only: None,
    };
    let route = WAIT.until_async("a route with both brokers", async || {
        let command = Command::request_with(request::GET_ROUTEINFO_BY_TOPIC, &header);
        let answer = call(&client, cluster.name_server(), command).await;
        let route = (answer.code == response::SUCCESS)
            .then(|| TopicRouteData::from_json(&answer.body).unwrap());
        route.filter(|route| route.broker_datas.len() == 2)
    });
    let route = route.await;
    assert_eq!(route.queue_datas.len(), 2);
    assert_eq!(cluster.filter_servers().len(), 2);
    let (folder, name_server) = (cluster.data().to_owned(), cluster.name_server().to_owned());
    assert!(folder.exists());
    tokio::task::spawn_blocking(move || drop(cluster))
        .await
        .unwrap();
    assert!(!folder.exists());
    assert!(tokio::net::TcpStream::connect(&name_server).await.is_err());
}

#[tokio::test]
async fn messages_survive_a_restart_on_the_same_folder() {
    let outer = tempfile::tempdir().unwrap();
    let data = Data::Folder(outer.path().join("data"));
    let client = Client::new(ClientConfig::default()).unwrap();
    let cluster = crate::cluster_builder()
        .data(data.clone())
        .start()
        .await
        .unwrap();
    send_and_pull(&client, &cluster.brokers()[0], "TopicOne").await;
    cluster.stop().await;
    let cluster = crate::cluster_builder().data(data).start().await.unwrap();
    let pull = PullMessageRequest {
        consumer_group: "CG",
        topic: "TopicOne",
        max_msg_nums: 32,
        sys_flag: sys_flag::pull::SUBSCRIPTION,
        subscription: Some("*"),
        ..PullMessageRequest::default()
    };
    let broker = &cluster.brokers()[0];
    let pulled = call(
        &client,
        broker,
        Command::request_with(request::PULL_MESSAGE, &pull),
    )
    .await;
    assert_eq!(pulled.code, response::SUCCESS, "{}", pulled.remark());
}

#[tokio::test]
async fn a_cluster_has_an_archive_in_its_data_folder() {
    let cluster = crate::cluster_builder().start().await.unwrap();
    let client = Client::new(ClientConfig::default()).unwrap();
    let topic = minimq_protocol::header::CreateTopicRequest {
        topic: "Long",
        default_topic: "TBW102",
        read_queue_nums: 1,
        write_queue_nums: 1,
        perm: 6,
        topic_filter_type: "SINGLE_TAG",
        topic_sys_flag: None,
        order: false,
        attributes: Some("+reserve.time=8760"),
    };
    let create = Command::request_with(request::UPDATE_AND_CREATE_TOPIC, &topic);
    let created = call(&client, &cluster.brokers()[0], create).await;
    assert_eq!(created.code, response::SUCCESS, "{}", created.remark());
    let marker = cluster
        .data()
        .join("archive/DefaultCluster/broker-a/owner.id");
    WAIT.until_async("the marker", async || marker.exists())
        .await;
}

/// Starts `minimq`. Returns it with its start message.
fn minimq(arguments: &[&str]) -> (Program, String) {
    let mut command = Process::new(env!("CARGO_BIN_EXE_minimq"));
    command.args(arguments);
    let mut program = Program::spawn(command);
    program.wait_for_line("Stop it");
    let said = program.output();
    (program, said)
}

/// Runs `minimq`, which must end with status 1. Returns its error output.
fn fails(arguments: &[&str]) -> String {
    let mut child = Process::new(env!("CARGO_BIN_EXE_minimq"))
        .args(arguments)
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut text = String::new();
    child
        .stderr
        .take()
        .unwrap()
        .read_to_string(&mut text)
        .unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(1), "{text}");
    text
}

#[test]
fn the_program_fails_if_its_store_does_not_close_cleanly() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().to_str().unwrap();
    let (mut program, _) = minimq(&["--data", data, "--port", "0", "--no-console"]);
    // A clean stop removes this file, and cannot remove a folder.
    let abort = folder.path().join("broker-a/abort");
    std::fs::remove_file(&abort).unwrap();
    std::fs::create_dir(&abort).unwrap();
    assert_eq!(program.end(Signal::TERM).code(), Some(1));
    assert!(
        program.log().contains("the store did not close cleanly"),
        "{}",
        program.log()
    );
}

#[test]
fn the_program_prints_its_addresses_and_stops_on_ctrl_c() {
    let (mut program, text) = minimq(&["--memory", "--port", "0"]);
    assert!(text.contains("name server  127.0.0.1:"), "{text}");
    assert!(program.end(Signal::INT).success());
    let log = program.log();
    assert!(!log.contains("has no address left"), "{log}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_json_the_only_output_is_one_line_with_every_address() {
    let mut command = Process::new(env!("CARGO_BIN_EXE_minimq"));
    command.args("--memory --port 0 --json --replicas 2".split(' '));
    let mut program = Program::spawn(command);
    let told = crate::addresses_of(&mut program);
    let text = |path| told.pointer(path).and_then(|value| value.as_str());
    let client = minimq_client::Client::connect(text("/nameServer").unwrap()).await;
    let sets = client.unwrap().admin().cluster_info().await.unwrap();
    let members = &sets.broker_addr_table["broker-a"].broker_addrs;
    assert_eq!(Some(&*members[&0]), text("/brokers/0"));
    let console = text("/console").and_then(|url| url.split('/').nth(2));
    for (address, is_built) in [
        (text("/slaves/0"), true),
        (text("/filterServers/0"), cfg!(feature = "filters")),
        (text("/proxy"), cfg!(feature = "proxy")),
        (console, cfg!(feature = "console")),
    ] {
        let listens = address.is_some_and(|address| std::net::TcpStream::connect(address).is_ok());
        assert_eq!(listens, is_built, "{address:?} of {told}");
    }
    assert_eq!(told["metrics"], serde_json::json!([]));
    assert!(std::path::Path::new(text("/data").unwrap()).is_dir());
    program.stop();
    assert_eq!(program.output().lines().count(), 1, "{}", program.output());
}

#[test]
fn the_program_starts_slaves_and_prints_their_addresses() {
    let start = ["--memory", "--port", "0", "--filter-servers", "0"];
    let (_program, text) = minimq(&[&start[..], &["--replicas", "3"]].concat());
    let slaves = text
        .lines()
        .find_map(|line| line.strip_prefix("  slaves       "));
    let slaves = slaves.expect("a line about slaves").split(", ");
    assert_eq!(slaves.count(), 2, "{text}");
    let many = fails(&["--memory", "--brokers", "5", "--replicas", "5"]);
    assert!(many.contains("needs 25 brokers"), "{many}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_name_servers_elect_the_masters_and_change_them_on_request() {
    let builder = crate::cluster_builder().replicas(3).name_servers(3);
    let cluster = builder.filter_servers(0).start().await.unwrap();
    assert_eq!(cluster.name_server().split(';').count(), 3);
    assert_eq!((cluster.brokers().len(), cluster.slaves().len()), (1, 2));
    let client = minimq_client::Client::connect(cluster.name_server()).await;
    let admin = client.unwrap().admin();
    let sender = Client::new(ClientConfig::default()).unwrap();
    send_and_pull(&sender, &cluster.brokers()[0], "First").await;
    let any = cluster.name_server().split(';').next().unwrap();
    // The leader may change meanwhile.
    let master = async || {
        let leader = admin.leading_name_server(any).await.ok()??;
        let sets = admin.in_sync_sets(&leader, &[]).await.ok()?;
        sets.replicas_info_table
            .into_values()
            .next()?
            .master_address
    };
    let until_master = async |address: &str| {
        let is_it = async || master().await.as_deref() == Some(address);
        WAIT.until_async(&format!("{address} is master"), is_it)
            .await;
    };
    until_master(&cluster.brokers()[0]).await;
    // A leader refuses if the others do not confirm it in time.
    let elect = async |id: i64| {
        let answer = async || {
            let leader = admin.leading_name_server(any).await.ok()??;
            match admin
                .elect_member(&leader, "broker-a", Some(id), false)
                .await
            {
                Err(error) if error.code() == Some(response::CONTROLLER_NOT_LEADER) => None,
                answer => Some(answer),
            }
        };
        WAIT.until_async("a name server leads", answer).await
    };
    let unknown_member = 7;
    let refused = elect(unknown_member).await.unwrap_err().to_string();
    assert!(refused.contains("does not report"), "{refused}");
    // The broker itself does not decide.
    let refused = admin.elect_master(&cluster.slaves()[0], true).await;
    let refused = refused.unwrap_err().to_string();
    assert!(refused.contains("name servers elect"), "{refused}");
    elect(2).await.unwrap();
    until_master(&cluster.slaves()[1]).await;
    cluster.stop().await;
}

async fn until_master_with_a_slave(admin: &minimq_client::admin::Admin, broker: &str) {
    let mut last = None;
    let found = WAIT.attempt_async(async || {
        let state = last.insert(admin.replication(broker).await).as_ref();
        state.is_ok_and(|state| state.master && state.in_sync_slave_nums == 1)
    });
    assert!(found.await.is_some(), "{broker}: {last:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_master_that_hands_over_becomes_a_slave_without_a_restart_of_the_cluster() {
    let outer = tempfile::tempdir().unwrap();
    let builder = || {
        let builder = crate::cluster_builder().replicas(2).filter_servers(0);
        builder.data(Data::Folder(outer.path().join("data")))
    };
    let cluster = builder().start().await.unwrap();
    let (first, second) = (cluster.brokers()[0].clone(), cluster.slaves()[0].clone());
    let client = minimq_client::Client::connect(cluster.name_server()).await;
    let admin = client.unwrap().admin();
    let sender = Client::new(ClientConfig::default()).unwrap();
    // Master and slave change places three times.
    let turns = [(&first, &second), (&second, &first), (&first, &second)];
    for (turn, (master, slave)) in turns.into_iter().enumerate() {
        // The send only succeeds if the slave has the message.
        until_master_with_a_slave(&admin, master).await;
        send_and_pull(&sender, master, &format!("Turn{turn}")).await;
        let elected = admin.elect_master(slave, false).await.unwrap();
        assert!(elected.handed_over, "{elected:?}");
    }
    cluster.stop().await;
    // After a restart of the cluster, the same broker is master.
    let cluster = builder().start().await.unwrap();
    let admin = minimq_client::Client::connect(cluster.name_server()).await;
    let admin = admin.unwrap().admin();
    until_master_with_a_slave(&admin, &cluster.brokers()[0]).await;
    assert!(
        !admin
            .replication(&cluster.slaves()[0])
            .await
            .unwrap()
            .master
    );
    cluster.stop().await;
}

#[test]
fn the_program_warns_of_slaves_that_do_not_connect() {
    // The slave takes this listener for its master. It accepts connections, but never answers.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let elsewhere = format!("haMasterAddress={}", silent.local_addr().unwrap());
    let start = ["--memory", "--port", "0", "--filter-servers", "0"];
    let slaves = ["--replicas", "2", "--set", &elsewhere];
    let (mut program, text) = minimq(&[&start[..], &slaves].concat());
    let master = text.split("  brokers      ").nth(1).unwrap();
    let master = master.lines().next().unwrap();
    assert!(program.end(Signal::TERM).success());
    let said = program.log();
    let warning = format!("the broker at {master} has 0 of 1 slaves after 10s");
    assert!(
        said.contains(&warning) && said.contains("broker replicas"),
        "{said}"
    );
}

/// The commands in the start message work from any folder, even if only `minimq` was built.
#[test]
fn the_commands_in_the_start_message_work_unchanged() {
    let (program, text) = minimq(&["--memory", "--port", "0"]);
    let folder = tempfile::tempdir().unwrap();
    let commands: Vec<&str> = text
        .lines()
        .skip_while(|line| !line.starts_with("Try in another terminal"))
        .skip(1)
        .filter(|line| line.starts_with("  "))
        .collect();
    assert_eq!(commands.len(), 3, "{text}");
    assert!(text.contains("tracing_subscriber::fmt().init()"), "{text}");
    for command in commands {
        let output = Process::new("sh")
            .args(["-c", command])
            .env("PATH", "/usr/bin:/bin")
            .current_dir(&folder)
            .output()
            .unwrap();
        assert!(output.status.success(), "{command}: {output:?}");
        let said = String::from_utf8(output.stdout).unwrap();
        assert!(
            !command.contains("consume") || said.starts_with("world  ["),
            "{said}"
        );
    }
    drop(program);
}

#[test]
fn any_port_is_taken_and_the_others_follow() {
    let base = ports::free(12);
    for option in ["--port", "--port-base"] {
        let (mut program, text) = minimq(&["--memory", option, &base.to_string()]);
        let told = format!("127.0.0.1:{base}\n  brokers      127.0.0.1:{}", base + 10);
        assert!(text.contains(&told), "{text}");
        assert!(program.end(Signal::INT).success());
    }
    let high = fails(&["--memory", "--port", "65530"]);
    assert!(high.contains("65530") && high.contains("65335"), "{high}");
}

/// Clients on other machines cannot use 127.0.0.1.
#[tokio::test]
async fn a_cluster_on_all_addresses_advertises_a_reachable_one() {
    let own = minimq_remoting::address::own_ip();
    let all = "0.0.0.0".parse().unwrap();
    let cluster = crate::cluster_builder().host(all).start().await.unwrap();
    let client = Client::new(ClientConfig::default()).unwrap();
    let told = [cluster.brokers(), cluster.filter_servers()].concat();
    for address in told
        .iter()
        .map(String::as_str)
        .chain([cluster.name_server()])
    {
        assert!(address.starts_with(&format!("{own}:")), "{address}");
    }
    let broker = &cluster.brokers()[0];
    assert_eq!(send_and_pull(&client, broker, "TopicOne").await, b"hello");
    let command = Command::request(request::GET_BROKER_CLUSTER_INFO);
    let info = call(&client, cluster.name_server(), command).await;
    let info = String::from_utf8_lossy(&info.body).into_owned();
    assert!(info.contains(broker), "{info}");
    cluster.stop().await;

    let named = crate::cluster_builder()
        .host(all)
        .set("brokerIP1", "localhost");
    let named = named.start().await.unwrap();
    assert!(named.brokers()[0].starts_with("localhost:"));
    assert!(named.filter_servers()[0].starts_with("localhost:"));
    named.stop().await;
}

#[test]
fn each_mistake_causes_one_sentence_and_status_1() {
    let outer = tempfile::tempdir().unwrap();
    let data = outer.path().join("data").display().to_string();
    let (mut program, text) = minimq(&["--data", &data, "--port", "0"]);
    let locked = fails(&["--data", &data, "--port", "0"]);
    assert!(
        locked.contains("another broker has this store open"),
        "{locked}"
    );
    let port = text
        .split("127.0.0.1:")
        .nth(1)
        .unwrap()
        .split_whitespace()
        .next()
        .unwrap();
    let in_use = fails(&["--memory", "--port-base", port]);
    assert!(
        in_use.contains(&format!("127.0.0.1:{port}")) && in_use.contains("in use"),
        "{in_use}"
    );
    assert!(program.end(Signal::TERM).success());

    std::fs::write(outer.path().join("something"), "x").unwrap();
    let foreign = fails(&["--data", &outer.path().display().to_string(), "--port", "0"]);
    assert!(
        foreign.contains("other files than mini-MQ data"),
        "{foreign}"
    );
    let wrong = fails(&["--memory", "--port", "0", "--set", "listenPort=abc"]);
    assert!(wrong.contains("listenPort=abc is wrong"), "{wrong}");
    let missing = fails(&["--memory", "--port", "0", "--config", "/no/such/file"]);
    assert!(missing.contains("/no/such/file"), "{missing}");
    for text in [locked, in_use, foreign, wrong, missing] {
        assert_eq!(text.trim_end().lines().count(), 1, "{text}");
    }
}
