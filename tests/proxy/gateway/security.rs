//! A client gains nothing from the gateway's address or certificate.

use minimq_protocol::body::TopicRouteData;
use minimq_protocol::{MessageView, SerializeType};
use minimq_remoting::{Client, ClientConfig, ClientTls, Credentials, RequestSigner};

use super::*;

fn signed(account: &str, mut request: Command) -> Command {
    Credentials::new(account, "the-secret").sign(&mut request);
    request
}

#[test]
fn what_only_servers_send_passes_on_no_connection() {
    let lab = Lab::start(&[], 1);
    let codes = [
        REGISTER_BROKER,
        UNREGISTER_BROKER,
        QUERY_DATA_VERSION,
        REGISTER_FILTER_SERVER,
        LOAD_FILTER,
        JUDGE_MESSAGES,
        REPORT_MEMBER,
        AGREE,
        HAND_OVER,
        FORWARD_USER_CHANGE,
        REPORT_PROXY,
        INTRODUCE_CLIENT,
        GET_TOPOLOGY,
    ];
    let with_server_only_fields =
        ["sdkPeer", "clientAddress", "forwarded"].map(|field| send().with_ext(field, ""));
    for mut client in [
        Peer::of(&lab),
        Peer::selecting(&lab, lab.name_server()),
        Peer::selecting(&lab, lab.broker(0)),
    ] {
        for request in codes
            .map(Command::request)
            .iter()
            .chain(&with_server_only_fields)
        {
            for encoding in [SerializeType::Json, SerializeType::Rocketmq] {
                client.expect(
                    request.clone().with_serialize(encoding),
                    NO_PERMISSION,
                    "inner address",
                );
            }
        }
        let unknown_code = 31_999;
        client.expect(
            Command::request(unknown_code),
            REQUEST_CODE_NOT_SUPPORTED,
            "",
        );
        client.expect(select(lab.broker(0)), SYSTEM_ERROR, "first request");
    }

    let stranger = TcpListener::bind("127.0.0.1:0").unwrap();
    stranger.set_nonblocking(true).unwrap();
    Peer::of(&lab).expect(
        select(&stranger.local_addr().unwrap().to_string()),
        SYSTEM_ERROR,
        "no server behind",
    );
    assert_eq!(stranger.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
}

#[test]
fn a_server_that_knows_no_gateways_gets_no_frame() {
    let (_lab, master, proxy) = FakeMaster::behind_proxy(Keys::proxy());
    let mut client = Peer::connect(&proxy.address);
    client.write(0, send());
    assert_eq!(
        master.accept(REQUEST_CODE_NOT_SUPPORTED).read(),
        Err(ErrorKind::UnexpectedEof)
    );
    assert!(
        client
            .read()
            .unwrap()
            .remark()
            .contains("takes no clients of this gateway")
    );
}

#[test]
fn a_white_list_with_the_gateway_admits_its_clients_at_no_server() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("plain_acl.yml");
    let accounts = "
globalWhiteRemoteAddresses: [127.0.0.1]
accounts:
  - { accessKey: the-admin, secretKey: the-secret, admin: true, whiteRemoteAddress: 127.0.0.1 }
";
    std::fs::write(&file, accounts).unwrap();
    let keys = [
        ("aclEnable", "true"),
        ("aclFile", file.to_str().unwrap()),
        ("accessKey", "the-admin"),
        ("secretKey", "the-secret"),
    ];
    let lab = Lab::start(&keys, 1);
    lab.topic("T", 1);
    let inner =
        TopicRouteData::from_json(&Peer::connect(lab.name_server()).call(route()).body).unwrap();
    // A slave that forwards a send names its client. The white list admits that client, unless it came by a gateway.
    let from_slave = send().with_ext("clientAddress", "127.0.0.1");
    let for_gateway = from_slave.clone().with_ext("clientGateway", "127.0.0.1");
    let mut slave = Peer::connect(lab.broker(0));
    slave.expect(signed("the-admin", from_slave), SUCCESS, "");
    slave.expect(
        signed("the-admin", for_gateway),
        SYSTEM_ERROR,
        "No accessKey",
    );
    for (server, request) in [
        (lab.broker(0), send()),
        (lab.broker(0), Command::request(GET_BROKER_CONFIG)),
        (
            &inner.filter_server_table[lab.broker(0)][0],
            Command::request(GET_FILTER_STATS),
        ),
        (
            lab.name_server(),
            Command::request(DELETE_TOPIC_IN_NAMESRV).with_ext("topic", "U"),
        ),
    ] {
        Peer::connect(server).expect(request.clone(), SUCCESS, "");
        for mut client in [Peer::of(&lab), Peer::selecting(&lab, server)] {
            client.expect(request.clone(), SYSTEM_ERROR, "No accessKey");
            client.expect(
                request.clone().with_ext("AccessKey", "the-admin"),
                SYSTEM_ERROR,
                "signature",
            );
            client.expect(signed("the-admin", request.clone()), SUCCESS, "");
        }
    }
}

