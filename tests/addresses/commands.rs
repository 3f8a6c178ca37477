//! Every command of `mqadmin` through one mapped port.

use std::collections::BTreeSet;

use serde_json::Value;

use super::{Container, EVEN_LENGTH, ok};
use crate::mqadmin::support::{Run, finish, tool};

/// They ask no server, or have no end.
const LEFT_OUT: [&str; 9] = [
    "completion",
    "context",
    "restore",
    "storeVerify",
    "storeDump",
    "archive list",
    "archive export",
    "filter new",
    "console",
];

/// Makes the examples end soon, and keeps them to the test's own servers and files.
const REPLACED: [(&str, &str); 17] = [
    (" -n 127.0.0.1:9876", ""),
    ("127.0.0.1:10911", "BROKER"),
    ("7F00000100002A9F0000000000000000", "OFFSET_ID"),
    ("0A0000090DEF18B4AAC27E0F3A5C0001", "UNIQUE_ID"),
    ("/backups/", ""),
    ("conf/broker.conf", "-c DefaultCluster"),
    (" > cluster.yaml", ""),
    ("\"order 17\"", "order"),
    ("--sql \"price > 10\"", "--last 1 --max 1"),
    ("--interval 2", "--times 1"),
    ("--interval 60", "--times 1"),
    ("--password -", "--password secret123"),
    ("big-orders.wasm", "even.wat"),
    ("affordable.wasm", "even.wat"),
    ("-o 17", "-o 0"),
    ("-p 4", "-p 6"),
    ("--timeout 120", "--timeout 20"),
];

/// The example of each command, from the page that is generated from the tool. Those that remove something come last.
fn examples() -> Vec<String> {
    let page = std::fs::read_to_string("docs/reference/commands.md").unwrap();
    // The page only names RocketMQ's commands, so their examples come from the help.
    let (own, stock) = page.split_once("## RocketMQ's commands").unwrap();
    let helps = Vec::from_iter(stock.split("\n| `").skip(1).map(|row| {
        let name = row.split('`').next().unwrap();
        finish(tool().args(["help", name])).out
    }));
    let of_stock = helps
        .iter()
        .map(|help| help.split_once("Example:\n  mqadmin ").unwrap().1);
    let mut examples = Vec::new();
    for rest in own.split("Example: `mqadmin ").skip(1).chain(of_stock) {
        let mut line = rest.split(['`', '\n']).next().unwrap().to_owned();
        if LEFT_OUT.iter().any(|name| line.starts_with(name)) {
            continue;
        }
        for (from, to) in REPLACED {
            line = line.replace(from, to);
        }
        let leaves_test = [" /", "://", "127.0.0.1:"]
            .iter()
            .any(|part| line.contains(part));
        assert!(!leaves_test, "add to REPLACED: {line}");
        // These would wait for the route caches of clients.
        if ["topic resize", "broker drain", "broker retire"]
            .iter()
            .any(|name| line.starts_with(name))
        {
            line.push_str(" --dry-run");
        }
        examples.push(line);
    }
    examples.sort_by_key(|line| {
        ["purge", "detach", "delete"]
            .iter()
            .position(|verb| line.contains(verb))
    });
    examples
}

fn run_all(examples: &[String], name_servers: &str, broker: &str) -> Vec<Run> {
    let folder = tempfile::tempdir().unwrap();
    ok(name_servers, "topic create Orders --queues 1");
    ok(name_servers, "group create billing");
    let sent = ok(
        name_servers,
        "sendMessage -t Orders -p order -k order-17 -b broker-a -i 0 --json",
    );
    let sent: Value = serde_json::from_str(&sent).unwrap();
    std::fs::write(folder.path().join("even.wat"), EVEN_LENGTH).unwrap();
    std::fs::write(
        folder.path().join("cluster.yaml"),
        "topics:\n  Applied: {queues: 1}\n",
    )
    .unwrap();
    let run = |line: &String| {
        let words = line.split(' ').map(|word| match word {
            "BROKER" => broker,
            "OFFSET_ID" => sent["offsetId"].as_str().unwrap(),
            "UNIQUE_ID" => sent["id"].as_str().unwrap(),
            word => word,
        });
        finish(
            tool()
                .args(words)
                .args(["-n", name_servers])
                .current_dir(folder.path()),
        )
    };
    examples.iter().map(run).collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs hundreds of commands; .ci/run full runs it"]
async fn every_command_ends_as_it_does_with_the_inner_addresses() {
    let builder = crate::cluster_builder().brokers(2).catalog();
    let (container, twin) = tokio::join!(Container::start(builder.clone()), builder.start());
    let (twin, examples) = (twin.unwrap(), examples());
    let (name_server, broker) = (twin.name_server(), &twin.brokers()[0]);
    let (through, direct) = std::thread::scope(|threads| {
        let direct = threads.spawn(|| run_all(&examples, name_server, broker));
        let through = run_all(
            &examples,
            &container.port.address,
            &container.cluster.brokers()[0],
        );
        (through, direct.join().unwrap())
    });
    let mut differences = BTreeSet::new();
    for ((line, through), direct) in examples.iter().zip(&through).zip(&direct) {
        println!("{} {line}: {}", through.status, through.err.trim());
        let text = format!("{}{}", through.out, through.err);
        if through.status != direct.status || text.contains("cannot connect") {
            differences.insert(format!("{line}: {through:?}, but directly {direct:?}"));
        }
    }
    assert!(differences.is_empty(), "{differences:#?}");
    assert!(through.iter().filter(|run| run.status == 0).count() > 90);
}
