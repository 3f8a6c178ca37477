//! Saved contexts, in a temporary home folder.

use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use tempfile::TempDir;

use super::support::{Run, exit, finish, tool};
use super::users::with_users;

fn at(home: &TempDir, line: &str) -> Command {
    let mut command = tool();
    command
        .env_remove("XDG_CONFIG_HOME")
        .env("HOME", home.path())
        .args(line.split(' '));
    command
}

/// Runs a line that must end with this status, and must show no secret.
fn expect(home: &TempDir, line: &str, status: i32) -> Run {
    let run = finish(&mut at(home, line));
    assert_eq!(run.status, status, "{line}: {run:?}");
    assert!(!format!("{run:?}").contains("hidden"), "{run:?}");
    run
}

#[test]
fn a_context_is_private_and_signs_only_for_its_own_name_servers() {
    let (own, other) = (with_users(1, 1), with_users(1, 1));
    let (own, other) = (own.name_server(), other.name_server());
    let home = &TempDir::new().unwrap();
    let folder = home.path().join(".config/minimq/contexts");
    let add = format!("context add staging -n {own} --access-key root --secret-key root-hidden");
    expect(home, &format!("{add} --dry-run"), 0);
    assert!(!folder.exists());
    expect(home, &add, 0);
    expect(home, &add, exit::REFUSED);
    expect(home, &format!("{add} --replace"), 0);
    expect(home, &format!("context add a/b -n {own}"), exit::USAGE);
    for path in [&folder, &folder.join("staging.json")] {
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o077, 0);
    }
    expect(home, "--context staging user ls", 0);
    expect(home, "--json --context=staging user ls", 0);
    expect(home, "context use stage", exit::NOT_FOUND);
    expect(home, "context use staging", 0);
    expect(home, "context current", 0);
    expect(home, "listUser", 0);
    assert!(
        expect(home, "context ls --json", 0)
            .out
            .contains(r#""current": true"#)
    );

    // The other cluster would accept the account.
    expect(home, &format!("user ls -n {other}"), exit::REFUSED);
    assert_eq!(
        finish(at(home, "user ls").env("NAMESRV_ADDR", other)).status,
        exit::REFUSED
    );
    expect(
        home,
        &format!("user ls -n {other} --context staging"),
        exit::USAGE,
    );
    expect(
        home,
        "user ls --access-key nobody --secret-key something",
        exit::REFUSED,
    );

    expect(home, "context unset", 0);
    expect(home, "context describe", exit::NOT_FOUND);
    expect(home, "context use staging", 0);
    std::fs::write(folder.join("staging.json"), r#"{"account": "root-hidden"}"#).unwrap();
    assert!(
        expect(home, "user ls", exit::REFUSED)
            .err
            .contains("context delete staging")
    );
    expect(home, "context delete staging", 0);
    assert!(
        expect(home, "context describe", exit::NOT_FOUND)
            .err
            .contains("no context is in use")
    );
}
