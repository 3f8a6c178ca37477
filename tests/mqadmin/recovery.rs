//! Runs the commands of `docs/reference/recovery.md` unchanged, against a real S3 server. `recovery.sh` causes the
//! losses and checks the results.

use std::path::Path;
use std::process::{Command, Stdio};

use minimq_testkit::ports;

use super::backup::s3_server;
use crate::readme::{blocks, page};

const KEYS: &str = "
brokerName=broker-a
bindAddress=127.0.0.1
brokerIP1=127.0.0.1
storePathRootDir=store
mappedFileSizeCommitLog=8388608
maxHashSlotNum=100
maxIndexNum=1000
flushCommitLogLeastPages=0
fileReservedTime=0
archiveLocation=s3://backups/archive
archiveDelayMillis=0
";

#[test]
#[ignore = "needs the program `weed` of SeaweedFS"]
fn each_loss_is_recovered_as_the_page_says() {
    let s3_folder = tempfile::tempdir().unwrap();
    let s3_port = ports::free(8);
    let _server = s3_server(s3_folder.path(), s3_port);
    let folder = tempfile::tempdir().unwrap();
    let script = include_str!("recovery.sh");
    for (number, block) in blocks(&page("docs/reference/recovery.md"), "sh")
        .iter()
        .enumerate()
    {
        let name = format!("block-{number}");
        assert!(script.contains(&name), "recovery.sh does not run {block}");
        std::fs::write(folder.path().join(name), block).unwrap();
    }
    let keys = format!("listenPort={}{KEYS}", ports::for_broker());
    std::fs::write(folder.path().join("broker.conf"), keys).unwrap();
    let programs = Path::new(env!("CARGO_BIN_EXE_mqadmin")).parent().unwrap();
    // `s3_server` gives two ports each to S3, the master, the volume server and the filer, in this order.
    let filer = format!("http://127.0.0.1:{}", s3_port + 6);
    let output = Command::new("bash")
        .args(["-c", script])
        .current_dir(folder.path())
        .env_clear()
        .envs(minimq_testkit::ON_A_FULL_DISK)
        .env("HOME", folder.path())
        .env(
            "PATH",
            format!("{}:{}", programs.display(), std::env::var("PATH").unwrap()),
        )
        .env("NAMESRV_ADDR", format!("127.0.0.1:{}", ports::free(1)))
        .env("AWS_ACCESS_KEY_ID", "key")
        .env("AWS_SECRET_ACCESS_KEY", "secret")
        .env("AWS_ALLOW_HTTP", "true")
        .env("AWS_ENDPOINT", format!("http://127.0.0.1:{s3_port}"))
        .env(
            "OBJECTS",
            format!("{filer}/buckets/backups/archive/DefaultCluster/broker-a/Orders"),
        )
        .stdin(Stdio::null())
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "{}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
}
