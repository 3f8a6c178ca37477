//! Runs every command with one cluster. Its text output must match `snapshots/COMMAND.txt`, and the fields of its JSON
//! must match `mqadmin/JSON.md`. Parts that differ between runs are masked. To update the files:
//! `MQADMIN_SNAPSHOTS=write cargo test --workspace --test programs snapshots`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use minimq::Data;
use minimq_client::{Client, Filter, Message, OrderedOutcome, StartFrom};

use super::json_shapes::{Seen, Shapes, command_name};
use super::masks::Masks;
use super::snapshot_scenes as scenes;
use super::support::{Lab, Run, WAIT, bare, commit, exit, finish, runtime, tool};

/// The collected output, by command.
#[derive(Default)]
pub(super) struct Book {
    pub(super) masks: Masks,
    name_server: String,
    pub(super) account: Option<(&'static str, &'static str)>,
    pages: BTreeMap<String, String>,
    seen: Seen,
}

/// Fields that only other tests print, or only brokers and clients of RocketMQ.
const ELSEWHERE: &[&str] = &[
    "backup/0: .damaged[]",
    "restore/0: .damaged[]",
    "aclList/",
    "cleanBrokerMetadata/",
    "cluster health/0: .findings[].message",
    "console/",
    "dryRun/0: .effect",
    "dryRun/0: .resizes",
    "consumed/0: .remark",
    "filter attach/0: .trial",
    "filter list/0: [].filters[].lastError",
    "mismatch/",
    "note/",
    "consumerProgress/0: .received",
    "consumerProgress/0: .recipients",
    "consumerProgress/1: .received",
    "found/0: .bodyHex",
    "getSyncStateSet/",
    "groupConfig/0: .consumeMessageOrderly",
    "groupConfig/0: .consumeTimeoutMinute",
    "groupConfig/0: .groupRetryPolicy",
    "groupConfig/0: .groupSysFlag",
    "groupConfig/0: .subscriptionDataSet",
    "groupConfig/0: .attributes",
    "haStatus/",
    "message/0: .bodyHex",
    "queryMsgById/4: ",
    "storeDump/0: .bodyHex",
    "replica/",
    "topic produce/0: .created",
    "topic produce/0: .duplicates",
    "topic produce/0: .speed",
];

/// How an output is masked before it is compared.
#[derive(Clone, Copy)]
pub(super) enum Kept<'k> {
    /// Replaces ids, addresses and times.
    Steady,
    /// Replaces figures too.
    Loose,
    /// Keeps only the lines that begin with one of these texts.
    Only(&'k [&'k str]),
    /// The same, and replaces figures too.
    OnlyLoose(&'k [&'k str]),
}

impl Book {
    /// Continues with another cluster.
    pub(super) fn know(&mut self, lab: &Lab) {
        self.name_server = lab.name_server().to_owned();
        self.masks.hide_address(lab.name_server(), "name srv");
        let brokers = lab.cluster.brokers().iter().zip(["broker-a", "broker-b"]);
        for (addr, name) in brokers {
            self.masks.hide_address(addr, name);
        }
        for addr in lab.cluster.filter_servers() {
            self.masks.hide_address(addr, "filter srv");
        }
    }

    fn run(&self, words: &[&str]) -> Run {
        let mut command = tool();
        command.args(words).args(["-n", &self.name_server]);
        if let Some((key, secret)) = self.account {
            command
                .env("MINIMQ_ACCESS_KEY", key)
                .env("MINIMQ_SECRET_KEY", secret);
        }
        finish(&mut command)
    }

    fn keep(&mut self, line: &str, text: &str, kept: Kept) {
        let shown = match kept {
            Kept::Steady => self.masks.steady(text),
            Kept::Loose => self.masks.loose(text),
            Kept::Only(beginnings) => lines_of(&self.masks.steady(text), beginnings),
            Kept::OnlyLoose(beginnings) => lines_of(&self.masks.loose(text), beginnings),
        };
        let command = command_name(&Vec::from_iter(line.split_whitespace()));
        let page = self.pages.entry(command.replace(' ', "-")).or_default();
        if !page.is_empty() {
            page.push('\n');
        }
        let line = self.masks.steady(line);
        page.push_str(&format!("$ mqadmin {line}\n{shown}"));
    }

