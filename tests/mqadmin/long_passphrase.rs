//! A passphrase file counts up to 4,096 bytes, as in the backups of earlier releases.

use super::support::bare;
use crate::broker_process::start_broker;

#[test]
fn a_long_passphrase_file_is_cut_with_a_warning() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).display().to_string();
    let keys = [
        "authenticationEnabled=true",
        r#"initAuthenticationUser={"username":"root","password":"first-hidden"}"#,
    ];
    let broker = start_broker(&folder.path().join("old"), &keys);
    std::fs::write(path("long"), "x".repeat(5_000)).unwrap();
    std::fs::write(path("cut"), "x".repeat(4_096)).unwrap();
    let (saved, warning) = (path("saved"), "only the first 4096 bytes");

    let backup = bare(&format!(
        "backup {saved} -b {} --access-key root --secret-key first-hidden --users --passphrase-file {}",
        broker.address,
        path("long")
    ));
    assert!(
        backup.status == 0 && backup.err.contains(warning),
        "{backup:?}"
    );
    let restore = bare(&format!(
        "restore {saved} {} --users --passphrase-file {}",
        path("new"),
        path("cut")
    ));
    assert!(
        restore.status == 0 && !restore.err.contains(warning),
        "{restore:?}"
    );
}
