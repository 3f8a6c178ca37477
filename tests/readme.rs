//! Tests the code in the documentation. Blocks marked `sh` are run unchanged. Rust blocks must also be in this file or
//! the order service, where they are run, and Java blocks in the programs of tests/interop. All links must lead to
//! existing files and headings.

use std::path::{Path, PathBuf};
use std::process::Command as Process;
use std::time::Duration;

use minimq_client::{Client, Delivery, Filter, Message, TransactionState};
use minimq_common::acl::{Permission, PlainRequirement, REQUIRED_RIGHTS, Requirement, Right};
use minimq_testkit::wait::Within;
use minimq_testkit::{alone, ports};

/// The code blocks of a page in one language.
pub(crate) fn blocks(page: &str, language: &str) -> Vec<String> {
    let mut blocks = Vec::new();
    let mut rest = page;
    while let Some((_, after)) = rest.split_once(&format!("```{language}\n")) {
        let (block, after) = after.split_once("```").expect("a block ends");
        blocks.push(block.to_owned());
        rest = after;
    }
    blocks
}

fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
}

pub(crate) fn page(name: &str) -> String {
    std::fs::read_to_string(root().join(name)).unwrap()
}

/// Whether `source` contains `block`, regardless of white space and of a comma before a closing parenthesis.
fn stands_in(block: &str, source: &str) -> bool {
    let text = |text: &str| {
        text.split_whitespace()
            .collect::<String>()
            .replace(",)", ")")
    };
    text(source).contains(&text(block))
}

#[test]
fn rust_and_java_blocks_are_those_that_are_run() {
    let here = page("tests/readme.rs") + &page("examples/order_service.rs");
    let blocks_here = [
        "start/quick-start",
        "develop/produce",
        "develop/consume",
        "develop/filter",
        "develop/clients",
    ]
    .map(|name| blocks(&page(&format!("docs/{name}.md")), "rust"))
    .concat();
    assert_eq!(blocks_here.len(), 16);
    for block in blocks_here {
        // Only the address differs.
        let block = block.replace("\"127.0.0.1:9876\"", "name_server");
        assert!(stands_in(&block, &here), "not run here:\n{block}");
    }
    let java = page("tests/interop/java/src/main/java/minimq/interop/Basic.java");
    let blocks_java = blocks(&page("docs/develop/clients.md"), "java");
    assert_eq!(blocks_java.len(), 1);
    for block in blocks_java {
        let block = block.replace("\"127.0.0.1:9876\"", "c.namesrv");
        assert!(stands_in(&block, &java), "not run there:\n{block}");
    }
}

fn passes(message: &minimq_filter_sdk::Message) -> bool {
    use minimq_filter_sdk::{Message, filter};

    #[filter]
    fn affordable(message: &Message) -> bool {
        let limit = message.parameter_f64("limit").unwrap_or(100.0);
        message
            .property_f64("price")
            .is_ok_and(|price| price <= limit)
    }

    affordable(message)
}

async fn produce(name_server: &str) -> minimq_client::Result<()> {
    let client = Client::connect(name_server).await?;
    let producer = client.producer("my-producers").build().await?;
    let receipt = producer
        .send(Message::new("Orders", "hello").tag("TagA"))
        .await?;
    println!("stored as {}", receipt.id);
    Ok(())
}

