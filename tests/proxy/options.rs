//! RocketMQ's options `-pc`, `-pm` and `-bc`.

use std::path::Path;
use std::process::Command;

use minimq_proxy::code::UNAUTHORIZED;
use minimq_testkit::{Keys, Program, ports};
use serde_json::json;

use super::programs::{MQPROXY, secure};
use super::sdk::*;
use super::{WAIT, cluster};
use crate::mqadmin::support::finish;

const MQBROKER: &str = env!("CARGO_BIN_EXE_mqbroker");

fn command(folder: &Path, program: &str, line: &str) -> Command {
    let mut command = Command::new(program);
    command
        .current_dir(folder)
        .env("HOME", folder)
        .args(line.split(' '));
    command
}

fn write(folder: &Path, name: &str, content: impl ToString) {
    std::fs::write(folder.join(name), content.to_string()).unwrap();
}

fn certificate_in(folder: &Path) -> rcgen::Certificate {
    let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    write(folder, "cert.pem", made.cert.pem());
    write(folder, "key.pem", made.signing_key.serialize_pem());
    made.cert
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proxy_takes_its_port_name_servers_and_certificate_from_the_json_file() {
    let cluster = cluster().without_proxy().start().await.unwrap();
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let certificate = certificate_in(folder);
    let port = ports::free(1);
    let file = json!({
        "rocketMQClusterName": "DefaultCluster", "namesrvAddr": cluster.name_server(), "grpcServerPort": port,
        "tlsTestModeEnable": false, "tlsCertPath": "cert.pem", "tlsKeyPath": "key.pem",
        "enableACL": false, "remotingListenPort": 8080, "proxyMode": "local",
    });
    write(folder, "p.json", file);
    let proxy = Program::start(command(
        folder,
        MQPROXY,
        "-pc p.json -pm CLUSTER --listen 127.0.0.1",
    ));
    proxy.wait_for_output("p.json:1: there is no key remotingListenPort");
    let socket = secure(&format!("127.0.0.1:{port}"), certificate.der()).await;
    Sdk::over(socket.unwrap(), "one")
        .await
        .send(message("T", "x"))
        .await;
    let printed = finish(&mut command(
        folder,
        MQPROXY,
        "-pc=p.json -pm=cluster -p -n 127.0.0.1:1",
    ));
    assert!(
        printed.out.contains("namesrvAddr=127.0.0.1:1\n"),
        "{printed:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn local_mode_starts_a_broker_that_checks_the_clients() {
    // The last column is the file's `brokerConfigPath`. Where the command line names the broker's file, that one wins.
    for (program, line, named) in [
        (MQBROKER, "--enable-proxy -pc p.json -c b.conf", "missing"),
        (MQPROXY, "-pm local -pc p.json -bc b.conf", "missing"),
        (MQPROXY, "-pc p.json", "b.conf"),
    ] {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        let name_server =
            Program::start(Keys::name_server(folder).command(env!("CARGO_BIN_EXE_mqnamesrv")));
        let certificate = certificate_in(folder);
        let port = ports::free(1);
        let file = json!({
            "proxyMode": "LOCAL", "brokerConfigPath": named, "grpcServerPort": port,
            "tlsCertPath": "cert.pem", "tlsKeyPath": "key.pem", "authenticationEnabled": true,
        });
        write(folder, "p.json", file);
        let user = json!({ "username": "the-admin", "password": "admin-secret" });
        write(
            folder,
            "b.conf",
            format!("authenticationEnabled=true\ninitAuthenticationUser={user}"),
        );
        let keys = Keys::broker(&folder.join("store")).set("namesrvAddr", &name_server.address);
        let _broker = Program::start(keys.pass_to(command(folder, program, line)));
        let socket = secure(&format!("127.0.0.1:{port}"), certificate.der()).await;
        let nobody = Sdk::over(socket.unwrap(), "one").await;
        let admin = nobody.signed("the-admin", "admin-secret");
        WAIT.until_async("a route", async || {
            !admin.route("T").await.message_queues.is_empty()
        })
        .await;
        is(
            &nobody.try_send(&[message("T", "x")]).await.status,
            UNAUTHORIZED,
            "",
        );
    }
}

#[test]
fn what_cannot_be_honoured_stops_the_start_and_the_check() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    // No refusal may print a secret, which is "hidden" in the rows below.
    let assert_refuses = |program, line: &str, words| {
        for test in ["", " -t"] {
            let line = format!("{line}{test} -n 127.0.0.1:1 --listen 127.0.0.1:0");
            let mut run = Program::spawn(command(folder, program, &line));
            assert_eq!(run.wait().code(), Some(1), "{words}");
            assert!(
                run.log().contains(words) && !run.log().contains("hidden"),
                "{words}"
            );
        }
    };
    for (text, words) in [
        ("{\n\"authenticationEnabled\": true}", "p.json:2"),
        (
            r#"{"authorizationEnabled": "true"}"#,
            "authorizationEnabled",
        ),
        (r#"{"enableACL": true}"#, "enableACL"),
        (r#"{"aclEnable": true}"#, "aclEnable"),
        (
            r#"{"enableAclRpcHookForClusterMode": true}"#,
            "enableAclRpcHook",
        ),
        (
            r#"{"proxy": [{"authenticationEnabled": true}]}"#,
            "authenticationEnabled",
        ),
        (
            r#"{"innerClientAuthenticationCredentials": "hidden"}"#,
            "innerClient",
        ),
        (r#"{"tlsTestModeEnable": false}"#, "tls.server.keyPath"),
        (
            r#"{"tlsCertPath": "no.pem", "tlsKeyPath": "no.pem"}"#,
            "no.pem",
        ),
        (r#"{"grpcProxyProtocolFrom": true}"#, "CIDR"),
        (r#"{"proxyMode": "both"}"#, "cluster or local"),
        ("grpcServerPort=1", "JSON object"),
    ] {
        write(folder, "p.json", text);
        assert_refuses(MQPROXY, "-pc p.json", words);
        assert_refuses(MQBROKER, "--enable-proxy -pc p.json", words);
    }
    assert_refuses(MQPROXY, "-pc missing.json", "missing.json");
    assert_refuses(MQPROXY, "-pm both", "cluster, local");
    assert_refuses(MQPROXY, "-bc b.conf", "-pm local");
    assert_refuses(MQBROKER, "--enable-proxy -pm cluster", "mqproxy");
    assert_refuses(MQBROKER, "--proxyConfigPath p.json", "--enable-proxy");
}
