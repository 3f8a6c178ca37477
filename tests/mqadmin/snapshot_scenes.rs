//! The later scenes of the snapshot test: filters, files, stores, the archive and access control.

use std::path::{Path, PathBuf};

use minimq_protocol::message::body_at;

use super::access::guarded;
use super::filters::{FAILING, TALKATIVE, modulo};
use super::offline_stores::turn_byte;
use super::retention::{segments, with_archive};
use super::snapshots::{Book, Kept, start};
use super::support::{Lab, WAIT};
use super::users::with_users;

pub(super) fn filters(lab: &Lab, book: &mut Book, folder: &Path) {
    let module = folder.join("odd.wat");
    std::fs::write(&module, modulo(2, 1)).unwrap();
    let failing = folder.join("failing.wat");
    std::fs::write(&failing, FAILING).unwrap();
    let messages = folder.join("messages.jsonl");
    let lines =
        (0..4).map(|id| format!("{{\"body\":\"m{id}\",\"properties\":{{\"SequenceId\":{id}}}}}\n"));
    std::fs::write(&messages, lines.collect::<String>()).unwrap();
    let (module, failing, messages) = (module.display(), failing.display(), messages.display());
    book.take(
        Kept::Loose,
        &[
            "filter list",
            &format!("filterPush {module} -t Snap -g SnapFilterCG --name odd"),
            &format!("filter test {module} -f {messages} --print"),
        ],
    );
    book.json(&[
        "filter",
        "test",
        &failing.to_string(),
        "-f",
        &messages.to_string(),
    ]);
    book.json(&[
        "filter",
        "test",
        "--where",
        "$.total > 1",
        "-f",
        &messages.to_string(),
    ]);
    let talkative = folder.join("talkative.wat").display().to_string();
    std::fs::write(&talkative, TALKATIVE).unwrap();
    book.json(&[
        "filter",
        "test",
        &talkative,
        "--against",
        &talkative,
        "-f",
        &messages.to_string(),
        "--param",
        "why=none",
    ]);
    WAIT.until("the filter in the list", || {
        let text = lab.ok("filter list");
        (text.matches("Snap@SnapFilterCG").count() == 2).then_some(())
    });
    book.take(Kept::Loose, &["filter list"]);
    book.text(Kept::Steady, &format!("filter deploy odd {module}"));
    book.json(&["filter", "deploy", "odd", &failing.to_string()]);
    book.take(
        Kept::Loose,
        &[
            "filter attach odd@1 -g SnapOddCG -t Snap --param unused=yes --on-error drop",
            "filter versions",
            "filterAttachments",
            &format!("filter test odd@1 --against odd@2 -f {messages} --max 2"),
        ],
    );
    book.take(
        Kept::Steady,
        &["setConsumeMode -c DefaultCluster -t Snap -g SnapOddCG -m PULL"],
    );
    book.refused("setConsumeMode -c DefaultCluster -t Snap -g SnapOddCG -m PUSH");
    book.refused("filter delete odd");
    book.text(Kept::Steady, "filter detach -g SnapOddCG -t Snap");
    book.text(Kept::Steady, "filter delete odd@1");
    book.refused(&format!("filter test {messages} -t Snap"));
    book.refused("filter test /no/such/module -t Snap");
    book.masks.hide(env!("CARGO_BIN_EXE_mqadmin"), "mqadmin");
    let project = folder.join("big-orders");
    let new = format!("filter new {}", project.display());
    // Only a dry run can succeed twice, once with text output and once with JSON.
    book.take(Kept::Steady, &[&format!("{new} --dry-run")]);
    std::fs::create_dir(&project).unwrap();
    book.refused(&new);
    book.refused("filter new 3rd");
    book.refused(&format!("filterPush {module} -t NoSuchTopic -g G"));
}