async fn consume(name_server: &str, folder: &Path) -> Result<(), Box<dyn std::error::Error>> {
    let client = Client::connect(name_server).await?;
    let orders = client
        .push_consumer("my-consumers")
        .subscribe("Orders", Filter::tags("TagA || TagB"));
    let orders = orders
        .run(|order| async move { println!("{}: {:?}", order.id(), order.body()) })
        .await?;
    orders.ready().await?;
    orders.stop().await?;

    let sdk = minimq_filter_sdk::Message::new("Orders").with_property("price", "99.5");
    assert!(passes(&sdk), "the function runs in a test like this one");
    // This test uses another module than the page's `affordable`.
    let text = include_str!("../filtersrv/examples/price.wat");
    std::fs::write(folder.join("affordable.wasm"), text)?;
    std::env::set_current_dir(folder)?;
    let filter = Filter::wasm_file("affordable.wasm")?;
    let bargains = client
        .push_consumer("bargain-hunters")
        .subscribe("Orders", filter);
    let (told, mut tells) = tokio::sync::mpsc::unbounded_channel();
    let bargains = bargains
        .run(move |order| {
            let _ = told.send(order.body().clone());
            async {}
        })
        .await?;
    let producer = client.producer("sellers").build().await?;
    for price in [200, 50] {
        let order = Message::new("Orders", price.to_string());
        producer
            .send(order.property("price", price.to_string()))
            .await?;
    }
    assert_eq!(tells.recv().await.unwrap(), "50");
    bargains.stop().await.unwrap();
    client.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_rust_blocks_run() -> Result<(), Box<dyn std::error::Error>> {
    // It changes the working directory of the process.
    if alone::passed_in_child() {
        return Ok(());
    }
    let cluster = minimq::Cluster::builder().start().await?; // free ports, a temporary folder
    let name_server = cluster.name_server(); // "127.0.0.1:PORT", for any client; dropped = gone
    cluster.restart_role(minimq::Role::Broker(0)).await?; // same address, same messages
    produce(name_server).await?;
    let folder = tempfile::tempdir()?;
    consume(name_server, folder.path()).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_rust_block_of_sql_filters_gets_only_the_match()
-> Result<(), Box<dyn std::error::Error>> {
    let cluster = minimq::Cluster::builder().start().await?;
    let client = Client::connect(cluster.name_server()).await?;
    let producer = client.producer("sellers").build().await?;
    for (body, price) in [("piano", "4000"), ("book", "19.90")] {
        let sale = Message::new("Sales", body).property("region", "EU");
        producer.send(sale.property("price", price)).await?;
    }
    let filter = Filter::sql("region = 'EU' AND price <= 100");
    let consumer = client
        .pull_consumer("eu-bargains")
        .subscribe("Sales", filter);
    let consumer = consumer.start().await?;
    let sales = consumer.poll(Duration::from_secs(20)).await?;
    for sale in &sales {
        println!("{:?}", sale.body());
    }
    consumer.commit().await?;
    consumer.stop().await?;
    let bodies: Vec<_> = sales.iter().map(|sale| sale.body().clone()).collect();
    assert_eq!(bodies, ["book"]);
    client.shutdown().await;
    Ok(())
}

async fn store_payment(_message_id: String) -> TransactionState {
    TransactionState::Commit
}

async fn look_up_payment(_message_id: String) -> TransactionState {
    TransactionState::Commit
}

async fn send_in_each_way(client: &Client) -> minimq_client::Result<()> {
    client.create_topic("Orders").await?;
    let producer = client.producer("shop").build().await?;
    let order = Message::new("Orders", r#"{"total":250}"#)
        .tag("Paid")
        .key("order-17")
        .property("region", "EU");
    let receipt = producer.send(order).await?;
    println!("stored as {}", receipt.id);

    for step in ["created", "paid", "shipped"] {
        producer
            .send_in_group("order-17", Message::new("Orders", step))
            .await?;
    }

    let cancellation =
        Message::new("Orders", "cancel order-17").deliver_after(Duration::from_secs(30 * 60));
    let receipt = producer.send(cancellation).await?;
    // When the payment arrives:
    if let Some(handle) = receipt.recall_handle() {
        producer.recall(handle).await?;
    }
    assert!(receipt.recall_handle().is_some());

    let payments = client
        .producer("payments")
        .transaction_checker(|message| look_up_payment(message.id()))
        .build()
        .await?;
    let paid = Message::new("Orders", "order-17 is paid");
    let (_, state) = payments
        .send_in_transaction(paid, |receipt| store_payment(receipt.id))
        .await?;
    match state {
        TransactionState::Commit => println!("paid, and the message follows"),
        TransactionState::Rollback => println!("not paid"),
        TransactionState::Unknown => println!("the checker will decide"),
    }
    assert_eq!(state, TransactionState::Commit);
    Ok(())
}

static BILLED: std::sync::Mutex<Vec<String>> = std::sync::Mutex::new(Vec::new());

async fn charge(order: &serde_json::Value) -> anyhow::Result<()> {
    BILLED.lock().unwrap().push(order.to_string());
    Ok(())
}

async fn bill(order: Delivery) -> anyhow::Result<()> {
    let order: serde_json::Value = order.json()?;
    anyhow::ensure!(order["total"].is_u64(), "the order has no total");
    charge(&order).await
}

#[tokio::test]
async fn an_order_without_a_total_is_not_billed() -> anyhow::Result<()> {
    let order = Delivery::builder(Message::new("Orders", "{}")).build()?;
    let error = bill(order).await.unwrap_err();
    assert_eq!(error.to_string(), "the order has no total");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_handler_of_the_manual_gets_what_its_producer_sends()
-> Result<(), Box<dyn std::error::Error>> {
    let cluster = minimq::Cluster::builder().start().await?;
    let client = Client::connect(cluster.name_server()).await?;
    send_in_each_way(&client).await?;
    let billing = client
        .push_consumer("billing")
        .subscribe("Orders", Filter::tags("Paid"))
        .run(bill)
        .await?;
    billing.ready().await?;
    let is_billed = async || *BILLED.lock().unwrap() == [r#"{"total":250}"#];
    let billed = Within(Duration::from_secs(60))
        .attempt_async(is_billed)
        .await;
    assert!(billed.is_some(), "{BILLED:?}");
    client.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_receiver_of_the_manual_gets_a_message() -> Result<(), Box<dyn std::error::Error>> {
    let cluster = minimq::Cluster::builder().start().await?;
    let client = Client::connect(cluster.name_server()).await?;
    let producer = client.producer("uploaders").build().await?;
    producer.send(Message::new("Uploads", "picture")).await?;
    let mut made = 0;
    let mut make_thumbnail = |_picture: &[u8]| {
        made += 1;
        Ok::<(), String>(())
    };
    let receiver = client
        .receiver("thumbnails")
        .subscribe("Uploads", "*")
        .start()
        .await?;
    for message in receiver.receive(10, Duration::from_secs(20)).await? {
        match make_thumbnail(message.body()) {
            Ok(()) => message.finish(),
            Err(_) => message.retry_after(Duration::from_secs(60)).await?,
        }
    }
    receiver.stop().await?;
    assert_eq!(made, 1);
    client.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_loop_of_the_manual_finishes_its_job_at_the_stop()
-> Result<(), Box<dyn std::error::Error>> {
    let cluster = minimq::Cluster::builder().start().await?;
    let client = Client::connect(cluster.name_server()).await?;
    client.create_topic("Orders").await?;
    let producer = client.producer("shop").build().await?;
    let sent = producer.send(Message::new("Orders", "order")).await?;
    let has_begun = tokio::sync::Notify::new();
    let signal = has_begun.notified();
    let export = async |_: &[u8]| {
        has_begun.notify_one();
        tokio::task::yield_now().await;
    };
    let exports = client
        .pull_consumer("exports")
        .subscribe("Orders", "*")
        .start()
        .await?;
    let mut orders = exports.messages();
    let work = async {
        while let Some(order) = orders.next().await {
            export(order.body()).await;
            order.ack();
        }
    };
    let ((), stopped) = tokio::join!(work, exports.run_until(signal));
    stopped?;
    assert_eq!(
        client
            .admin()
            .consumer_offset("exports", &sent.queue)
            .await?,
        Some(1)
    );
    Ok(())
}

/// Replaces `cargo` by a program that does nothing, since everything is built. Waits until started servers are ready.
const PRELUDE: &str = r#"
set -euo pipefail
trap 'jobs -p | xargs -r kill 2>/dev/null; wait' EXIT
export NAMESRV_ADDR=127.0.0.1:9876
started=0
wait_ready() {
  started=$((started + 1))
  for _ in $(seq 600); do
    [ "$(cat logs/* 2>/dev/null | grep -cE 'boot success|is ready')" -ge $started ] && return 0
    sleep 0.1
  done
  echo "not ready:"; tail -n 5 logs/*; exit 1
}
cargo() {
  case "$*" in
    run) target/debug/minimq --memory --port 9876 & wait_ready ;;
    "test --workspace" | "build --bins") ;;
    # In the new project of a filter, which tests/mqadmin/filters.rs builds.
    test) [ -f src/lib.rs ] ;;
    "build --release --target wasm32-unknown-unknown")
      mkdir -p target/wasm32-unknown-unknown/release
      cp "$FILTER" "target/wasm32-unknown-unknown/release/$(basename "$PWD").wasm" ;;
    *) echo "cargo $*: this test does not know what that does"; exit 1 ;;
  esac
}
"#;

/// Creates a folder as the pages expect it, with `conf` and the programs. Ports are replaced by free ones.
fn checkout(folder: &Path, ports: &dyn Fn(&str) -> String) {
    let programs = folder.join("target/debug");
    std::fs::create_dir_all(&programs).unwrap();
    std::fs::create_dir_all(folder.join("conf")).unwrap();
    std::fs::create_dir_all(folder.join("logs")).unwrap();
    std::os::unix::fs::symlink(root().join("filtersrv"), folder.join("filtersrv")).unwrap();
    for (name, binary) in [
        ("minimq", env!("CARGO_BIN_EXE_minimq")),
        ("mqadmin", env!("CARGO_BIN_EXE_mqadmin")),
        ("mqnamesrv", env!("CARGO_BIN_EXE_mqnamesrv")),
        ("mqbroker", env!("CARGO_BIN_EXE_mqbroker")),
        ("mqfiltersrv", env!("CARGO_BIN_EXE_mqfiltersrv")),
        #[cfg(feature = "proxy")]
        ("mqproxy", env!("CARGO_BIN_EXE_mqproxy")),
    ] {
        // The output of a server goes to a file, in which `wait_ready` looks for its start message.
        let log = match name {
            "mqadmin" => String::new(),
            _ => format!(" >logs/{name}.$$"),
        };
        let script = format!("#!/bin/sh\nexec {binary} \"$@\"{log}\n");
        let path = programs.join(name);
        std::fs::write(&path, script).unwrap();
        let mode = std::os::unix::fs::PermissionsExt::from_mode(0o755);
        std::fs::set_permissions(&path, mode).unwrap();
    }
    for entry in std::fs::read_dir(root().join("conf")).unwrap() {
        let path = entry.unwrap().path();
        if path.is_file() {
            let text = std::fs::read_to_string(&path).unwrap();
            let copy = folder.join("conf").join(path.file_name().unwrap());
            std::fs::write(copy, ports(&text)).unwrap();
        }
    }
}

#[test]
fn the_shell_blocks_of_the_readme_run() {
    run_shell_blocks("README.md", "");
}

#[test]
fn the_chinese_readme_has_the_same_commands_links_and_figures() {
    let facts = |name: &str| {
        let text = page(name);
        let code = [blocks(&text, "sh"), blocks(&text, "bash")].concat();
        let without_comment = |line: &str| line.split(" #").next().unwrap().trim().to_owned();
        let commands: Vec<_> = code.concat().lines().map(without_comment).collect();
        let links: Vec<_> = links(&text)
            .filter(|link| !link.starts_with("README"))
            .map(str::to_owned)
            .collect();
        let mut figures: Vec<_> = text
            .split(|letter: char| !letter.is_ascii_digit())
            .filter(|digits| !digits.is_empty())
            .map(str::to_owned)
            .collect();
        figures.sort();
        (commands, links, figures)
    };
    let english = facts("README.md");
    assert!(english.0.len() > 10, "{english:?}");
    assert_eq!(facts("README.zh-CN.md"), english);
}

#[test]
fn the_shell_blocks_of_the_quick_start_run() {
    run_shell_blocks("docs/start/quick-start.md", "");
}

#[test]
fn the_shell_blocks_of_the_page_on_producing_run() {
    run_shell_blocks("docs/develop/produce.md", "cargo run\n");
}

#[test]
fn the_shell_blocks_of_the_page_on_filters_run() {
    run_shell_blocks("docs/develop/filter.md", "cargo run\n");
}

#[test]
fn the_shell_blocks_of_the_page_on_separate_roles_run() {
    run_shell_blocks("docs/operate/separate-roles.md", "");
}

#[test]
fn the_shell_blocks_of_the_page_on_replication_run() {
    run_shell_blocks("docs/operate/replicate.md", "");
}

#[test]
fn the_shell_blocks_of_the_page_on_retention_run() {
    run_shell_blocks("docs/operate/retain.md", "cargo run\n");
}

#[test]
fn the_shell_blocks_of_the_page_on_backups_run() {
    run_shell_blocks("docs/operate/back-up.md", "cargo run\n");
}

#[test]
fn the_shell_blocks_of_the_page_on_monitoring_run() {
    run_shell_blocks("docs/operate/monitor.md", "cargo run\n");
}

#[test]
fn the_shell_blocks_of_the_page_on_accounts_run() {
    run_shell_blocks("docs/reference/accounts.md", "");
}

/// Runs `setup`, and then the shell blocks of a page. A command with the comment `prints only: TEXT` must print just
/// that.
fn run_shell_blocks(name: &str, setup: &str) {
    let folder = tempfile::tempdir().unwrap();
    // `minimq` derives its brokers' ports from that of the name server.
    let base = ports::free(60);
    let ports = |text: &str| {
        let mut text = text.replace("9876", &base.to_string());
        for (usual, above) in [("10911", 10), ("10921", 20), ("10931", 30)] {
            text = text.replace(usual, &(base + above).to_string());
        }
        text.replace("Port=8081", &format!("Port={}", base + 40))
    };
    checkout(folder.path(), &ports);
    let commands = blocks(&page(name), "sh").concat();
    assert!(!commands.is_empty(), "{name} has no shell blocks");
    let mut script = ports(PRELUDE) + setup;
    // The first pages set the path themselves.
    if !commands.contains("export PATH=") {
        script.push_str("export PATH=$PWD/target/debug:$PATH\n");
    }
    for line in commands.lines() {
        match line.split_once("# prints only: ") {
            Some((command, text)) => {
                script.push_str(&format!("{} | diff - <(echo '{text}')", ports(command)));
            }
            None => script.push_str(&ports(line)),
        }
        script.push('\n');
    }
    if name == "docs/reference/accounts.md" {
        // No step needs the filter server or the proxy, but all four roles must have started.
        script.push_str(&"wait_ready\n".repeat(3 + usize::from(cfg!(feature = "proxy"))));
    }
    let output = Process::new("bash")
        .args(["-c", &script])
        .current_dir(folder.path())
        .env("HOME", folder.path())
        .env_remove("XDG_CONFIG_HOME")
        .env("FILTER", root().join("filtersrv/examples/price.wat"))
        .envs(minimq_testkit::ON_A_FULL_DISK)
        // Each broker would reserve two files of 1 GiB.
        .env("MINIMQ_MAPPEDFILESIZECOMMITLOG", "16777216")
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "{name}: {}\n{}{}",
        output.status,
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
    let printed = String::from_utf8_lossy(&output.stdout);
    // A page shows a refusal as `COMMAND || echo TEXT`, so that text must have been printed.
    for (_, refusal) in script
        .lines()
        .filter_map(|line| line.split_once("|| echo "))
    {
        assert!(
            printed.contains(refusal.trim_matches('"')),
            "{name}: not {refusal}"
        );
    }
}

#[test]
fn the_keys_of_an_elected_set_work_behind_the_shipped_files() {
    let folder = tempfile::tempdir().unwrap();
    let added = blocks(&page("docs/operate/replicate.md"), "properties");
    let programs = [
        ("namesrv", env!("CARGO_BIN_EXE_mqnamesrv")),
        ("broker", env!("CARGO_BIN_EXE_mqbroker")),
    ];
    assert_eq!(added.len(), programs.len());
    for ((role, program), keys) in programs.into_iter().zip(added) {
        let keys = keys.replace("10.0.0.", "127.0.1.");
        let keys = keys.replace("/var/lib/minimq", folder.path().to_str().unwrap());
        let file = folder.path().join(format!("{role}.conf"));
        std::fs::write(&file, page(&format!("conf/{role}.conf")) + &keys).unwrap();
        let run = |option: &str| {
            let mut command = Process::new(program);
            command.env("HOME", folder.path()).arg(option).arg("-c");
            let output = command.arg(&file).output().unwrap();
            assert!(output.status.success(), "{output:?}");
            String::from_utf8(output.stdout).unwrap()
        };
        run("-t");
        // The other machines have to reach it.
        assert!(!run("-p").contains("bindAddress=127.0.0.1"), "{role}");
    }
}

/// All documentation pages of this repository.
fn pages(folder: &Path, found: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_str().unwrap();
        if path.is_dir() && name != "target" && !name.starts_with('.') {
            pages(&path, found);
        } else if name.ends_with(".md") {
            found.push(path);
        }
    }
}

fn links(page: &str) -> impl Iterator<Item = &str> {
    let rests = page.split("](").skip(1);
    rests.map(|rest| rest.split(')').next().unwrap())
}

/// The anchor that GitHub creates for a heading.
fn anchor(heading: &str) -> String {
    let kept = |c: char| c.is_alphanumeric() || c == '-' || c == '_' || c == ' ';
    let text: String = heading.trim().chars().filter(|c| kept(*c)).collect();
    text.to_lowercase().replace(' ', "-")
}

#[test]
fn links_lead_to_files_and_headings_that_exist() {
    let mut all = Vec::new();
    pages(&root(), &mut all);
    let mut count = 0;
    for path in all {
        let text = std::fs::read_to_string(&path).unwrap();
        for link in links(&text).filter(|link| !link.contains("://")) {
            count += 1;
            let (file, heading) = link.split_once('#').unwrap_or((link, ""));
            let target = match file {
                "" => path.clone(),
                _ => path.parent().unwrap().join(file),
            };
            assert!(target.exists(), "{}: {link}", path.display());
            let headings = || {
                let page = std::fs::read_to_string(&target).unwrap();
                let lines = page.lines().filter(|line| line.starts_with('#'));
                lines
                    .map(|line| anchor(line.trim_start_matches('#')))
                    .collect::<Vec<_>>()
            };
            assert!(
                heading.is_empty() || headings().iter().any(|one| one == heading),
                "{}: no heading {link}",
                path.display()
            );
        }
    }
    assert!(count > 20, "{count} links");
}

#[test]
fn the_table_of_contents_lists_every_page_of_the_manual() {
    let manual = root().join("docs");
    let mut all = Vec::new();
    pages(&manual, &mut all);
    let contents = page("docs/SUMMARY.md");
    let listed: Vec<_> = links(&contents).map(|link| manual.join(link)).collect();
    all.retain(|path| !listed.contains(path));
    assert_eq!(all, [manual.join("SUMMARY.md")]);
}

#[test]
fn the_units_name_programs_and_files_that_exist() {
    // `packaging/install/check` runs the commands of these.
    let of_nodes = [
        "minimq-node.service",
        "minimq-backup.service",
        "minimq-backup.timer",
        "minimq-standby.service",
    ];
    let units = std::fs::read_dir(root().join("conf/systemd"))
        .unwrap()
        .map(|entry| entry.unwrap().path());
    for unit in units.filter(|unit| !of_nodes.iter().any(|name| unit.ends_with(name))) {
        let text = std::fs::read_to_string(unit).unwrap();
        let start = text
            .lines()
            .find_map(|line| line.strip_prefix("ExecStart="));
        let words: Vec<&str> = start.expect("a unit starts something").split(' ').collect();
        let [program, "-c", file] = words[..] else {
            panic!("{words:?}");
        };
        let role = program.strip_prefix("/usr/local/bin/mq").unwrap();
        assert!(
            root().join(format!("src/bin/mq{role}.rs")).exists(),
            "{program}"
        );
        assert_eq!(file, format!("/etc/minimq/{role}.conf"));
        let keys = page(&format!("conf/{role}.conf"));
        let mut suggested = keys.lines().filter_map(|line| line.split_once("logDir="));
        assert!(suggested.all(|(_, folder)| folder == "/var/log/minimq"));
        assert!(text.contains("\nLogsDirectory=minimq\n"), "{role}");
    }
}

fn right_text(right: Right<'_>) -> String {
    let plain = match right.plain {
        PlainRequirement::Admin => "admin".to_owned(),
        PlainRequirement::Permission(Permission::ANY) => "PUB or SUB".to_owned(),
        PlainRequirement::Permission(permission) => permission.to_string(),
    };
    let mut actions: Vec<_> = right.actions.names().collect();
    if actions.is_empty() {
        actions.push("Super");
    }
    format!("{plain} ({})", actions.join(" or "))
}

fn needs_text(asks: &[Requirement]) -> String {
    let mut parts: Vec<(Vec<&str>, String)> = Vec::new();
    for ask in asks {
        let (resource, right) = match *ask {
            Requirement::Topic(_, level) => ("topic", level.on_topic("")),
            Requirement::Group(_, level) => ("group", level.on_group("")),
            Requirement::Cluster(level) => ("cluster", level.on_cluster()),
            Requirement::Body(level) => ("each topic and group", level.on_topic("")),
            Requirement::Message(level) => ("message", level.on_topic("")),
            Requirement::NewTopic(level) => ("topic", level.on_topic("")),
            Requirement::Entries(level) => ("entries", level.on_topic("")),
            Requirement::OtherAccounts(level) => (
                "cluster, to see those of other accounts",
                level.on_cluster(),
            ),
        };
        let right = right_text(right);
        match parts.iter_mut().find(|(_, known)| *known == right) {
            Some((resources, _)) if resources.contains(&resource) => {}
            Some((resources, _)) => resources.push(resource),
            None => parts.push((vec![resource], right)),
        }
    }
    let texts = parts
        .iter()
        .map(|(resources, right)| format!("{}: {right}", resources.join(", ")));
    texts
        .reduce(|all, next| format!("{all}; {next}"))
        .unwrap_or_else(|| "any account".to_owned())
}

#[test]
fn the_rights_table_is_that_of_the_code() {
    let mut seen = std::collections::BTreeSet::new();
    let mut table = String::new();
    for row in REQUIRED_RIGHTS {
        assert!(
            row.codes.iter().all(|code| seen.insert(code)),
            "a code has two rows: {row:?}"
        );
        let codes: Vec<_> = row.codes.iter().map(i32::to_string).collect();
        table += &format!(
            "| {} | {} | {} |\n",
            codes.join(", "),
            row.what,
            needs_text(row.requirements)
        );
    }
    let is_shown = page("docs/reference/rights.md").contains(&format!("---|\n{table}\n"));
    assert!(
        is_shown,
        "copy this into docs/reference/rights.md:\n{table}"
    );
}

/// The cells of each row of the tables that have this head.
fn rows<'p>(page: &'p str, head: &str) -> Vec<Vec<&'p str>> {
    let tables = page.split("\n\n").filter(|part| part.starts_with(head));
    tables
        .flat_map(|table| table.lines().skip(2))
        .map(|row| row.split('|').skip(1).map(str::trim).collect())
        .collect()
}

#[test]
fn the_limits_have_the_defaults_of_the_brokers_keys() {
    let (limits, keys) = (
        page("docs/reference/limits.md"),
        page("docs/reference/broker-keys.md"),
    );
    let mut with_key = rows(&limits, "| limit | default | key |");
    with_key.retain(|row| !row[2].is_empty());
    assert!(with_key.len() > 15, "{with_key:?}");
    for row in with_key {
        let (number, unit) = row[1].split_once(' ').unwrap_or((row[1], ""));
        let factor: u64 = match unit {
            "" | "%" => 1,
            "MiB" => 1 << 20,
            "days" => 86_400,
            _ => panic!("unknown unit: {row:?}"),
        };
        let default = number.replace(',', "").parse::<u64>().unwrap() * factor;
        let listed = format!("\n| {} | `{default}` |", row[2]);
        assert!(keys.contains(&listed), "not the default: {row:?}");
    }
}