    /// Runs a command that must succeed, with text output and with JSON.
    pub(super) fn take(&mut self, kept: Kept, lines: &[&str]) {
        for line in lines {
            self.text(kept, line);
            self.json(&line.split_whitespace().collect::<Vec<_>>());
        }
    }

    pub(super) fn text(&mut self, kept: Kept, line: &str) {
        let run = self.run(&line.split_whitespace().collect::<Vec<_>>());
        assert_eq!((run.status, run.err.as_str()), (0, ""), "{line}: {run:?}");
        self.keep(line, &run.out, kept);
    }

    /// Runs a command that must succeed, and records its warning too.
    fn warned(&mut self, line: &str) {
        let words: Vec<&str> = line.split_whitespace().collect();
        let run = self.run(&words);
        assert_eq!(run.status, 0, "{line}: {run:?}");
        self.keep(line, &(run.out + &run.err), Kept::Steady);
        self.json(&words);
    }

    pub(super) fn json(&mut self, words: &[&str]) {
        let words: Vec<&str> = words.iter().copied().chain(["--output", "json"]).collect();
        let run = self.run(&words);
        assert!(
            [0, exit::INCOMPLETE].contains(&run.status),
            "{words:?}: {run:?}"
        );
        let shapes = Shapes::documented();
        shapes.check(&command_name(&words), &run.out, &mut self.seen);
    }

    /// Runs a command that must fail, and records its message and status.
    pub(super) fn refused(&mut self, line: &str) {
        self.not_done(Kept::Steady, line);
    }

    pub(super) fn not_done(&mut self, kept: Kept, line: &str) {
        let words: Vec<&str> = line.split_whitespace().collect();
        let run = self.run(&words);
        assert_ne!(run.status, 0, "{line}: {run:?}");
        let text = format!("{}{}[status {}]\n", run.out, run.err, run.status);
        self.keep(line, &text, kept);
    }

    /// Compares the output with the snapshot files, or writes them.
    fn close(self) {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/mqadmin/snapshots");
        if std::env::var("MQADMIN_SNAPSHOTS").is_ok_and(|value| value == "write") {
            for (command, page) in &self.pages {
                std::fs::write(folder.join(format!("{command}.txt")), page).unwrap();
            }
        }
        let mut differing = Vec::new();
        for (command, page) in &self.pages {
            let file = folder.join(format!("{command}.txt"));
            let before = std::fs::read_to_string(&file).unwrap_or_default();
            if before != *page {
                differing.push(format!("== {command} was\n{before}\n== and is\n{page}"));
            }
        }
        assert!(differing.is_empty(), "{}", differing.join("\n"));
        // Every flat command has a snapshot, and there is none for a command that did not run.
        for command in commands() {
            assert!(self.pages.contains_key(&command), "{command}");
        }
        let files = std::fs::read_dir(&folder).unwrap().map(|entry| {
            let path = entry.unwrap().path();
            path.file_stem().unwrap().to_str().unwrap().to_owned()
        });
        assert_eq!(
            files.collect::<BTreeSet<_>>(),
            self.pages.into_keys().collect()
        );
        // Every documented field was printed.
        let missing: Vec<String> = Shapes::documented()
            .all_fields()
            .difference(&self.seen)
            .filter(|field| !ELSEWHERE.iter().any(|other| field.starts_with(other)))
            .cloned()
            .collect();
        assert!(missing.is_empty(), "never printed: {missing:#?}");
    }
}

fn lines_of(text: &str, beginnings: &[&str]) -> String {
    let lines = text
        .lines()
        .filter(|line| beginnings.iter().any(|b| line.starts_with(b)));
    lines.map(|line| format!("{line}\n")).collect()
}

