//! TLS on the same ports and with the same frames: modes, certificates of both sides, files that change.

use std::path::{Path, PathBuf};
use std::time::Duration;

use minimq_protocol::Command;
use minimq_remoting::tls::Acceptor;
use minimq_remoting::{
    CallError, Client, ClientAuth, ClientConfig, ClientTls, CloseReason, Limits, ServerConfig,
    ServerHandle, ServerTls, TlsMode,
};
use minimq_testkit::wait::until_async;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::common::*;

const TIMEOUT: Duration = Duration::from_secs(10);

fn client(tls: ClientTls) -> Client {
    let config = ClientConfig {
        tls,
        backoff_min: Duration::ZERO,
        ..Default::default()
    };
    Client::new(config).unwrap()
}

fn trusting_anybody() -> ClientTls {
    ClientTls {
        enable: true,
        auth_server: false,
        ..Default::default()
    }
}

fn server(tls: ServerTls) -> (std::sync::Arc<Probe>, ServerHandle) {
    serve_with(ServerConfig { tls, ..local() })
}

async fn echoes(client: &Client, server: &ServerHandle) -> Result<(), CallError> {
    let request = Command::request(ECHO).with_body("over the wire");
    let answer = client
        .call(&server.local_addr().to_string(), request, TIMEOUT)
        .await?;
    assert_eq!(answer.body, "over the wire");
    Ok(())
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
        let this = Self {
            folder: tempfile::tempdir().unwrap(),
            issuer,
        };
        std::fs::write(this.trust(), this.issuer.pem()).unwrap();
        this
    }

    fn trust(&self) -> PathBuf {
        self.folder.path().join("trust.pem")
    }

    fn sign(&self, name: &str) -> (PathBuf, PathBuf) {
        let key = KeyPair::generate().unwrap();
        let cert = CertificateParams::new([name.to_owned()])
            .unwrap()
            .signed_by(&key, &self.issuer)
            .unwrap();
        let [key_path, cert_path] =
            ["key", "cert"].map(|kind| self.folder.path().join(format!("{name}.{kind}")));
        std::fs::write(&cert_path, cert.pem()).unwrap();
        std::fs::write(&key_path, key.serialize_pem()).unwrap();
        (key_path, cert_path)
    }

    fn server(&self, name: &str) -> ServerTls {
        let (key, cert) = self.sign(name);
        ServerTls {
            test_mode: false,
            key_path: Some(key),
            cert_path: Some(cert),
            ..Default::default()
        }
    }

    fn client(&self, name: &str) -> ClientTls {
        let (key, cert) = self.sign(name);
        ClientTls {
            key_path: Some(key),
            cert_path: Some(cert),
            ..self.trusting()
        }
    }

    fn trusting(&self) -> ClientTls {
        ClientTls {
            enable: true,
            trust_cert_path: Some(self.trust()),
            ..Default::default()
        }
    }
}

#[tokio::test]
async fn the_default_serves_plain_and_tls_on_one_port() {
    let (probe, server) = serve(Limits::default());
    echoes(&client(trusting_anybody()), &server).await.unwrap();
    echoes(&client(ClientTls::default()), &server)
        .await
        .unwrap();
    let secure: Vec<_> = probe
        .opened
        .lock()
        .iter()
        .map(|connection| connection.is_secure())
        .collect();
    assert_eq!(secure, [true, false]);
}

#[tokio::test]
async fn enforcing_closes_plain_connections_without_a_byte() {
    let (probe, server) = server(ServerTls {
        mode: TlsMode::Enforcing,
        ..Default::default()
    });
    let mut raw = Raw::connect(server.local_addr()).await;
    raw.send(&request(ECHO, 1, b"plain")).await;
    assert_eq!(raw.rest().await, 0);
    assert!(probe.opened.lock().is_empty());
    echoes(&client(trusting_anybody()), &server).await.unwrap();
}

