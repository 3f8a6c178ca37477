//! The option that gives `minimq` and `Cluster` a catalog.

use std::path::Path;
use std::process::Command as Process;

use minimq::{ClusterBuilder, Data, Role};
use minimq_protocol::Command;
use minimq_protocol::catalog::map::{Reason, Refusal};
use minimq_protocol::catalog::sets::{CatalogMembership, MembershipReport};
use minimq_protocol::code::request;
use minimq_remoting::{Credentials, RequestSigner};
use minimq_testkit::Program;
use serde_json::json;

use crate::broker_process::Wire;
use crate::mqadmin::support::{Lab, WAIT, finish, register_ghost, runtime, tool};
use crate::processes::{Account, BROKERS, OPERATOR};

fn in_folder(folder: &Path) -> ClusterBuilder {
    crate::cluster_builder()
        .filter_servers(0)
        .without_proxy()
        .data(Data::Folder(folder.join("data")))
}

fn start(builder: ClusterBuilder) -> Lab {
    Lab {
        cluster: runtime().block_on(builder.start()).unwrap(),
    }
}

fn refusal(builder: ClusterBuilder) -> String {
    runtime().block_on(builder.start()).unwrap_err().to_string()
}

/// Asserts that the broker serves as a member of a catalog, and returns the id of that catalog.
#[track_caller]
fn followed(broker: &str) -> String {
    let answer = Wire::connect(broker)
        .unwrap()
        .call(&Command::request(request::GET_CATALOG_STANDING));
    let report = MembershipReport::from_json(&answer.body).unwrap();
    assert!(
        report.serves && report.standing == CatalogMembership::Member,
        "{report:?}"
    );
    report.applied.unwrap().id
}

#[track_caller]
fn ok_as(lab: &Lab, account: Account<'_>, line: &str) {
    let mut command = tool();
    command
        .args(line.split(' '))
        .args(["-n", lab.name_server()]);
    let run = finish(
        command
            .env("MINIMQ_ACCESS_KEY", account.name)
            .env("MINIMQ_SECRET_KEY", account.secret),
    );
    assert_eq!(run.status, 0, "{line}: {run:?}");
}

fn is_denied_the_catalog(lab: &Lab, account: Account<'_>) -> bool {
    let mut read = Command::request(request::READ_CATALOG)
        .with_ext("clusterName", "DefaultCluster")
        .with_body("{}");
    Credentials::new(account.name, account.secret).sign(&mut read);
    let first = lab.name_server().split(';').next().unwrap();
    Refusal::of_answer(&Wire::connect(first).unwrap().call(&read))
        .is_some_and(|refusal| refusal.reason == Reason::Denied)
}

#[test]
fn the_program_is_ready_with_a_catalog_that_has_the_applied_file() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "topics: {Applied: {queues: 1}}").unwrap();
    let mut command = Process::new(env!("CARGO_BIN_EXE_minimq"));
    command
        .args(["--memory", "--port", "0", "--json", "--catalog", "--apply"])
        .arg(file.path());
    let mut program = Program::spawn(command);
    let addresses = crate::addresses_of(&mut program);
    followed(addresses["brokers"][0].as_str().unwrap());
    let read = Command::request(request::READ_CATALOG)
        .with_ext("clusterName", "DefaultCluster")
        .with_body("{}");
    let answer = Wire::connect(addresses["nameServer"].as_str().unwrap())
        .unwrap()
        .call(&read);
    assert!(String::from_utf8_lossy(&answer.body).contains("Applied"));
    program.stop();
}

/// Plain `minimq`, with its data below `folder`.
struct Laptop {
    program: Program,
    name_server: String,
    broker: String,
}

impl Laptop {
    fn command(folder: &Path, options: &[&str]) -> Process {
        let mut command = Process::new(env!("CARGO_BIN_EXE_minimq"));
        command
            .args("--port 0 --json --filter-servers 0 --no-proxy --no-console --data".split(' '));
        command.arg(folder.join("data")).args(options);
        command
    }

    fn start(folder: &Path, options: &[&str]) -> Self {
        let mut program = Program::spawn(Self::command(folder, options));
        let addresses = crate::addresses_of(&mut program);
        Self {
            name_server: addresses["nameServer"].as_str().unwrap().to_owned(),
            broker: addresses["brokers"][0].as_str().unwrap().to_owned(),
            program,
        }
    }