fn commands() -> Vec<String> {
    let list = bare("").out;
    let lines = list.lines().filter_map(|line| line.strip_prefix("   "));
    lines
        .filter_map(|line| Some(line.split_whitespace().next()?.to_owned()))
        .collect()
}

#[test]
fn every_command_has_its_json_documented() {
    for command in commands() {
        assert!(Shapes::documented().has(&command), "{command}");
    }
}

#[test]
fn every_command_prints_its_snapshot_and_the_documented_json() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name);
    let data = path("data");
    let lab = start(&data);
    let mut book = Book::default();
    book.know(&lab);
    book.masks
        .hide(&folder.path().display().to_string(), "folder");
    topics(&lab, &mut book);
    let first = messages(&lab, &mut book);
    brokers(&lab, &mut book);
    groups(&lab, &mut book, &first);
    scenes::filters(&lab, &mut book, folder.path());
    scenes::files(&mut book, folder.path());
    lab.ok("updateSubGroup -b broker-a -g SnapCopyCG");
    scenes::deletions(&mut book);
    drop(lab);
    scenes::stores(&mut book, &data.join("broker-a"));
    scenes::damage(&mut book, &data);
    scenes::retention(&mut book, &path("archived"));
    scenes::accounts(&mut book);
    scenes::users(&mut book);
    book.close();
}

/// Starts two brokers whose addresses sort like their names, and filter servers likewise. So output that is sorted by
/// address always has the same order.
pub(super) fn start(data: &Path) -> Lab {
    loop {
        let builder = crate::cluster_builder()
            .brokers(2)
            .data(Data::Folder(data.to_owned()))
            .set("enablePropertyFilter", "true")
            .set("traceTopicEnable", "true");
        let cluster = runtime().block_on(builder.start()).unwrap();
        if cluster.brokers().is_sorted() && cluster.filter_servers().is_sorted() {
            return Lab { cluster };
        }
    }
}

fn topics(lab: &Lab, book: &mut Book) {
    book.take(
        Kept::Steady,
        &[
            "updateTopic -c DefaultCluster -t Snap -r 2 -w 2",
            "updateTopic -b broker-b -t SnapB -r 1 -w 1 -a +message.type=NORMAL",
        ],
    );
    // Both brokers have the topic.
    lab.topic("Snap", 2);
    WAIT.until("the filter servers in the route", || {
        let route = lab.json("topicRoute -t Snap");
        (route["filterServerTable"].as_object()?.len() == 2).then_some(())
    });
    book.take(
        Kept::Steady,
        &[
            "topicRoute -t Snap",
            "topicRoute -t Snap -l",
            "topicStatus -t Snap",
            "topicClusterList -t Snap",
            "topicList",
            "topicList -c",
            "updateOrderConf -t Snap -m put -v broker-a:2;broker-b:2",
            "updateOrderConf -t Snap -m get",
            "updateOrderConf -t Snap -m delete",
            "allocateMQ -t Snap -i 10.0.0.1,10.0.0.2,10.0.0.3",
            "updateTopicPerm -c DefaultCluster -t Snap -p 4 --dry-run",
            "deleteTopic -c DefaultCluster -t Snap --dry-run",
        ],
    );
    book.take(Kept::Only(&["#", "Snap"]), &["topicList --sort size"]);
    let line = "updateTopicPerm -c DefaultCluster -t Snap -p 4";
    book.take(
        Kept::Steady,
        &[line, "updateTopicPerm -c DefaultCluster -t Snap -p 6"],
    );
    for line in [
        "topicRoute -t NoSuchTopic",
        "updateTopic -t Snap",
        "updateTopic -c NoCluster -t Snap",
        "updateTopic -c DefaultCluster -t Snap -r abc",
        "updateTopic -c DefaultCluster -t Snap -p 5",
        "updateOrderConf -t Snap -m get",
    ] {
        book.refused(line);
    }
}