pub(super) fn files(book: &mut Book, folder: &Path) {
    let path = |name: &str| -> PathBuf { folder.join(name) };
    let export = path("export");
    let export = export.display();
    let backup = path("backup").display().to_string();
    let out = path("out.jsonl");
    let conf = path("broker.conf");
    std::fs::write(&conf, "brokerName=broker-a\nlistenPort=0\nnoSuchKey=1\n").unwrap();
    let wrong = path("wrong.conf");
    std::fs::write(&wrong, "brokerName=broker-a\nlistenPort=abc\n").unwrap();
    book.take(
        Kept::Loose,
        &[
            &format!("exportMetadata -c DefaultCluster -f {export}"),
            &format!("importMetadata {export}/metadata.json -c DefaultCluster"),
            &format!("backup {backup} -b broker-a"),
            &format!("exportConfigs -c DefaultCluster -f {export}"),
            &format!("exportMetrics -c DefaultCluster -f {export}"),
            &format!(
                "topic consume Snap --max 1 --each json --file {}",
                out.display()
            ),
            &format!("configCheck {}", conf.display()),
        ],
    );
    book.text(Kept::Loose, &format!("restore {backup} {export}/one"));
    book.json(&["restore", &backup, &format!("{export}/two")]);
    book.refused(&format!(
        "importMetadata {export}/configs.json -c DefaultCluster"
    ));
    book.refused(&format!("configCheck {}", wrong.display()));
    book.refused("exportConfigs -c DefaultCluster -f /proc/no-such-folder");
    let file = path("cluster.yaml");
    let path = file.to_str().unwrap();
    std::fs::write(&file, "groups: {SnapFileCG: {retryMaxTimes: 3}}").unwrap();
    book.take(
        Kept::Steady,
        &[&format!("diff -f {path}"), &format!("apply -f {path}")],
    );
    book.take(
        Kept::Only(&["topics:", "groups:", "  SnapFileCG:"]),
        &["export"],
    );
}

pub(super) fn deletions(book: &mut Book) {
    book.take(
        Kept::Steady,
        &[
            "deleteSubGroup -b broker-a -g SnapCopyCG",
            "deleteSubGroup -c DefaultCluster -g SnapCG",
            "deleteTopic -c DefaultCluster -t SnapB",
        ],
    );
    book.refused("deleteTopic -c NoCluster -t Snap");
    book.refused("deleteTopic -t Snap");
}

pub(super) fn stores(book: &mut Book, store: &Path) {
    let store = store.display();
    book.take(
        Kept::Loose,
        &[
            &format!("storeVerify {store}"),
            &format!("storeDump {store} -t Snap --max 1"),
        ],
    );
    book.refused("storeVerify /no/such/folder");
    book.refused("topicList");
    book.refused("console --host 0.0.0.0");
}

/// One byte of a stored message is changed while its broker is stopped.
pub(super) fn damage(book: &mut Book, data: &Path) {
    let store = data.join("broker-a");
    let sys_flag = 0;
    let from = turn_byte(&store, b"hello") - body_at(sys_flag);
    book.not_done(Kept::Loose, &format!("storeVerify {}", store.display()));
    let lab = start(data);
    book.know(&lab);
    lab.topic("Snap", 2);
    let found = lab.json("damagedRecords");
    assert_eq!(found.as_array().unwrap().len(), 1, "{found}");
    assert_eq!(
        (
            &found[0]["addr"],
            &found[0]["from"],
            &found[0]["queueOffset"]
        ),
        (&lab.broker(0).into(), &from.into(), &0.into())
    );
    assert_eq!(found[0]["queue"]["topic"], "Snap", "{found}");
    book.take(Kept::Loose, &["damagedRecords"]);
    let told = [
        "ERROR damaged",
        "  why:    this broker does not deliver",
        "  remedy: `mqadmin damagedRecords`",
    ];
    book.take(Kept::Only(&told), &["cluster health"]);
    book.not_done(
        Kept::Loose,
        "queryMsgByOffset -t Snap -b broker-a -i 0 -o 0",
    );
    // The messages after it can be consumed.
    book.take(
        Kept::Loose,
        &["queryMsgByOffset -t Snap -b broker-a -i 0 -o 1"],
    );
}

