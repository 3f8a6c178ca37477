//! The content of the pages.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use minimq::Cluster;
use minimq_client::{Client, Filter, Message, StartFrom};
use minimq_protocol::body::{RegisterBrokerBody, TopicConfig};
use minimq_protocol::code::{request, response};
use minimq_protocol::header::RegisterBrokerRequest;
use minimq_testkit::ports;
use minimq_testkit::wait::until_async;
use minimq_testkit::{Keys, Program};

use super::scene::{Console, HOSTILE, PATIENCE, Scene, ask, crowd, form};

/// The address of the first link that begins like this, other than the link that refreshes the page.
pub(crate) fn link(page: &str, beginning: &str) -> String {
    let start = format!("href=\"{beginning}");
    let mut rests = page
        .split(&start)
        .skip(1)
        .filter_map(|rest| rest.split('"').next());
    let rest = rests
        .find(|rest| !rest.ends_with("refresh=on"))
        .expect(page);
    format!("{beginning}{rest}").replace("&amp;", "&")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_pages_show_the_cluster_and_lead_to_each_other() {
    let scene = Scene::start().await;
    let console = &scene.console;
    let cluster = console.until("/", "<svg").await;
    for text in [
        "broker-a",
        "broker-b",
        "master",
        scene.cluster.name_server(),
    ] {
        assert!(cluster.contains(text), "{text}: {cluster}");
    }
    // Groups that are behind come first, with the line of the last hour.
    let behind = console.until("/", "/group?name=shipping").await;
    let group = console.page(&link(&behind, "/group?name=shipping")).await;
    let group = console
        .page(&link(&group, "/group?name=shipping&amp;manage="))
        .await;
    for text in ["No member is connected", "Lag, peak 41", "/skip-messages?"] {
        assert!(group.contains(text), "{text}: {group}");
    }
    let billing = console.page("/group?name=billing").await;
    assert!(billing.contains(scene.client.client_id()), "{billing}");
    let software = concat!("RUST ", env!("CARGO_PKG_VERSION"));
    assert!(billing.contains(software), "{billing}");
    let groups = console.page("/groups").await;
    let places = ["shipping", "audit"].map(|group| groups.find(group).unwrap());
    assert!(places[0] < places[1], "sorted by lag: {groups}");

    let topics = console.page("/topics?q=orDER").await;
    assert!(
        topics.contains("1 topic<") && !topics.contains("Returns"),
        "{topics}"
    );
    let topic = console.page(&link(&topics, "/topic?name=Orders")).await;
    assert!(topic.contains("/group?name=shipping"), "{topic}");
    let messages = console.page(&link(&topic, "/messages?topic=Orders")).await;
    let message = console
        .page(&link(&messages, "/message?topic=Orders"))
        .await;
    assert!(message.contains("State in each group"), "{message}");
    assert!(message.contains("no member is connected"), "{message}");

    let dead = console.page("/dead-letters").await;
    let dead = console.page(&link(&dead, "/dead-letters?group=")).await;
    let dead = console.page(&link(&dead, "/message?topic=")).await;
    assert!(dead.contains("one pair of shoes"), "{dead}");
    let diagnosis = console.until("/diagnosis", "group without consumers").await;
    assert!(diagnosis.contains("Remedy: "), "{diagnosis}");
    let missing = console.ask("GET /nothing", &[], "").await;
    assert_eq!(missing.status, 404);
    let missing = console.ask("GET /topic?name=None", &[], "").await.body;
    assert!(missing.contains(">There is no topic None.<"), "{missing}");

    // A page can refresh automatically.
    let always = link(&groups, "/groups?refresh=");
    let refreshing = console.page(&always).await;
    assert!(
        refreshing.contains(&format!("content=\"10; url={always}\"")),
        "{refreshing}"
    );
    assert!(!groups.contains("http-equiv"), "{groups}");
    // A path that a browser would take for another host is corrected.
    let elsewhere = console
        .ask("GET //other.example/?refresh=on", &[], "")
        .await;
    assert!(
        elsewhere.body.contains("url=/other.example/?refresh=on"),
        "{}",
        elsewhere.body
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_are_found_by_time_key_and_id_and_a_link_shows_older_ones() {
    let scene = Scene::start().await;
    let console = &scene.console;
    // Every message is on one of the pages, once, the newest first.
    let mut target = "/messages?topic=Orders".to_owned();
    let mut found = Vec::new();
    loop {
        let page = console.page(&target).await;
        let numbers = page.split("order number ").skip(1);
        found.extend(numbers.map(|rest| rest.split('<').next().unwrap().parse::<u32>().unwrap()));
        if !page.contains("Older") {
            break;
        }
        target = link(&page, "/messages?topic=Orders&amp;resume=");
    }
    assert_eq!(found.len(), 40, "{found:?}");
    found.sort_unstable();
    assert_eq!(found, (0..40).collect::<Vec<_>>());

    let by_key = console.page("/messages?topic=Orders&key=order-17").await;
    assert!(by_key.contains("order number 17<"), "{by_key}");
    assert_eq!(by_key.matches("order number").count(), 1, "{by_key}");
    let message = console.page(&link(&by_key, "/message?topic=Orders")).await;
    let (_, rest) = message.split_once("<dt>Id</dt><dd>").unwrap();
    let id = rest.split('<').next().unwrap();
    let by_id = console
        .page(&format!("/messages?topic=Orders&id={id}"))
        .await;
    assert!(by_id.contains("order number 17<"), "{by_id}");
    let before = console
        .page("/messages?topic=Orders&before=yesterday")
        .await;
    assert!(before.contains("No message found"), "{before}");
    let wrong = console
        .ask("GET /messages?topic=Orders&before=someday", &[], "")
        .await;
    assert_eq!(wrong.status, 400, "{wrong:?}");
    assert!(wrong.body.contains("is not a time"), "{wrong:?}");
    for (request, status, named) in [
        ("GET /messages?topic=Orders&queue=x", 400, "a whole number"),
        ("GET /tail?topic=Orders&queue=x", 400, "a whole number"),
        ("GET /group?name=nobody", 404, "nobody"),
    ] {
        let wrong = console.ask(request, &[], "").await;
        assert_eq!(wrong.status, status, "{wrong:?}");
        assert!(wrong.body.contains(named), "{wrong:?}");
    }
}

/// A broker's message id contains an address. A link from elsewhere must not make the console connect to any address.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_id_with_a_foreign_address_makes_no_connection() {
    let scene = Scene::start().await;
    let elsewhere = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = elsewhere.local_addr().unwrap().port();
    // The IP address 127.0.0.1, the port, and a log offset.
    let id = format!("7F000001{:08X}{:016X}", port, 0);
    for page in ["message", "messages"] {
        let target = format!("GET /{page}?topic=Orders&id={id}");
        let answer = scene.console.ask(&target, &[], "").await;
        assert_eq!(answer.status, 404, "{answer:?}");
    }
    let called = tokio::time::timeout(Duration::ZERO, elsewhere.accept()).await;
    assert!(called.is_err(), "the console connected to it");
}

/// Registers a broker that does not run, with this topic. Returns its address, and the connection that keeps it
/// registered.
pub(crate) async fn away(cluster: &Cluster, topic: &str) -> (String, minimq_remoting::Client) {
    let addr = format!("127.0.0.1:{}", ports::free(1));
    let header = RegisterBrokerRequest {
        broker_name: "ghost",
        broker_addr: &addr,
        cluster_name: "DefaultCluster",
        ..RegisterBrokerRequest::default()
    };
    let mut body = RegisterBrokerBody::default();
    let topics = &mut body.topic_config_serialize_wrapper.topic_config_table;
    // A registration with one topic would count as a change of known topics.
    for topic in [topic, "GhostTopic"] {
        topics.insert(topic.to_owned(), TopicConfig::new(topic));
    }
    let request = minimq_protocol::Command::request_with(request::REGISTER_BROKER, &header);
    let client = minimq_remoting::Client::new(minimq_remoting::ClientConfig::default()).unwrap();
    let answer = client
        .call(
            cluster.name_server(),
            request.with_body(body.to_wire()),
            PATIENCE,
        )
        .await
        .unwrap();
    assert_eq!(answer.code, response::SUCCESS, "{}", answer.remark());
    (addr, client)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unreachable_broker_is_named_and_foreign_text_is_escaped() {
    let scene = Scene::start().await;
    scene.console.until("/group?name=shipping", "<svg").await;
    let (addr, _connection) = away(&scene.cluster, HOSTILE).await;
    let console = &scene.console;
    let cluster = console.until("/", "AWAY").await;
    assert!(
        cluster.contains(&format!("ghost (0) at {addr}")),
        "{cluster}"
    );
    assert!(cluster.contains("broker-a"), "{cluster}");
    let query = |path: &str, name: &str| format!("GET {path}?{}", form(&[(name, HOSTILE)]));
    for request in [
        "GET /topics".to_owned(),
        "GET /messages?topic=Orders".to_owned(),
        "GET /messages?topic=Orders&key=hostile".to_owned(),
        "GET /diagnosis".to_owned(),
        query("/topics", "q"),
        query("/topic", "name"),
        query("/group", "name"),
        query("/messages", "topic"),
        query("/message", "topic"),
        query("/create-topic", "topic"),
        query("/send-message", "topic"),
        query("/reset-group", "group"),
    ] {
        let answer = console.ask(&request, &[], "").await;
        assert!(!answer.body.contains("<script"), "{request}: {answer:?}");
        assert!(!answer.body.contains("<img"), "{request}: {answer:?}");
        assert!(answer.head.contains("default-src 'none'"), "{answer:?}");
    }
    // The figures of the other brokers are shown, and the plots get a gap.
    let groups = console.page("/groups").await;
    assert!(groups.contains("data-name=\"Members\"><div>1<"), "{groups}");
    assert_eq!(groups.matches(&addr).count(), 1, "{groups}");
    let group = "/group?name=shipping";
    console.until(group, "lag unknown").await;
    let topics = console.page("/topics").await;
    assert!(topics.contains("&lt;script&gt;"), "{topics}");
    assert!(topics.contains("Orders"), "{topics}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_filter_is_shown_with_what_it_keeps_and_drops() {
    let scene = Scene::start().await;
    // Both brokers have a filter server, and each has about half of the orders.
    let sum = |page: &str, column: &str| -> u32 {
        let cell = format!("data-name=\"{column}\"><div>");
        let cells = page.split(&cell).skip(1);
        let numbers = cells.map(|cell| cell.split(['<', ' ']).next().unwrap());
        numbers.map(|number| number.parse::<u32>().unwrap()).sum()
    };
    let begun = Instant::now();
    let page = loop {
        let page = scene.console.page("/filters").await;
        if sum(&page, "Checked") == 41 {
            break page;
        }
        assert!(begun.elapsed() < PATIENCE, "{page}");
    };
    let counts = ["Kept", "Dropped", "Failed"].map(|column| sum(&page, column));
    assert_eq!(counts, [10, 31, 0], "{page}");
    assert!(page.contains("/group?name=picky"), "{page}");
}

/// Starts `minimq`, and returns its start message. Its files are in `folder`, since they remain when it is killed.
fn minimq(folder: &Path, options: &[&str]) -> (Program, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_minimq"));
    command
        .env_clear()
        .env("TMPDIR", folder)
        .args(["--memory", "--port", "0"])
        .args(options);
    let mut program = Program::spawn(command);
    program.wait_for_line("Stop it with");
    let said = program.output();
    (program, said)
}

#[tokio::test]
async fn minimq_serves_the_console_unless_disabled() {
    let folder = tempfile::tempdir().unwrap();
    let (_with, told) = minimq(folder.path(), &[]);
    let (_, address) = told.split_once("console      http://").expect(&told);
    let address = address.split('/').next().unwrap();
    let page = ask(address, "GET /", &[], "").await;
    assert!(page.body.contains("broker-a"), "{page:?}");
    let (_without, told) = minimq(folder.path(), &["--no-console"]);
    assert!(
        told.contains("brokers") && !told.contains(" console "),
        "{told}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slave_is_shown_with_its_lag() {
    let cluster = crate::cluster_builder().start().await.unwrap();
    let store = tempfile::tempdir().unwrap();
    let keys = Keys::broker(store.path())
        .with(["brokerRole=SLAVE", "brokerId=1", "brokerName=broker-a"])
        .set("namesrvAddr", cluster.name_server())
        .set("mappedFileSizeCommitLog", 16 << 20);
    let slave = Program::spawn(keys.command(env!("CARGO_BIN_EXE_mqbroker")));
    let client = Client::connect(cluster.name_server()).await.unwrap();
    let producer = client.producer("sellers").build().await.unwrap();
    producer.send(Message::new("Orders", "one")).await.unwrap();
    let console = Console::start(cluster.name_server(), &[]);
    let page = console.until("/", ">0 B</a>").await;
    assert!(page.contains("<div>master</div>"), "{page}");
    let page = console.until("/replication", "up to date").await;
    for text in [
        "1 slave connected",
        "slave 1",
        // The master has the default role.
        "Sends do not wait for slaves",
    ] {
        assert!(page.contains(text), "{text}: {page}");
    }
    drop(slave);
    console.until("/replication", "on one disk only").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes long without optimisation; .ci/run full runs it"]
async fn a_thousand_topics_and_groups_are_divided_into_pages() {
    let cluster = crowd().await;
    let console = Console::for_crowd(cluster.name_server());
    let first = console.until("/topics", "1,000 topics").await;
    assert!(first.contains("topic-0049") && !first.contains("topic-0050"));
    let second = console.page(&link(&first, "/topics?page=2")).await;
    assert!(second.contains("topic-0050") && second.contains("Page 2 of 20"));
    let found = console.page("/topics?q=0777").await;
    assert!(
        found.contains("topic-0777") && found.contains("1 topic<"),
        "{found}"
    );
    let message = console.page("/messages?topic=Everything").await;
    let message = link(&message, "/message?topic=Everything");
    console.diagnosed("1,000 times").await;
    for (path, field, last) in [
        ("/topic?name=Everything", "groups", "group-0999"),
        (&message, "groups", "group-0999"),
        ("/group?name=everybody", "topics", "topic-0999"),
        ("/group?name=everybody", "queues", "topic-0999"),
        (
            "/diagnosis?kind=group+without+consumers",
            "page",
            "group-0999",
        ),
    ] {
        let first = console.page(path).await;
        let most_rows = 102; // Two tables with a heading and 50 rows each.
        assert!(
            first.matches("<tr>").count() <= most_rows,
            "{path}: {first}"
        );
        assert!(first.contains(&format!("{field}=2")), "{path}: {first}");
        let last_part = console.page(&format!("{path}&{field}=999999")).await;
        assert!(last_part.contains(last), "{path}: {last_part}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_name_server_every_page_shows_the_error() {
    let addr = format!("127.0.0.1:{}", ports::free(1));
    let console = Console::start(&addr, &[]);
    for path in ["/", "/topics", "/groups", "/dead-letters", "/filters"] {
        let answer = console.ask(&format!("GET {path}"), &[], "").await;
        assert_eq!(answer.status, 502, "{path}: {answer:?}");
        assert!(answer.body.contains(&addr), "{path}: {answer:?}");
        assert!(
            answer.body.contains("running? If it runs elsewhere"),
            "{path}: {answer:?}"
        );
    }
}

/// A cluster without filter servers, a client and a console.
pub(crate) async fn small(builder: minimq::ClusterBuilder) -> (Cluster, Client, Console) {
    let cluster = builder.filter_servers(0).start().await.unwrap();
    let client = Client::connect(cluster.name_server()).await.unwrap();
    let console = Console::start(cluster.name_server(), &[]);
    (cluster, client, console)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_overview_draws_both_lines_and_says_why_a_broker_is_in_trouble() {
    let (cluster, client, console) = small(crate::cluster_builder()).await;
    let page = console.until("/", "<svg").await;
    // A browser does not draw a path inside another one.
    assert!(page.contains("</path><path"), "{page}");
    assert!(!page.contains("TROUBLE"), "{page}");
    let (admin, change) = (
        client.admin(),
        [("brokerPermission".into(), "4".into())].into(),
    );
    admin
        .update_broker_config(&cluster.brokers()[0], &change)
        .await
        .unwrap();
    let page = console.until("/", "TROUBLE").await;
    assert!(page.contains("read-only (brokerPermission=4)"), "{page}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dead_letter_and_a_filtered_message_are_not_shown_as_consumed() {
    let (_cluster, client, console) =
        small(crate::cluster_builder().set("enablePropertyFilter", "true")).await;
    let producer = client
        .producer("sellers")
        .new_topic_queues(1)
        .build()
        .await
        .unwrap();
    for price in ["1", "2"] {
        producer
            .send(Message::new("Orders", "x").property("price", price))
            .await
            .unwrap();
    }
    let consumer = |group, filter| {
        client
            .push_consumer(group)
            .subscribe("Orders", filter)
            .start_from(StartFrom::Beginning)
    };
    let strict =
        consumer("strict", Filter::all()).run(|_| async { minimq_client::Outcome::Reject });
    let picky = consumer("picky", Filter::sql("price = 2")).run(|_| async {});
    let _members = (strict.await.unwrap(), picky.await.unwrap());
    let first = "/message?topic=Orders&broker=broker-a&queue=0&offset=0";
    console.until(first, "failed: it is a dead letter").await;
    let page = console.until(first, "filter does not match").await;
    assert!(!page.contains(">consumed<"), "{page}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_search_by_key_respects_the_time_and_links_to_older_matches() {
    let (_cluster, client, console) = small(crate::cluster_builder()).await;
    let producer = client.producer("sellers").build().await.unwrap();
    let send = async |body: String| {
        producer
            .send(Message::new("Orders", body).key("k"))
            .await
            .unwrap()
    };
    let early = send("early-one".to_owned()).await;
    let early = client
        .admin()
        .message_by_offset_id(&early.offset_id)
        .await
        .unwrap();
    let between = early.stored_ms() + 1;
    let clock = minimq_common::clock::Clock::system();
    until_async("a later time", async || clock.now_ms() > between).await;
    for n in 0..60 {
        send(format!("late-{n}")).await;
    }
    let search = "/messages?topic=Orders&key=k";
    let mut page = console.until(search, "late-59").await;
    let mut late = page.matches("late-").count();
    while page.contains("Older") {
        page = console
            .page(&link(&page, "/messages?topic=Orders&amp;key=k&amp;"))
            .await;
        late += page.matches("late-").count();
    }
    assert!(late == 60 && page.contains("early-one"), "{late}: {page}");
    let page = console.page(&format!("{search}&before={between}")).await;
    assert!(
        page.contains("early-one") && !page.contains("late-"),
        "{page}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_binary_body_is_listed_in_hexadecimal() {
    let (_cluster, client, console) = small(crate::cluster_builder()).await;
    let producer = client.producer("sellers").build().await.unwrap();
    producer
        .send(Message::new("Orders", vec![0, 0x1b, 0xff]))
        .await
        .unwrap();
    until_async("the route", async || {
        client.admin().topic_route("Orders").await.is_ok()
    })
    .await;
    console
        .until("/messages?topic=Orders", "(3 bytes, binary) 001bff")
        .await;
}

#[tokio::test]
async fn with_access_control_visitors_of_minimq_sign_in_and_have_their_own_rights() {
    let folder = tempfile::tempdir().unwrap();
    let options = [
        "--set=authenticationEnabled=true",
        "--set=authorizationEnabled=true",
        r#"--set=initAuthenticationUser={"username":"root","password":"root-secret"}"#,
        "--filter-servers=0",
        "--no-proxy",
    ];
    let (_cluster, banner) = minimq(folder.path(), &options);
    let after = |label| {
        let (_, rest) = banner.split_once(label).expect(&banner);
        rest.split(['/', '\n']).next().unwrap()
    };
    let admin = |line: &str| {
        let mut command = super::scene::tool(after("name server  "));
        command
            .args(line.split(' '))
            .args(["--access-key=root", "--secret-key=root-secret"]);
        command.output().unwrap().status.success()
    };
    let address = after("console      http://");
    let get = async |keys: &str, path: &str| {
        let header = format!("Basic {}", STANDARD.encode(keys));
        ask(
            address,
            &format!("GET {path}"),
            &[("Authorization", &header)],
            "",
        )
        .await
    };
    assert!(admin("updateTopic -b broker-a -t Orders"));
    assert!(admin("topic produce Orders confidential"));
    assert!(admin("createUser -b broker-a -u guest -p guest-secret"));

    let nobody = ask(address, "GET /", &[], "").await;
    assert!(nobody.head.contains("Www-Authenticate"), "{nobody:?}");
    let messages = "/messages?topic=Orders";
    minimq_testkit::wait::until_async("the message", async || {
        let page = get("root:root-secret", messages).await;
        page.body.contains("confidential")
    })
    .await;
    assert_eq!(get("root:guess", messages).await.status, 401);
    for path in ["/", messages, "/groups", "/replication", "/diagnosis"] {
        let page = get("guest:guest-secret", path).await;
        assert_ne!(page.status, 401);
        assert!(
            !page.body.contains("confidential") && !page.body.contains("--access-key"),
            "{page:?}"
        );
    }
    assert!(admin("deleteUser -b broker-a -u guest"));
    assert_eq!(get("guest:guest-secret", "/").await.status, 401);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plots_appear_long_before_the_first_interval_is_over() {
    let cluster = crate::cluster_builder()
        .filter_servers(0)
        .start()
        .await
        .unwrap();
    let console = Console::sampling_every(3600, cluster.name_server(), &[]);
    console.until("/", "<svg").await;
}