/// Returns the id of the first message.
fn messages(lab: &Lab, book: &mut Book) -> String {
    // Every message is sent twice: once with text output, once with JSON.
    book.take(
        Kept::Steady,
        &["sendMessage -t Snap -p hello -k order-1 -c TagA -b broker-a -i 0"],
    );
    lab.stored("Snap", 2);
    let found = lab.json("queryMsgByOffset -t Snap -b broker-a -i 0 -o 0");
    let text = |name: &str| found[name].as_str().unwrap().to_owned();
    let (id, offset_id) = (text("id"), text("offsetId"));
    book.take(
        Kept::Steady,
        &[
            "queryMsgByOffset -t Snap -b broker-a -i 0 -o 0",
            &format!("queryMsgById -i {offset_id}"),
            &format!("queryMsgByUniqueKey -t Snap -i {id}"),
            &format!("queryMsgByUniqueKey -t Snap -i {id} -a"),
            "queryMsgByKey -t Snap -k order-1",
            "printMsg -t Snap",
            "printMsgByQueue -t Snap -a broker-a -i 0 -p true -d true -f true",
            "consumeMessage -t Snap -c 1",
            "queryCq -t Snap -q 0 -i 0 -c 1 -b broker-a",
            "queryCq -t Snap -q 0 -i 0 -c 1 -b broker-a -g SnapCG",
            "topic tail Snap --last 1 --max 1",
            "topic consume Snap --max 1",
            "topic search Snap --text hell -s TagA",
            "topic search Snap --limit 1",
        ],
    );
    for line in [
        "topic search Snap --resume here",
        "queryMsgById -i xyz",
        "queryMsgByKey -t Snap -k no-such-key",
        "queryMsgByOffset -t Snap -b broker-a -i 0 -o 99",
        "queryMsgByOffset -t Snap -b broker-x -i 0 -o 0",
        "printMsg -t Snap -b someday",
        "printMsgByQueue -t Snap -a broker-a -i 9",
        "sendMessage -t Snap -p x -b broker-a -i 77",
        "sendMessage -t Snap -p x -i 0",
    ] {
        book.refused(line);
    }
    // The traces appear in the index a moment later.
    let sent = lab.json("sendMessage -t Snap -p traced -m true -b broker-b -i 0");
    let traced = sent["id"].as_str().unwrap().to_owned();
    WAIT.until("the trace", || {
        (lab.line(&format!("queryMsgTraceById -i {traced}")).status == 0).then_some(())
    });
    book.take(Kept::Loose, &[&format!("queryMsgTraceById -i {traced}")]);
    book.refused("queryMsgTraceById -i no-such-id");
    book.take(
        Kept::Loose,
        &["topic produce SnapB later -k k1 -c A --after 2h"],
    );
    WAIT.until("the timers", || lab.json("timer list SnapB")[1].is_object());
    book.take(Kept::Loose, &["timer list SnapB --max 1"]);
    book.text(Kept::Steady, "timer recall SnapB -k k1");
    lab.ok("topic produce SnapB later -k k1 --after 2h");
    book.json(&["timer", "recall", "SnapB", "-k", "k1"]);
    book.take(
        Kept::Loose,
        &[
            "topic produce Snap one two -b broker-b -i 1",
            "topic produce Snap one two --dry-run",
            "sendMsgStatus -b broker-b -c 2",
            "checkMsgSendRT -t SnapB -a 2",
            "clusterRT -a 1 -i 0 --times 1",
        ],
    );
    id
}