pub(super) fn retention(book: &mut Book, data: &Path) {
    let lab = with_archive(data);
    book.know(&lab);
    let segment = &segments(data)[0];
    std::fs::write(segment.with_file_name("stray"), "foreign").unwrap();
    let leave_orphan =
        || std::fs::write(segment.with_file_name("../owner.id.f.tmp"), "four").unwrap();
    leave_orphan();
    book.take(
        Kept::Loose,
        &[
            "archive describe",
            "archive verify",
            "archive adopt -b broker-a",
            "archive orphans -b broker-a",
            "archive recover -t T --keep 60d",
        ],
    );
    let data = data.display();
    let export = format!("archive export {data}/archive -t T");
    book.take(
        Kept::Loose,
        &[
            &format!("archive list {data}/archive"),
            &format!("{export} -f {data}/T.jsonl"),
        ],
    );
    book.json(&Vec::from_iter(export.split(' ')));
    book.text(Kept::Steady, "archive clean -b broker-a");
    leave_orphan();
    book.json(&["archive", "clean", "-b", "broker-a"]);
    std::fs::write(segment, "damaged").unwrap();
    book.json(&["archive", "verify"]);
    book.take(
        Kept::Steady,
        &["topic purge T --before -7d", "topic purge T"],
    );
    book.refused("topic purge T --before 7d");
}

pub(super) fn accounts(book: &mut Book) {
    let (lab, folder) = guarded();
    book.know(&lab);
    book.account = Some(("adminkey", "admin-secret-1"));
    book.masks
        .hide(&folder.path().display().to_string(), "rules");
    let made = "updateAclConfig -b broker-a -a AdmUserAK -s admsecret123 -i DENY -u SUB -t topicA=DENY,topicD=SUB";
    book.take(
        Kept::Loose,
        &[
            made,
            "user check AdmUserAK Sub Topic:topicD",
            "clusterAclConfigVersion -c DefaultCluster",
            "clusterAclConfigVersion -b broker-a",
            "updateGlobalWhiteAddr -b broker-a -g 10.10.10.1",
        ],
    );
    // An account can only be deleted once.
    let deleted = "deleteAclConfig -b broker-a -a AdmUserAK";
    book.json(&deleted.split_whitespace().collect::<Vec<_>>());
    book.json(&made.split_whitespace().collect::<Vec<_>>());
    book.text(Kept::Steady, deleted);
    book.refused(deleted);
    book.refused("aclList");
    book.refused("updateAclConfig -b broker-a -a x -s y");
    book.account = Some(("adminkey", "wrong-secret"));
    book.refused("brokerStatus -b broker-a");
}

pub(super) fn users(book: &mut Book) {
    let lab = with_users(2, 1);
    book.know(&lab);
    book.account = Some(("root", "root-hidden"));
    // A user can only be created once.
    book.json(&["createUser", "-b", "broker-a", "-u", "shop", "-p", "secret"]);
    let create = "createUser -b broker-a -u billing -p secret";
    book.text(Kept::Steady, create);
    book.refused(create);
    book.refused("updateUser -b broker-a -u shop");
    book.refused("getUser -u nobody");
    book.take(
        Kept::Steady,
        &[
            "quota set user billing send.rate=500 consume.rate=200 -b broker-a",
            "quota list",
            "quota list -b broker-a",
        ],
    );
    book.refused("quota set user billing send.rat=500 -b broker-a");
    book.refused("createAcl -b broker-a -s User:billing -r Orders -a Sub -d Allow");
    book.refused("user check billing Read Topic:Orders -b broker-a");
    book.take(
        Kept::Loose,
        &[
            "updateUser -b broker-a -u shop -s disable",
            "getUser -u shop",
            "listUser -b broker-a",
            "createAcl -b broker-a -s User:billing -r Topic:Ord*,Group:billing -a Sub,Get -d Allow",
            "updateAcl -b broker-a -s User:billing -r Topic:Orders -a All -d Deny -i 10.0.0.0/8",
            "getAcl -b broker-a -s User:billing",
            "listAcl -r Topic",
            "user check billing Sub Topic:Orders",
            "user check billing Sub Topic:Orders -b broker-a -i 10.0.0.7",
            "user check billing Pub Topic:Other -b broker-a",
            "copyUser -f broker-a -t broker-b -u billing",
            "copyAcl -f broker-a -t broker-b",
        ],
    );
    // An entry or a user can only be deleted once.
    book.text(
        Kept::Loose,
        "deleteAcl -c DefaultCluster -s User:billing -r Topic:Orders",
    );
    book.json(&["deleteAcl", "-b", "broker-a", "-s", "User:billing"]);
    book.text(Kept::Loose, "deleteUser -c DefaultCluster -u billing");
    book.json(&["deleteUser", "-b", "broker-a", "-u", "shop"]);
}