#[test]
fn only_a_trusted_gateway_is_believed_about_its_client() {
    // The client is at 127.0.0.7 and the gateway at 127.0.0.1, so only the first row trusts the gateway.
    for (trusted, code_for_client_rule, born_host) in [
        ("127.0.0.1", SUCCESS, "127.0.0.7"),
        ("127.0.0.9", NO_PERMISSION, "127.0.0.1"),
    ] {
        let keys = [
            ("authenticationEnabled", "true"),
            ("authorizationEnabled", "true"),
            (
                "initAuthenticationUser",
                r#"{"username":"operator","password":"the-secret"}"#,
            ),
            ("accessKey", "operator"),
            ("secretKey", "the-secret"),
            ("grpcProxyProtocolFrom", "127.0.0.1"),
            ("trustedProxies", trusted),
        ];
        let lab = Lab::start(&keys, 1);
        let operator = |line: String| {
            lab.ok(&format!(
                "{line} -c DefaultCluster --access-key operator --secret-key the-secret"
            ))
        };
        let mut client = Peer::of(&lab);
        client
            .0
            .write_all(b"PROXY TCP4 127.0.0.7 127.0.0.1 5000 8081\r\n")
            .unwrap();
        client.expect(signed("operator", send()), SUCCESS, "");
        let pulled = client.expect(signed("operator", pull(0)), SUCCESS, "");
        assert_eq!(
            MessageView::parse(pulled.body)
                .unwrap()
                .born_host()
                .ip()
                .to_string(),
            born_host
        );
        for (user, address, code) in [
            ("at-client", "127.0.0.7", code_for_client_rule),
            ("at-gateway", "127.0.0.1", NO_PERMISSION),
        ] {
            operator(format!("createUser -u {user} -p the-secret"));
            operator(format!(
                "createAcl -s User:{user} -r Topic:T -a Pub -d Allow -i {address}"
            ));
            client.expect(signed(user, send()), code, "");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_certificate_of_the_gateway_does_not_stand_in_for_that_of_a_client() {
    let folder = tempfile::tempdir().unwrap();
    let pem = folder.path().join("own.pem");
    let own = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    std::fs::write(&pem, own.cert.pem() + &own.signing_key.serialize_pem()).unwrap();
    let files = |side: &str| {
        ["certPath", "keyPath", "trustCertPath"]
            .map(|key| format!("tls.{side}.{key}={}", pem.display()))
    };
    let verifying = |keys: Keys| {
        keys.with(files("server")).with([
            "tls.server.need.client.auth=require",
            "tls.server.authClient=true",
        ])
    };
    let name_server = minimq_test_servers::name_server(
        &verifying(Keys::name_server(folder.path())).set("tls.server.mode", "enforcing"),
    );
    let keys = Keys::proxy()
        .set("namesrvAddr", name_server.local_addr())
        .with(files("client"))
        .with(["tls.enable=true", "tls.client.authServer=true"]);
    let proxy = Program::start(verifying(keys).command(MQPROXY));
    Peer::connect(&proxy.address).expect(
        route(),
        SERVICE_NOT_AVAILABLE,
        "verifies the certificates",
    );

    let tls = ClientTls {
        enable: true,
        trust_cert_path: Some(pem.clone()),
        cert_path: Some(pem.clone()),
        key_path: Some(pem),
        ..ClientTls::default()
    };
    let certified = Client::new(ClientConfig {
        tls,
        ..ClientConfig::default()
    })
    .unwrap();
    let answer = certified
        .call(&proxy.address, route(), WAIT.0)
        .await
        .unwrap();
    assert_eq!(answer.code, TOPIC_NOT_EXIST, "{answer:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn servers_without_access_control_stay_closed_beside_a_broker_that_has_it() {
    let mut local = minimq_test_servers::LocalCluster::start(1);
    let name_server = local.name_servers().remove(0);
    let file = local.folder().join("plain_acl.yml");
    std::fs::write(&file, "globalWhiteRemoteAddresses: [127.0.0.1]\n").unwrap();
    let keys = local
        .broker_keys("a", "127.0.0.1")
        .set("aclEnable", true)
        .set("aclFile", file.display());
    let broker = local.start_broker("a", keys).await.addr().to_string();
    let _filter_server = Program::start(
        Keys::filter_server(&broker)
            .set("filterServerIP", "127.0.0.1")
            .command(env!("CARGO_BIN_EXE_mqfiltersrv")),
    );
    let proxy = Program::start(
        Keys::proxy()
            .set("namesrvAddr", &name_server)
            .command(MQPROXY),
    );

    let mut selecting = Peer::connect(&proxy.address);
    selecting.expect(select(&name_server), SUCCESS, "");
    for mut client in [Peer::connect(&proxy.address), selecting] {
        client.expect(route(), TOPIC_NOT_EXIST, "");
        for code in [
            DELETE_TOPIC_IN_NAMESRV,
            WIPE_WRITE_PERM_OF_BROKER,
            UPDATE_NAMESRV_CONFIG,
            PUT_KV_CONFIG,
            READ_CATALOG,
            CHANGE_CATALOG,
            ELECT_MASTER,
        ] {
            client.expect(Command::request(code), NO_PERMISSION, "inner address");
        }
    }
    let mut client = Peer::connect(&proxy.address);
    WAIT.until("the filter server refuses", || {
        client
            .call(Command::request(GET_FILTER_STATS))
            .remark()
            .contains("no access control")
    });
}