fn brokers(lab: &Lab, book: &mut Book) {
    WAIT.until("the messages in the figures", || {
        let text = lab.ok("statsAll -t Snap");
        text.lines()
            .any(|line| line.starts_with("Snap "))
            .then_some(())
    });
    book.take(
        Kept::Loose,
        &[
            "clusterList",
            "clusterList -m",
            "clusterList -i 0 --times 2",
            "statsAll -t Snap",
            "startMonitoring --times 1",
            "top --once",
        ],
    );
    // The broker is master already.
    book.take(Kept::Loose, &[&format!("electMaster -b {}", lab.broker(0))]);
    book.refused("electMaster -b broker-a");
    book.take(Kept::Steady, &["cluster wait --brokers 2"]);
    book.refused("cluster wait --brokers 3 --seconds 0");
    // Without the rates, which a broker only has after ten seconds.
    let figures = ["brokerVersionDesc", "commitLogM", "msgPut", "runtime"];
    book.take(Kept::OnlyLoose(&figures), &["brokerStatus -b broker-a"]);
    book.take(Kept::Loose, &["haStatus -b broker-a"]);
    let titles = ["====", "brokerName ", "flushDiskType ", "maxMessageSize "];
    book.take(Kept::Only(&titles), &["getBrokerConfig -c DefaultCluster"]);
    book.take(
        Kept::Only(&["====", "kvConfigPath ", "orderMessageEnable "]),
        &["getNamesrvConfig"],
    );
    let groups = ["#", "<broker-a>.....  TOOLS_CONSUMER"];
    book.take(Kept::Only(&groups), &["group list -b broker-a"]);
    book.take(
        Kept::Steady,
        &[
            "updateBrokerConfig -b broker-a -k maxMessageSize -v 1048576",
            "updateBrokerConfig -b broker-a -k maxMessageSize -v 2097152 --dry-run",
            "updateNamesrvConfig -k orderMessageEnable -v true",
            "updateKvConfig -s SNAP_NS -k k -v v",
            "kvList -s SNAP_NS",
            "deleteKvConfig -s SNAP_NS -k k",
        ],
    );
    book.warned("wipeWritePerm -b broker-b");
    book.take(
        Kept::Steady,
        &[
            "addWritePerm -b broker-b",
            "cleanExpiredCQ",
            "cleanUnusedTopic -b broker-a",
            "deleteExpiredCommitLog -c DefaultCluster",
            "damagedRecords",
            "completion fish --dry-run",
            "configCheck -c DefaultCluster",
        ],
    );
    // Only the first line of this long script is compared.
    let page = book.pages.get_mut("completion").unwrap();
    *page = page
        .lines()
        .take(2)
        .map(|line| format!("{line}\n"))
        .collect();
    for line in [
        "updateBrokerConfig -b broker-a -k noSuchKey -v 1",
        "updateBrokerConfig -b broker-a -k storePathRootDir -v /x",
        "updateBrokerConfig -b broker-a -k maxMessageSize -v abc",
        "updateNamesrvConfig -k noSuchKey -v 1",
        "updateNamesrvConfig -k kvConfigPath -v /x",
        "wipeWritePerm -b broker-x",
        "brokerStatus",
        "brokerStatus -b broker-x",
        "cleanBrokerMetadata --brokerName broker-a -b 1",
        "cleanExpiredCQ -c NoCluster",
        "clusterAclConfigVersion -b broker-a",
        "completion tcsh",
        "getSyncStateSet",
        "clusterList --timeout soon",
    ] {
        book.refused(line);
    }
}

