//! Options whose effect only a server sees: intervals, time limits of requests, and certificates.

use std::path::PathBuf;
use std::time::Duration;

use minimq_client::{Client, ClientTls, Error, Message};
use minimq_protocol::code::request;
use minimq_remoting::{CallError, ClientAuth, ServerTls, TlsMode};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};

use crate::support::applications::{reading, writing};
use crate::support::fake::{Fake, Reply};
use crate::support::{Seen, WAIT, timing_out};

/// Far longer than any of these tests takes.
const LONG: Duration = Duration::from_secs(3600);
const SHORT: Duration = Duration::from_millis(20);
const TOPIC: &str = "topic";

fn pulls(fake: &Fake) -> usize {
    let all = fake.requests(request::PULL_MESSAGE).into_iter();
    all.filter(|pull| pull.ext.get("topic") == Some(TOPIC) && pull.ext.get("queueId") == Some("0"))
        .count()
}

/// With the default intervals, this would take minutes.
async fn until_ten_requests(fake: &Fake, code: i32) {
    WAIT.until_async("it is done again and again", async || {
        fake.requests(code).len() >= 10
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn after_messages_the_next_pull_waits_for_the_pause() {
    for pause in [LONG, SHORT] {
        let fake = Fake::start("broker-a").await;
        let client = fake.client_of(fake.client_builder()).await;
        let seen = Seen::default();
        let consumer = reading(&client, "pausing", TOPIC)
            .pull_pause(pause)
            .drain(SHORT)
            .run(writing(&seen))
            .await
            .unwrap();
        fake.deliver(TOPIC, &["first"]).await;
        WAIT.until_async("it is handled", async || seen.len() == 1)
            .await;
        if pause == SHORT {
            WAIT.until_async("it is pulled again", async || pulls(&fake) == 2)
                .await;
        } else {
            // Without the pause, the next pull would arrive during these requests.
            for _ in 0..30 {
                client.route(TOPIC).await.unwrap();
            }
            assert_eq!(pulls(&fake), 1);
        }
        consumer.stop().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn queues_are_assigned_again_at_the_configured_interval() {
    let fake = Fake::start("broker-a").await;
    let client = fake.client_of(fake.client_builder()).await;
    let consumer = reading(&client, "balancing", TOPIC)
        .rebalance_every(SHORT)
        .run(|_| async {})
        .await
        .unwrap();
    until_ten_requests(&fake, request::GET_CONSUMER_LIST_BY_GROUP).await;
    // Another member joins. The next assignment leaves half of the queues to it.
    let own = client.client_id().to_owned();
    let assigned = || consumer.assignment().len();
    // The topic has four queues, and the retry topic one.
    WAIT.until_async("all are here", async || assigned() == 5)
        .await;
    fake.members(&[&own, "z"]);
    WAIT.until_async("half is given away", async || assigned() < 5)
        .await;
    consumer.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn heartbeats_are_sent_at_the_configured_interval() {
    let fake = Fake::start("broker-a").await;
    let client = fake.client_of(fake.client_builder().heartbeat(SHORT)).await;
    let producer = client.producer("beating").build().await.unwrap();
    producer.warm_up(&[TOPIC]).await.unwrap();
    until_ten_requests(&fake, request::HEART_BEAT).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn routes_are_fetched_at_the_configured_interval() {
    let fake = Fake::start("broker-a").await;
    let builder = fake.client_builder().route_refresh(SHORT);
    let client = fake.client_of(builder).await;
    let producer = client.producer("refreshing").build().await.unwrap();
    producer.send(Message::new(TOPIC, "x")).await.unwrap();
    until_ten_requests(&fake, request::GET_ROUTEINFO_BY_TOPIC).await;
}

#[tokio::test]
async fn requests_time_out_after_the_configured_time() {
    let fake = Fake::start("broker-a").await;
    fake.script(request::GET_ROUTEINFO_BY_TOPIC, |_| Reply::Wait);
    let builder = fake.client_builder();
    let time = Duration::from_secs(10);
    let client = fake.client_of(builder.request_timeout(time)).await;
    let error = timing_out(time, || fake.waiting() > 0, client.route(TOPIC)).await;
    let error = error.unwrap_err();
    // The time limit includes connecting.
    let awaited = match &error {
        Error::NameServers {
            source: CallError::Timeout { timeout, .. },
            ..
        } => *timeout,
        _ => panic!("{error}"),
    };
    assert!(time / 2 < awaited && awaited <= time, "{error}");
}

#[tokio::test]
async fn a_lookup_that_the_deadline_cuts_short_hides_no_earlier_cause() {
    let fake = Fake::start("broker-a").await;
    fake.script(request::GET_ROUTEINFO_BY_TOPIC, |_| Reply::Wait);
    let lookup_time = Duration::from_secs(12);
    let client = fake
        .client_of(fake.client_builder().request_timeout(lookup_time))
        .await;
    let producer = client.producer("P").timeout(lookup_time * 3 / 2);
    let producer = producer.build().await.unwrap();
    let send = producer.send(Message::new(TOPIC, "x"));
    let send = timing_out(lookup_time, || fake.waiting() > 0, send);
    let sent = timing_out(lookup_time / 2, || fake.waiting() > 1, send).await;
    let error = sent.unwrap_err();
    let Error::SendFailed { source, .. } = &error else {
        panic!("{error}");
    };
    let is_first_lookup = matches!(
        **source,
        Error::NameServers { source: CallError::Timeout { timeout, .. }, .. } if timeout > lookup_time / 2
    );
    assert!(is_first_lookup, "{error}");
}

struct Authority {
    folder: tempfile::TempDir,
    issuer: CertifiedIssuer<'static, KeyPair>,
}

impl Authority {
    fn new() -> Self {
        let mut params = CertificateParams::new([]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let issuer = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("trust.pem"), issuer.pem()).unwrap();
        Self { folder, issuer }
    }

    fn trust(&self) -> Option<PathBuf> {
        Some(self.folder.path().join("trust.pem"))
    }

    /// Returns the paths of the key and of the certificate.
    fn sign(&self, name: &str) -> [Option<PathBuf>; 2] {
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::new([name.to_owned()]).unwrap();
        let cert = params.signed_by(&key, &self.issuer).unwrap();
        [("key", key.serialize_pem()), ("cert", cert.pem())].map(|(kind, pem)| {
            let path = self.folder.path().join(format!("{name}.{kind}"));
            std::fs::write(&path, pem).unwrap();
            Some(path)
        })
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn client_and_server_use_certificates_of_a_private_authority() {
    let (own, other) = (Authority::new(), Authority::new());
    let [key_path, cert_path] = own.sign("server");
    let tls = ServerTls {
        mode: TlsMode::Enforcing,
        test_mode: false,
        client_auth: ClientAuth::Require,
        auth_client: true,
        trust_cert_path: own.trust(),
        key_path,
        cert_path,
        ..ServerTls::default()
    };
    let fake = Fake::start_with("broker-a", tls).await;
    let client = async |trust: &Authority, shown: Option<&Authority>| -> Client {
        let [key_path, cert_path] = shown.map_or([None, None], |shown| shown.sign("client"));
        let tls = ClientTls {
            enable: true,
            test_mode: false,
            auth_server: true,
            trust_cert_path: trust.trust(),
            key_path,
            cert_path,
            ..ClientTls::default()
        };
        let builder = fake.client_builder().tls(tls);
        builder.build().await.unwrap()
    };
    let good = client(&own, Some(&own)).await;
    good.route(TOPIC).await.unwrap();
    let producer = good.producer("certified").build().await.unwrap();
    producer.send(Message::new(TOPIC, "hidden")).await.unwrap();
    for (trust, shown) in [(&own, None), (&own, Some(&other)), (&other, Some(&own))] {
        let refused = client(trust, shown).await.route(TOPIC).await;
        assert!(refused.is_err());
    }
}