    #[track_caller]
    fn ok(&self, line: &str) -> String {
        let run = finish(
            tool()
                .args(line.split(' '))
                .env("NAMESRV_ADDR", &self.name_server),
        );
        assert_eq!(run.status, 0, "{line}: {run:?}");
        run.out
    }
}

#[test]
fn a_new_folder_of_the_program_has_a_catalog_and_keeps_it() {
    let folder = tempfile::tempdir().unwrap();
    let mut laptop = Laptop::start(folder.path(), &[]);
    let id = followed(&laptop.broker);
    laptop.ok("topic create Orders");
    laptop.ok("topic resize Orders --queues 12 --yes");
    assert!(laptop.ok("cluster status").contains(&id));
    laptop.program.stop();
    assert!(
        !laptop.program.log().contains("catalog"),
        "{}",
        laptop.program.log()
    );

    let refused = finish(&mut Laptop::command(folder.path(), &["--no-catalog"]));
    assert!(
        refused.status == 1 && refused.err.contains("leave out --no-catalog"),
        "{refused:?}"
    );
    assert_eq!(followed(&Laptop::start(folder.path(), &[]).broker), id);
}

#[test]
fn a_folder_without_a_catalog_gets_none_by_default() {
    let folder = tempfile::tempdir().unwrap();
    for options in [&["--no-catalog"][..], &[]] {
        let mut laptop = Laptop::start(folder.path(), options);
        assert!(laptop.ok("cluster status").contains("has no catalog"));
        laptop.program.stop();
    }
}

#[test]
fn the_program_says_why_users_without_an_account_for_brokers_get_no_catalog() {
    let folder = tempfile::tempdir().unwrap();
    let first_user = json!({ "username": OPERATOR.name, "password": OPERATOR.secret });
    let first_user = format!("--set=initAuthenticationUser={first_user}");
    let options = [
        "--set=authenticationEnabled=true",
        "--set=authorizationEnabled=true",
        &first_user,
    ];
    let mut laptop = Laptop::start(folder.path(), &options);
    laptop.program.stop();
    let log = laptop.program.log();
    assert!(
        log.contains("gets no catalog") && log.contains("innerClientAuthenticationCredentials"),
        "{log}"
    );
}

#[test]
fn the_program_serves_a_restored_store_without_a_further_command() {
    let folder = tempfile::tempdir().unwrap();
    let (backup, store) = (
        folder.path().join("backup"),
        folder.path().join("data/broker-a"),
    );
    let mut laptop = Laptop::start(folder.path(), &[]);
    laptop.ok("topic create Orders");
    laptop.ok("topic produce Orders kept");
    laptop.ok(&format!("backup {}", backup.display()));
    laptop.ok("topic delete Orders --yes");
    laptop.program.stop();
    for lost in [&store, &folder.path().join("data")] {
        std::fs::remove_dir_all(lost).unwrap();
        laptop.ok(&format!("restore {} {}", backup.display(), store.display()));
        laptop = Laptop::start(folder.path(), &[]);
        followed(&laptop.broker);
        assert!(laptop.ok("topic consume Orders").contains("kept"));
        laptop.ok("topic produce Orders later");
        laptop.program.stop();
    }
}

#[test]
fn the_program_names_a_set_of_its_catalog_that_it_leaves_out() {
    let folder = tempfile::tempdir().unwrap();
    Laptop::start(folder.path(), &["--brokers=2"])
        .program
        .stop();
    let mut program = Laptop::start(folder.path(), &[]).program;
    program.stop();
    assert!(
        program.log().contains("leaves out broker-b"),
        "{}",
        program.log()
    );
}

#[test]
fn an_existing_folder_gets_a_catalog_and_keeps_it_without_the_option() {
    let folder = tempfile::tempdir().unwrap();
    let builder = || in_folder(folder.path());
    let lab = start(builder());
    lab.topic("Orders", 1);
    lab.send("Orders", "kept", "");
    lab.ok("updateSubGroup -c DefaultCluster -g Billing");
    assert!(!lab.cluster.data().join("namesrv/controller").exists());
    drop(lab);

    let id = followed(start(builder().catalog()).broker(0));
    assert_eq!(followed(start(builder().catalog()).broker(0)), id);

    let lab = start(builder().brokers(2));
    assert!(
        lab.cluster
            .brokers()
            .iter()
            .all(|broker| followed(broker) == id)
    );
    let groups = Wire::connect(lab.broker(1))
        .unwrap()
        .call(&Command::request(request::GET_ALL_SUBSCRIPTIONGROUP_CONFIG));
    assert!(String::from_utf8_lossy(&groups.body).contains("Billing"));
    for role in [Role::NameServer(0), Role::Broker(0)] {
        runtime().block_on(lab.cluster.restart_role(role)).unwrap();
    }
    assert_eq!(followed(lab.broker(0)), id);
    lab.stored("Orders", 1);
    drop(lab);

    assert_eq!(
        followed(start(builder().brokers(2).name_servers(3)).broker(0)),
        id
    );
    assert!(refusal(builder()).contains("--name-servers 3"));
}