fn groups(lab: &Lab, book: &mut Book, first: &str) {
    book.take(
        Kept::Steady,
        &[
            "updateSubGroup -c DefaultCluster -g SnapCG -r 3",
            "getConsumerConfig -g SnapCG",
        ],
    );
    for command in [
        "consumerProgress",
        "consumerConnection",
        "consumerStatus",
        "getConsumerConfig",
    ] {
        book.refused(&format!("{command} -g NoSuchCG"));
    }
    // Commands about the offsets of a group without members.
    lab.ok("updateTopic -c DefaultCluster -t %RETRY%SnapCG -r 1 -w 1");
    WAIT.until("the route of the retry topic", || {
        (lab.line("topicRoute -t %RETRY%SnapCG").status == 0).then_some(())
    });
    lab.topic("SnapR", 1);
    lab.send("SnapR", "one", "-b broker-a -i 0");
    lab.stored("SnapR", 1);
    commit(lab, "SnapCG", "SnapR", 0);
    book.take(
        Kept::Steady,
        &[
            "resetOffsetByTime -g SnapCG -t SnapR -s 1000",
            "startMonitoring --times 1 --behind 1",
            "skipAccumulatedMessage -g SnapCG -t SnapR",
            "skipAccumulatedMessage -g SnapCG -t SnapR --dry-run",
            "cloneGroupOffset -s SnapCG -d SnapCopyCG -t SnapR -o true",
        ],
    );
    book.take(Kept::Loose, &["brokerConsumeStats -b broker-a"]);
    remedies(lab, book);
    book.refused("resetOffsetByTime -g NoSuchCG -t SnapR -s now");
    book.refused("resetOffsetByTime -g SnapCG -t Snap -s someday");
    book.refused("cloneGroupOffset -s NoSuchCG -d X -t Snap");
    members(lab, book, first);
}

/// Neither the rewind nor the skip succeeds twice in a row, so they alternate: first with text output, then with JSON.
fn remedies(lab: &Lab, book: &mut Book) {
    let queue = "SnapCG -t SnapR -b broker-a -i 0";
    let rewind = format!("group move {queue} --from 1 --to 0");
    let skip = format!("group skip {queue} --offset 0 --dead-letter");
    let json = |book: &mut Book, line: &str| book.json(&Vec::from_iter(line.split(' ')));
    for line in [&rewind, &skip] {
        book.text(Kept::Steady, line);
    }
    book.refused(&skip);
    json(book, &rewind);
    json(book, &skip);
    // The message was skipped twice, but has only one dead letter.
    super::failing_consumer::dead_letters(lab, "SnapCG", 1);
    super::failing_consumer::fill(lab, ("SnapR", "broker-a", 0), "A", &["second"]);
    json(
        book,
        &format!("group skip {queue} --offset 1 --dead-letter"),
    );
    super::failing_consumer::dead_letters(lab, "SnapCG", 2);
    book.take(
        Kept::Steady,
        &[
            "dlq list",
            "dlq list SnapCG --max 1",
            "dlq replay SnapCG --all --dry-run",
            "dlq discard SnapCG --all",
            "dlq replay SnapCG --all",
        ],
    );
    book.refused("dlq discard SnapCG");
}

