//! Requests that the console refuses.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::scene::{Console, form, token, tool};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_sites_and_foreign_host_names_change_nothing() {
    let cluster = crate::cluster_builder().start().await.unwrap();
    let console = Console::start(cluster.name_server(), &[]);
    let fields = [
        ("topic", "Taken"),
        ("cluster", "DefaultCluster"),
        ("queues", "1"),
    ];
    let asked = console.post("/create-topic", &fields).await;
    let token = token(&asked.body);
    let whole = form(&[&fields[..], &[("token", &token)]].concat());

    let rebound = [("Host", "rebound.example")];
    assert_eq!(console.ask("GET /topics", &rebound, "").await.status, 421);
    let refused = console.ask("POST /create-topic", &rebound, &whole).await;
    assert_eq!(refused.status, 421, "{refused:?}");
    for origin in ["https://other.example", "null", "http://127.0.0.1:1"] {
        let headers = [("Origin", origin)];
        let refused = console.ask("POST /create-topic", &headers, &whole).await;
        assert_eq!(refused.status, 403, "{refused:?}");
    }
    // Without a token the form only leads to the confirmation page. With an invalid token nothing happens.
    let guess = form(
        &[
            &fields[..],
            &[("token", "0123456789abcdef0123456789abcdef")],
        ]
        .concat(),
    );
    let refused = console.ask("POST /create-topic", &[], &guess).await;
    assert_eq!(refused.status, 400, "{refused:?}");
    // A link with a token does nothing either.
    console.page(&format!("/create-topic?{whole}")).await;
    let delete = console.ask("DELETE /topics", &[], "").await;
    assert_eq!(delete.status, 400, "{delete:?}");
    assert!(console.page("/topics").await.contains("0 topics"));

    let own = console
        .post(
            "/create-topic",
            &[&fields[..], &[("token", &token)]].concat(),
        )
        .await;
    assert_eq!(own.status, 200, "{own:?}");
    console.until("/topics", "Taken").await;
    // A token is valid once.
    let again = console
        .post(
            "/create-topic",
            &[&fields[..], &[("token", &token)]].concat(),
        )
        .await;
    assert_eq!(again.status, 400, "{again:?}");
    assert!(again.body.contains("sent before"), "{again:?}");
}

#[test]
fn remote_access_requires_an_account() {
    for option in [["--host", "0.0.0.0"], ["--proxyName", "mq.example"]] {
        let output = tool("127.0.0.1:1")
            .arg("console")
            .args(option)
            .output()
            .unwrap();
        let told = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(1), "{told}");
        assert!(told.contains("only with an account"), "{told}");
        assert!(output.stdout.is_empty());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_access_control_the_console_requires_and_uses_the_account() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("plain_acl.yml");
    let rules =
        "accounts:\n- accessKey: operator\n  secretKey: secret-of-operator\n  admin: true\n";
    std::fs::write(&file, rules).unwrap();
    let cluster = crate::cluster_builder()
        .set("aclEnable", "true")
        .set("aclFile", &file.display().to_string());
    let cluster = cluster.start().await.unwrap();
    let fields = [
        ("topic", "Guarded"),
        ("cluster", "DefaultCluster"),
        ("queues", "1"),
    ];

    let without = Console::start(cluster.name_server(), &[]);
    let (_, refused) = without.act("/create-topic", &fields).await;
    assert_eq!(refused.status, 403, "{refused:?}");
    assert!(refused.body.contains("give an account"), "{refused:?}");

    let account = [
        "--access-key",
        "operator",
        "--secret-key",
        "secret-of-operator",
    ];
    let with = Console::start(cluster.name_server(), &account);
    let nobody = with.ask("GET /", &[], "").await;
    assert_eq!(nobody.status, 401, "{nobody:?}");
    assert!(
        nobody.head.contains("Www-Authenticate: Basic"),
        "{nobody:?}"
    );
    let basic = |keys: &str| format!("Basic {}", STANDARD.encode(keys));
    let wrong = basic("operator:guess");
    let wrong = with.ask("GET /", &[("Authorization", &wrong)], "").await;
    assert_eq!(wrong.status, 401, "{wrong:?}");
    let signed = basic("operator:secret-of-operator");
    let signed = [("Authorization", signed.as_str())];
    let asked = with
        .ask("POST /create-topic", &signed, &form(&fields))
        .await;
    let token = token(&asked.body);
    let whole = form(&[&fields[..], &[("token", &token)]].concat());
    let done = with.ask("POST /create-topic", &signed, &whole).await;
    done.says("Topic Guarded was created on 1 broker.");
    for page in ["messages", "tail", "edit-topic"] {
        let request = format!("GET /{page}?topic=Guarded");
        minimq_testkit::wait::until_async(page, async || {
            let answer = with.ask(&request, &signed, "").await;
            answer.status == 200 && !answer.body.contains("class=\"problem\"")
        })
        .await;
    }
    let body = with.ask("GET /body?topic=Guarded&id=1", &[], "").await;
    assert_eq!(body.status, 401, "{body:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forms_are_taken_from_the_proxy_whatever_it_writes_into_host() {
    let cluster = crate::cluster_builder()
        .filter_servers(0)
        .start()
        .await
        .unwrap();
    let options = [
        "--proxyName",
        "mq.example",
        "--access-key",
        "operator",
        "--secret-key",
        "its-secret",
    ];
    let console = Console::start(cluster.name_server(), &options);
    let signed = format!("Basic {}", STANDARD.encode("operator:its-secret"));
    let fields = form(&[
        ("topic", "Proxied"),
        ("cluster", "DefaultCluster"),
        ("queues", "1"),
    ]);
    for (host, origin, status) in [
        ("mq.example", "https://mq.example", 200),
        (&console.address, "https://mq.example", 200),
        ("mq.example", "https://mq.example:8443", 200),
        ("mq.example", "https://other.example", 403),
        (&console.address, "https://mq.example.other.example", 403),
    ] {
        let headers = [
            ("Host", host),
            ("Origin", origin),
            ("Authorization", &signed),
        ];
        let answer = console.ask("POST /create-topic", &headers, &fields).await;
        assert_eq!(answer.status, status, "{host}, {origin}: {answer:?}");
    }
}
