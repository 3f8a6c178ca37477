//! In the cluster of one process, the access control of the brokers covers the other roles too.

use minimq::{Cluster, Role};
use minimq_protocol::Command;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::PullMessageRequest;
use minimq_remoting::{Credentials, RequestSigner};
use minimq_testkit::Program;
use minimq_testkit::wait::until;

use crate::broker_process::Wire;

fn call(address: &str, request: &Command) -> Command {
    Wire::connect(address).unwrap().call(request)
}

fn signed(mut request: Command) -> Command {
    Credentials::new("the-admin", "the-secret").sign(&mut request);
    request
}

/// The filter server has registered at its broker, and lets only an account in.
fn assert_filter_server_is_closed(cluster: &Cluster) {
    let header = PullMessageRequest {
        consumer_group: "G",
        topic: "T",
        max_msg_nums: 1,
        ..Default::default()
    };
    let pull = Command::request_with(request::PULL_MESSAGE, &header);
    // Only a pull that has passed access control is told that its group has no filter.
    let is_let_in = |pull| {
        call(&cluster.filter_servers()[0], &pull)
            .remark()
            .contains("upload first")
    };
    until("its registration", || is_let_in(signed(pull.clone())));
    assert!(!is_let_in(pull));
}

#[tokio::test(flavor = "multi_thread")]
async fn accounts_close_name_servers_and_filter_servers_also_after_their_restart() {
    let folder = tempfile::tempdir().unwrap();
    let accounts = folder.path().join("plain_acl.yml");
    std::fs::write(
        &accounts,
        "accounts: [{accessKey: the-admin, secretKey: the-secret, admin: true}]",
    )
    .unwrap();
    let file = folder.path().join("broker.conf");
    let keys = format!(
        "aclEnable=true\naclFile={}\naccessKey=the-admin\nsecretKey=the-secret\n",
        accounts.display()
    );
    std::fs::write(&file, keys).unwrap();
    let cluster = crate::cluster_builder()
        .config_file(file)
        .start()
        .await
        .unwrap();
    let assert_closed = || {
        let delete = Command::request(request::DELETE_TOPIC_IN_NAMESRV).with_ext("topic", "T");
        assert!(
            call(cluster.name_server(), &delete)
                .remark()
                .contains("accessKey")
        );
        assert_eq!(
            call(cluster.name_server(), &signed(delete)).code,
            response::SUCCESS
        );
        let route = Command::request(request::GET_ROUTEINFO_BY_TOPIC).with_ext("topic", "broker-a");
        until("the broker's registration", || {
            call(cluster.name_server(), &route).code == response::SUCCESS
        });
        assert_filter_server_is_closed(&cluster);
    };
    assert_closed();
    for role in [Role::NameServer(0), Role::FilterServer(0)] {
        cluster.stop_role(role).await.unwrap();
        cluster.start_role(role).await.unwrap();
    }
    assert_closed();
}

#[tokio::test(flavor = "multi_thread")]
async fn users_close_the_filter_servers() {
    let builder = crate::cluster_builder()
        .set("authenticationEnabled", "true")
        .set("authorizationEnabled", "true")
        .set(
            "innerClientAuthenticationCredentials",
            r#"{"accessKey":"the-admin","secretKey":"the-secret"}"#,
        );
    assert_filter_server_is_closed(&builder.start().await.unwrap());
}

#[test]
fn the_start_says_when_the_name_servers_stay_open() {
    let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_minimq"));
    command.args("--memory --port 0 --set authenticationEnabled=true".split(' '));
    let program = Program::spawn(command);
    until("the warning", || {
        program.log().contains("does not cover the name servers")
    });
}