#[test]
fn conflicting_settings_stop_the_start_and_the_advice_works() {
    let folder = tempfile::tempdir().unwrap();
    let builder = || in_folder(folder.path()).brokers(2);
    let lab = start(builder());
    lab.ok("updateSubGroup -b broker-a -g Billing -r 3");
    assert_eq!(
        lab.line("updateSubGroup -b broker-b -g Billing -r 5")
            .status,
        0
    );
    drop(lab);
    let error = refusal(builder().catalog());
    assert!(
        error.contains("Billing") && error.contains("start without --catalog"),
        "{error}"
    );
    let lab = start(builder());
    lab.ok("cluster init --prefer broker-b");
    followed(lab.broker(0));
}

#[test]
fn with_users_only_super_users_reach_the_catalog() {
    let folder = tempfile::tempdir().unwrap();
    let first_user = json!({ "username": OPERATOR.name, "password": OPERATOR.secret });
    let own = json!({ "accessKey": BROKERS.name, "secretKey": BROKERS.secret });
    let builder = in_folder(folder.path())
        .name_servers(3)
        .set("authenticationEnabled", "true")
        .set("authorizationEnabled", "true")
        .set("initAuthenticationUser", &first_user.to_string());
    assert!(refusal(builder.clone().catalog()).contains("innerClientAuthenticationCredentials"));
    let builder = builder.set("innerClientAuthenticationCredentials", &own.to_string());
    let application = Account {
        name: "application",
        secret: "secret-of-application",
    };
    ok_as(
        &start(builder.clone().catalog()),
        OPERATOR,
        "user create application -p secret-of-application",
    );

    let lab = start(builder);
    ok_as(&lab, OPERATOR, "cluster status");
    assert!(!is_denied_the_catalog(&lab, OPERATOR));
    assert!(is_denied_the_catalog(&lab, application));
    assert!(is_denied_the_catalog(
        &lab,
        Account {
            secret: "wrong",
            ..BROKERS
        }
    ));
    ok_as(&lab, BROKERS, "user delete operator");
    WAIT.until("the end of the user's rights", || {
        is_denied_the_catalog(&lab, OPERATOR)
    });
    drop(lab);

    let open = in_folder(folder.path()).name_servers(3);
    assert!(refusal(open).contains("access control is off"));
}

#[test]
fn with_accounts_the_brokers_must_sign_as_an_admin() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("plain_acl.yml");
    let accounts = json!({ "accounts": [
        { "accessKey": BROKERS.name, "secretKey": BROKERS.secret, "admin": true },
        { "accessKey": OPERATOR.name, "secretKey": OPERATOR.secret },
    ] });
    std::fs::write(&file, accounts.to_string()).unwrap();
    let signing_as = |account: Account<'_>| {
        in_folder(folder.path())
            .catalog()
            .set("aclEnable", "true")
            .set("aclFile", file.to_str().unwrap())
            .set("accessKey", account.name)
            .set("secretKey", account.secret)
    };
    assert!(refusal(signing_as(OPERATOR)).contains("an admin account of aclFile"));
    let lab = start(signing_as(BROKERS));
    ok_as(&lab, BROKERS, "topic create Orders");
    assert!(is_denied_the_catalog(&lab, OPERATOR));
}

#[test]
fn diagnosis_names_a_broker_that_is_too_old_for_the_catalog() {
    let folder = tempfile::tempdir().unwrap();
    let lab = start(in_folder(folder.path()).catalog());
    // Like an old broker, a name server does not know the request for a set's standing.
    register_ghost(&lab, "old", lab.name_server());
    let run = lab.line("cluster health");
    assert!(run.out.contains("old cannot follow a catalog"), "{run:?}");
}