#[tokio::test]
async fn disabled_closes_connections_that_begin_with_a_handshake() {
    let (_, server) = server(ServerTls {
        mode: TlsMode::Disabled,
        ..Default::default()
    });
    let error = echoes(&client(trusting_anybody()), &server)
        .await
        .unwrap_err();
    assert!(matches!(error, CallError::Connect { .. }), "{error}");
    echoes(&client(ClientTls::default()), &server)
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_and_many_frames_pass_through_tls() {
    let (_, server) = serve(Limits::default());
    let client = client(trusting_anybody());
    let connection = client
        .connect(&server.local_addr().to_string())
        .await
        .unwrap();
    assert!(connection.is_secure());
    let body: Vec<u8> = (0..3 << 20)
        .map(|i: u32| (i.wrapping_mul(2_654_435_761) >> 24) as u8)
        .collect();
    let large = connection
        .start_call(Command::request(ECHO).with_body(body.clone()), TIMEOUT)
        .unwrap();
    let slices = connection
        .start_call(Command::request(LARGE), TIMEOUT)
        .unwrap();
    let mut calls = Vec::new();
    for i in 0..1000 {
        let request = Command::request(ECHO).with_body(i.to_string());
        calls.push(connection.start_call(request, TIMEOUT).unwrap());
    }
    assert!(large.await.unwrap().body == body);
    assert!(slices.await.unwrap().body == vec![7; 1 << 20]);
    for (i, call) in calls.into_iter().enumerate() {
        assert_eq!(call.await.unwrap().body, i.to_string());
    }
}

#[tokio::test]
async fn the_servers_certificate_is_checked_unless_that_is_turned_off() {
    let (ours, theirs) = (Authority::new(), Authority::new());
    let (_probe, good) = server(ours.server("broker.example"));
    let (_probe, bad) = server(theirs.server("broker.example"));
    echoes(&client(ours.trusting()), &good).await.unwrap();
    let error = echoes(&client(ours.trusting()), &bad).await.unwrap_err();
    assert!(error.to_string().contains("certificate"), "{error}");
    let by_the_system = client(ClientTls {
        enable: true,
        ..Default::default()
    });
    let error = echoes(&by_the_system, &good).await.unwrap_err();
    assert!(error.to_string().contains("tls_ca"), "{error}");
    let in_test_mode = client(ClientTls {
        test_mode: true,
        ..ours.trusting()
    });
    echoes(&in_test_mode, &bad).await.unwrap_err();
    echoes(
        &client(ClientTls {
            auth_server: false,
            ..ours.trusting()
        }),
        &bad,
    )
    .await
    .unwrap();

    // The host's name counts only when asked for.
    let named = client(ClientTls {
        verify_host: true,
        ..ours.trusting()
    });
    let error = echoes(&named, &good).await.unwrap_err();
    assert!(error.to_string().contains("not valid for name"), "{error}");
    let (_probe, local) = server(ours.server("127.0.0.1"));
    echoes(&named, &local).await.unwrap();
}

#[tokio::test]
async fn certificates_of_clients_are_asked_for_and_checked_as_configured() {
    let (ours, theirs) = (Authority::new(), Authority::new());
    let base = ServerTls {
        trust_cert_path: Some(ours.trust()),
        ..ours.server("127.0.0.1")
    };
    let without = ours.trusting();
    let with_ours = ours.client("client");
    let with_theirs = ClientTls {
        trust_cert_path: Some(ours.trust()),
        ..theirs.client("client")
    };
    // `client_auth` says whether a client must show a certificate, and `auth_client` whether the server verifies it.
    // `admitted` is for a client without a certificate, with one of our authority, and with one of another.
    for (client_auth, auth_client, admitted) in [
        (ClientAuth::None, true, [true, true, true]),
        (ClientAuth::Optional, false, [true, true, true]),
        (ClientAuth::Require, false, [false, true, true]),
        (ClientAuth::Optional, true, [true, true, false]),
        (ClientAuth::Require, true, [false, true, false]),
    ] {
        let (_probe, server) = server(ServerTls {
            client_auth,
            auth_client,
            ..base.clone()
        });
        for (tls, admitted) in [&without, &with_ours, &with_theirs]
            .into_iter()
            .zip(admitted)
        {
            let outcome = echoes(&client(tls.clone()), &server).await;
            assert_eq!(
                outcome.is_ok(),
                admitted,
                "{client_auth:?} {auth_client} {outcome:?}"
            );
        }
    }
}

#[tokio::test]
async fn an_encrypted_key_needs_its_password() {
    let ours = Authority::new();
    let plain = ours.server("127.0.0.1");
    let key_path = plain.key_path.clone().unwrap();
    encrypt(&key_path, "secret");
    let error = |tls| {
        let config = ServerConfig { tls, ..local() };
        let bound = minimq_remoting::Server::bind(config, std::sync::Arc::new(Probe::default()));
        bound.err().expect("refused").to_string()
    };
    let text = error(plain.clone());
    assert!(
        text.contains("tls.server.keyPath") && text.contains("password"),
        "{text}"
    );
    let text = error(ServerTls {
        key_password: Some("wrong".into()),
        ..plain.clone()
    });
    assert!(text.contains(key_path.to_str().unwrap()), "{text}");
    let (_probe, server) = server(ServerTls {
        key_password: Some("secret".into()),
        ..plain
    });
    echoes(&client(ours.trusting()), &server).await.unwrap();
}

fn encrypt(path: &Path, password: &str) {
    let (_, plain) =
        pkcs8::SecretDocument::from_pem(&std::fs::read_to_string(path).unwrap()).unwrap();
    let parameters = pkcs8::pkcs5::pbes2::Parameters::pbkdf2_sha256_aes256cbc(
        1000,
        b"salt and pepper",
        &[9; 16],
    );
    let encrypted = pkcs8::PrivateKeyInfo::try_from(plain.as_bytes())
        .unwrap()
        .encrypt_with_params(parameters.unwrap(), password)
        .unwrap();
    let pem = encrypted
        .to_pem("ENCRYPTED PRIVATE KEY", pkcs8::LineEnding::LF)
        .unwrap();
    std::fs::write(path, pem.as_bytes()).unwrap();
}

#[tokio::test]
async fn the_refusal_of_wrong_settings_names_them() {
    let ours = Authority::new();
    let good = ours.server("127.0.0.1");
    let nonsense = ours.folder.path().join("nonsense.pem");
    std::fs::write(&nonsense, "nothing of use").unwrap();
    let (other_key, _) = ours.sign("other");
    let auth = ServerTls {
        client_auth: ClientAuth::Require,
        auth_client: true,
        ..good.clone()
    };
    for (tls, named) in [
        (
            ServerTls {
                key_path: None,
                ..good.clone()
            },
            "tls.server.keyPath",
        ),
        (
            ServerTls {
                cert_path: None,
                ..good.clone()
            },
            "tls.server.certPath",
        ),
        (
            ServerTls {
                cert_path: Some("/no/such/file".into()),
                ..good.clone()
            },
            "/no/such/file",
        ),
        (
            ServerTls {
                cert_path: Some(nonsense.clone()),
                ..good.clone()
            },
            "nonsense.pem",
        ),
        (
            ServerTls {
                key_path: Some(nonsense.clone()),
                ..good.clone()
            },
            "nonsense.pem",
        ),
        (
            ServerTls {
                key_path: Some(other_key),
                ..good.clone()
            },
            "tls.server.keyPath",
        ),
        (auth.clone(), "tls.server.trustCertPath"),
        (
            ServerTls {
                trust_cert_path: Some(nonsense.clone()),
                ..auth
            },
            "nonsense.pem",
        ),
    ] {
        let config = ServerConfig { tls, ..local() };
        let bound = minimq_remoting::Server::bind(config, std::sync::Arc::new(Probe::default()));
        let error = bound
            .err()
            .map(|error| error.to_string())
            .unwrap_or_default();
        assert!(error.contains(named), "{named}: {error}");
    }
    let tls = ClientTls {
        trust_cert_path: Some(ours.folder.path().join("missing.pem")),
        ..ours.trusting()
    };
    let error = Client::new(ClientConfig {
        tls,
        ..Default::default()
    })
    .err()
    .unwrap();
    assert!(
        error.to_string().contains("tls.client.trustCertPath"),
        "{error}"
    );
}

#[tokio::test]
async fn changed_files_are_read_again_and_broken_ones_are_not_used() {
    let (before, after) = (Authority::new(), Authority::new());
    let settings = before.server("127.0.0.1");
    let (_probe, server) = server(settings.clone());
    echoes(&client(before.trusting()), &server).await.unwrap();

    let cert_path = settings.cert_path.unwrap();
    std::fs::write(&cert_path, "half writ").unwrap();
    // Long enough for the server to check its files again.
    let start = std::time::Instant::now();
    while start.elapsed() < Duration::from_millis(2500) {
        echoes(&client(before.trusting()), &server).await.unwrap();
        tokio::time::sleep(Duration::from_millis(100)).await;
    }

    let (key, cert) = after.sign("127.0.0.1");
    std::fs::copy(key, settings.key_path.unwrap()).unwrap();
    std::fs::copy(cert, &cert_path).unwrap();
    let trusting = client(after.trusting());
    let start = std::time::Instant::now();
    while echoes(&trusting, &server).await.is_err() {
        assert!(
            start.elapsed() < Duration::from_secs(20),
            "the new certificate is not shown"
        );
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test]
async fn an_incomplete_handshake_times_out() {
    let limits = Limits {
        handshake: Duration::from_millis(100),
        ..Default::default()
    };
    let (probe, server) = serve(limits);
    let mut raw = Raw::connect(server.local_addr()).await;
    // The first bytes of a TLS handshake record.
    raw.write(&[0x16, 3, 1]).await;
    assert_eq!(raw.rest().await, 0);
    until_async("it is forgotten", async || server.connection_count() == 0).await;
    assert!(probe.opened.lock().is_empty());
}

#[tokio::test]
async fn the_end_of_a_tls_connection_is_seen_as_an_ordinary_one() {
    let (probe, server) = serve(Limits::default());
    let client = client(trusting_anybody());
    echoes(&client, &server).await.unwrap();
    client.close_all();
    until_async("the server has noticed", async || {
        probe.closed.lock().len() == 1
    })
    .await;
    assert!(
        matches!(probe.closed.lock()[0].1, CloseReason::Peer),
        "{:?}",
        probe.closed.lock()
    );
}

#[tokio::test]
async fn a_client_uses_renewed_files_for_its_next_connection() {
    let (before, after) = (Authority::new(), Authority::new());
    let (_probe, server) = server(ServerTls {
        client_auth: ClientAuth::Require,
        auth_client: true,
        trust_cert_path: Some(after.trust()),
        ..after.server("127.0.0.1")
    });
    let (old, new) = (before.client("client"), after.client("client"));
    let client = client(old.clone());
    let renew = |from: &Option<PathBuf>, to: &Option<PathBuf>| {
        let to = to.as_ref().unwrap();
        std::fs::copy(from.as_ref().unwrap(), to).unwrap();
        // The clock of the file system may not have moved since the file was made.
        std::fs::File::open(to)
            .unwrap()
            .set_modified(std::time::UNIX_EPOCH)
            .unwrap();
    };
    echoes(&client, &server)
        .await
        .expect_err("it does not trust the server");
    renew(&new.trust_cert_path, &old.trust_cert_path);
    echoes(&client, &server)
        .await
        .expect_err("the server does not trust it");
    renew(&new.key_path, &old.key_path);
    renew(&new.cert_path, &old.cert_path);
    until_async("the new certificate", async || {
        echoes(&client, &server).await.is_ok()
    })
    .await;
}

/// Makes files that cannot be used, and runs the command that the error names.
#[test]
fn the_error_for_an_unreadable_file_names_a_command_that_converts_it() {
    let folder = tempfile::tempdir().unwrap();
    let shell = |script: &str| {
        let mut bash = std::process::Command::new("bash");
        bash.current_dir(folder.path())
            .args(["-eo", "pipefail", "-c", script])
            .output()
    };
    if !shell("openssl list -providers -provider legacy")
        .is_ok_and(|output| output.status.success())
    {
        return minimq_testkit::skip("it needs bash and OpenSSL 3");
    }
    let run = |script: &str| {
        let output = shell(script).unwrap();
        assert!(output.status.success(), "{script}: {output:?}");
    };
    run(
        "openssl req -x509 -newkey rsa:2048 -nodes -keyout ca.key -out ca.pem -subj /CN=authority
        openssl req -x509 -newkey rsa:2048 -nodes -keyout good.key -out good.pem -subj /CN=server
        openssl x509 -in good.pem -outform der -out cert.der
        openssl pkey -in good.key -outform der -out key.der
        openssl pkcs12 -export -in good.pem -inkey good.key -out both.p12 -passout pass:secret
        openssl rsa -traditional -aes128 -in good.key -out pkcs1.key -passout pass:secret
        openssl pkcs8 -topk8 -v1 PBE-SHA1-3DES -in good.key -out des.key -passout pass:secret
        openssl genrsa -out short.key 1024
        openssl req -new -key good.key -subj /CN=server | \
            openssl x509 -req -CA ca.pem -CAkey ca.key -CAcreateserial -out v1.pem",
    );
    let check = |[cert, key]: [&str; 2]| {
        let tls = ServerTls {
            test_mode: false,
            cert_path: Some(folder.path().join(cert)),
            key_path: Some(folder.path().join(key)),
            key_password: Some("secret".to_owned()),
            ..Default::default()
        };
        tls.check().map_err(|error| error.to_string())
    };
    let (reads, writes) = (
        " -passin pass:secret",
        " -passin pass:secret -passout pass:secret",
    );
    let certify = "; openssl req -x509 -key new.key -subj /CN=server -out new.pem";
    // Newer releases of OpenSSL make no certificates of version 1.
    let has_version_1 = shell("openssl x509 -in v1.pem -text | grep 'Version: 1'")
        .unwrap()
        .status
        .success();
    // The certificate and key that are refused, how the command in the error begins, what the test appends to that
    // command, and the certificate and key that work afterwards.
    for (wrong, begin, more, converted) in [
        (
            ["cert.der", "good.key"],
            "openssl x509",
            "",
            ["cert.pem", "good.key"],
        ),
        (
            ["good.pem", "key.der"],
            "openssl pkey",
            "",
            ["good.pem", "key.pem"],
        ),
        (
            ["both.p12", "good.key"],
            "openssl pkcs12",
            reads,
            ["cert.pem", "good.key"],
        ),
        (
            ["good.pem", "both.p12"],
            "openssl pkcs12",
            writes,
            ["good.pem", "key.pem"],
        ),
        (
            ["good.pem", "pkcs1.key"],
            "openssl pkcs8",
            writes,
            ["good.pem", "new.key"],
        ),
        (
            ["good.pem", "des.key"],
            "openssl pkcs8",
            writes,
            ["good.pem", "new.key"],
        ),
        (
            ["good.pem", "short.key"],
            "openssl genpkey",
            certify,
            ["new.pem", "new.key"],
        ),
        (
            ["v1.pem", "good.key"],
            "openssl x509",
            "",
            ["new.pem", "good.key"],
        ),
    ] {
        run("rm -f cert.pem key.pem new.key new.pem");
        if wrong[0] == "v1.pem" {
            if !has_version_1 {
                continue;
            }
            run("cp good.key key.pem");
        }
        let error = check(wrong).unwrap_err();
        let file = wrong.iter().find(|name| !name.starts_with("good")).unwrap();
        assert!(error.contains(file), "{error}");
        let command = error
            .split('`')
            .find(|part| part.starts_with(begin))
            .expect(&error);
        run(&format!("{command}{more}"));
        assert_eq!(check(converted), Ok(()), "{command}");
    }
}

#[tokio::test]
async fn bytes_arrive_whole_up_to_the_end_whatever_the_sizes_of_records_and_buffers() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let sent: Vec<u8> = (0..4 << 20).map(|at: u32| (at % 251) as u8).collect();
    let writing = async {
        let socket = TcpStream::connect(addr).await.unwrap();
        let mut stream = client(trusting_anybody())
            .secure(&addr.to_string(), socket)
            .await
            .unwrap();
        for part in sent.chunks(70_001) {
            stream.write_all(&part[..1]).await.unwrap();
            stream.write_all(&part[1..]).await.unwrap();
        }
        stream.shutdown().await.unwrap();
        stream
    };
    let reading = async {
        let acceptor = Acceptor::new(ServerTls::default()).unwrap().unwrap();
        let (socket, _) = listener.accept().await.unwrap();
        let mut stream = acceptor.accept(socket, TIMEOUT).await.unwrap();
        let mut received = Vec::new();
        // Sizes at and around multiples of the largest TLS record, 16 KiB.
        for size in [32_768, 32_769, 49_151, 300_000, 32_768, 7, 20_000]
            .into_iter()
            .cycle()
        {
            let mut buffer = vec![0; size];
            match stream.read(&mut buffer).await.unwrap() {
                0 => break,
                len => received.extend_from_slice(&buffer[..len]),
            }
        }
        received
    };
    let (_stream, received) = tokio::join!(writing, reading);
    assert!(received == sent);
}