/// Commands that need a member, a producer, or members with different subscriptions.
fn members(lab: &Lab, book: &mut Book, first: &str) {
    let runtime = runtime();
    let (clients, _running) = runtime.block_on(async {
        let client = Client::connect(lab.name_server()).await.unwrap();
        let producer = client.producer("SnapPG").build().await.unwrap();
        producer
            .send(Message::new("SnapB", "by the producer").tag("TagA"))
            .await
            .unwrap();
        let consumer = client
            .push_consumer("SnapCG")
            .trace(true)
            .start_from(StartFrom::Beginning)
            .subscribe("Snap", Filter::tags("TagA"))
            .run_ordered(|_| async { OrderedOutcome::Done })
            .await
            .unwrap();
        let mut clients = vec![client];
        let mut mixed = Vec::new();
        for tags in ["TagA", "TagB"] {
            let client = Client::connect(lab.name_server()).await.unwrap();
            let consumer = client
                .push_consumer("SnapMixCG")
                .subscribe("SnapB", Filter::tags(tags))
                .run(|_| async {})
                .await
                .unwrap();
            clients.push(client);
            mixed.push(consumer);
        }
        (clients, (producer, consumer, mixed))
    });
    let id = clients[0].client_id().to_owned();
    book.masks.hide(&id, "client");
    for client in &clients[1..] {
        book.masks.hide(client.client_id(), "mixed");
    }
    WAIT.until("everything consumed", || {
        let run = lab.line("consumerProgress -g SnapCG -o json");
        let progress: serde_json::Value = serde_json::from_str(&run.out).ok()?;
        let queues = progress["queues"].as_array()?.iter();
        let own = queues.filter(|queue| queue["topic"] == "Snap").count();
        (own == 4 && progress["diffTotal"] == 0).then_some(())
    });
    WAIT.until(
        "the locks, the held pulls and the mixed subscriptions",
        || {
            let locks = lab.json("queueLocks");
            let pulls = lab.json("heldPulls");
            let mixed = lab.json("mixedSubscriptions");
            let own = |list: &serde_json::Value| {
                let list = list.as_array().map(Vec::as_slice).unwrap_or_default();
                list.iter()
                    .filter(|one| one["queue"]["topic"] == "Snap")
                    .count()
            };
            let all = own(&locks) == 4 && own(&pulls) == 4 && !mixed.as_array()?.is_empty();
            all.then_some(())
        },
    );
    book.take(
        Kept::Loose,
        &[
            "consumerConnection -g SnapCG",
            "consumerProgress -g SnapCG -s true",
            "producerConnection -g SnapPG -t SnapB",
            "queryCq -t Snap -q 0 -i 0 -c 1 -b broker-a -g SnapCG",
        ],
    );
    book.take(
        Kept::OnlyLoose(&["producer group (SnapPG)"]),
        &["producer -b broker-b"],
    );
    book.take(
        Kept::OnlyLoose(&["#Addr", "<broker-a>.....  Snap"]),
        &["queueLocks"],
    );
    let trace = format!("queryMsgTraceById -i {first}");
    WAIT.until("the trace of its consumption", || {
        let run = lab.line(&format!("{trace} -o json"));
        let told: serde_json::Value = serde_json::from_str(&run.out).ok()?;
        (told["consumptions"][0]["success"] == true).then_some(())
    });
    book.take(Kept::Loose, &[&trace]);
    let offset_id = lab.json("queryMsgByOffset -t Snap -b broker-a -i 0 -o 0");
    let offset_id = offset_id["offsetId"].as_str().unwrap();
    book.take(
        Kept::Loose,
        &[
            &format!("queryMsgByUniqueKey -t Snap -i {first}"),
            &format!("queryMsgByUniqueKey -t Snap -i {first} -g SnapCG -d {id}"),
            &format!("queryMsgById -i {offset_id} -g SnapCG -d {id}"),
        ],
    );
    let sections = ["#Index", "Same", "Rebalance", "#Consumer"];
    book.take(
        Kept::OnlyLoose(&sections),
        &[
            "consumerStatus -g SnapCG",
            &format!("consumerStatus -g SnapCG -i {id} -s"),
        ],
    );
    book.refused("consumerStatus -g SnapCG -i nobody");
    book.refused("producerConnection -g NoSuchPG -t Snap");
    // The held pulls and differing subscriptions change all the time.
    book.take(
        Kept::OnlyLoose(&["#Addr"]),
        &["heldPulls", "mixedSubscriptions"],
    );
    book.take(
        Kept::Only(&["#Topic", "Snap", "Diff"]),
        &["consumerProgress -g SnapCG"],
    );
    book.take(
        Kept::OnlyLoose(&["#Group", "SnapCG"]),
        &["consumerProgress"],
    );
    book.take(Kept::OnlyLoose(&["#"]), &["cluster describe", "statsAll"]);
    let line = "resetOffsetByTime -g SnapCG -t Snap -s now";
    WAIT.until("an offset in every queue", || {
        (lab.line(line).status == 0).then_some(())
    });
    let skip = "skipAccumulatedMessage -g SnapCG -t Snap";
    book.take(Kept::Loose, &[line, skip]);
    // This comes last, because the queue of its message is random.
    book.json(&["queryMsgById", "-i", offset_id, "-s", "true"]);
    runtime.block_on(async {
        for client in clients {
            client.shutdown().await;
        }
    });
}
