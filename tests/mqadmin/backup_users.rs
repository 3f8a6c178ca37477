//! Users in backups.

use std::os::unix::fs::PermissionsExt;

use super::backup::{files, is_refused};
use super::support::{Run, bare, finish, tool};
use crate::broker_process::start_broker;

const FIRST_USER: &str = r#"initAuthenticationUser={"username":"root","password":"first-hidden"}"#;
const PASSPHRASE: &str = "six green kettles";

fn with_passphrase(line: &str, passphrase: &str) -> Run {
    finish(
        tool()
            .args(line.split(' '))
            .env("MINIMQ_BACKUP_PASSPHRASE", passphrase),
    )
}

#[track_caller]
fn assert_says(run: Run, words: &str) {
    assert!(run.status == 0 && run.out.contains(words), "{run:?}");
}

#[test]
fn users_come_back_with_the_passphrase_and_are_never_left_out_in_silence() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name);
    let keys = [
        "authenticationEnabled=true",
        "authorizationEnabled=true",
        FIRST_USER,
    ];
    let root = |address: &str, password: &str| {
        format!("-b {address} --access-key root --secret-key {password}")
    };
    let mut broker = start_broker(&path("old"), &keys);
    for change in [
        "createUser -u app -p app-hidden",
        "createAcl -s User:app -r Topic:Orders -a Pub -d Allow",
        "updateUser -u root -p new-hidden",
    ] {
        assert_says(
            bare(&format!(
                "{change} {}",
                root(&broker.address, "first-hidden")
            )),
            "",
        );
    }
    let saved = path("saved").display().to_string();
    let backup = format!("backup {saved} {}", root(&broker.address, "new-hidden"));
    let restore = format!("restore {saved} {}", path("new").display());
    let backup_users = format!("{backup} --users");
    let restore_users = format!("{restore} --users");
    let backup_no_users = format!("{backup} --without-users");
    is_refused(bare(&backup), "has users: add --users");
    assert!(!path("saved").exists());
    assert_says(bare(&backup_no_users), "were new");
    assert_says(bare(&format!("{restore} --dry-run")), "has no users");
    is_refused(with_passphrase(&restore_users, PASSPHRASE), "has no users");
    is_refused(bare(&backup_users), "MINIMQ_BACKUP_PASSPHRASE");
    is_refused(with_passphrase(&backup_users, ""), "at least 12");
    is_refused(
        bare(&format!("{backup} --passphrase-file x")),
        "without --users",
    );

    assert_says(with_passphrase(&backup_users, PASSPHRASE), "are included");
    assert_says(bare(&backup_no_users), "were new");
    broker.kill();
    for (file, bytes) in files(&path("saved")) {
        assert!(
            !String::from_utf8_lossy(&bytes).contains("-hidden"),
            "{file:?}"
        );
    }
    is_refused(bare(&restore), "has users: add --users");
    assert_says(
        bare(&format!("{restore} --without-users --dry-run")),
        "has no users",
    );
    is_refused(
        with_passphrase(&restore_users, "seven green kettles"),
        "passphrase is wrong",
    );
    assert!(!path("new").exists());
    std::fs::write(path("phrase"), format!("{PASSPHRASE}\r\n")).unwrap();
    let run = bare(&format!(
        "{restore_users} --passphrase-file {}",
        path("phrase").display()
    ));
    assert!(run.status == 0 && run.err.contains("are undone"), "{run:?}");
    let file = path("new/config/users.json").metadata().unwrap();
    assert_eq!(file.permissions().mode() & 0o777, 0o600);

    let broker = start_broker(&path("new"), &keys);
    let policies = |password| bare(&format!("listAcl {}", root(&broker.address, password)));
    assert_says(policies("new-hidden"), "Topic:Orders");
    assert_ne!(policies("first-hidden").status, 0);
}

#[test]
fn only_a_super_user_gets_the_users_even_if_no_rights_are_checked() {
    let folder = tempfile::tempdir().unwrap();
    let broker = start_broker(
        &folder.path().join("store"),
        &[
            "authenticationEnabled=true",
            "authorizationEnabled=false",
            FIRST_USER,
        ],
    );
    let address = &broker.address;
    assert_says(
        bare(&format!(
            "createUser -b {address} -u app -p app-hidden --access-key root --secret-key first-hidden"
        )),
        "",
    );
    let saved = folder.path().join("saved");
    let backup = format!(
        "backup {} -b {address} --users --access-key app --secret-key app-hidden",
        saved.display()
    );
    is_refused(with_passphrase(&backup, PASSPHRASE), "only a Super user");
    assert!(!saved.exists());
}
