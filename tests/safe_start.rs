//! Configurations and stores with which a server would be less safe than it seems, and the folders and mounts of
//! containers.

use std::path::{Path, PathBuf};
use std::process::Command;

use minimq_protocol::code::response;
use minimq_testkit::wait::until;
use minimq_testkit::{Keys, ON_A_FULL_DISK, Program, ports};

use crate::broker_process::{Wire, broker_command, pull_all, start_broker};

const BROKER: &str = env!("CARGO_BIN_EXE_mqbroker");
const NAME_SERVER: &str = env!("CARGO_BIN_EXE_mqnamesrv");
const FILTER_SERVER: &str = env!("CARGO_BIN_EXE_mqfiltersrv");
const PROXY: &str = env!("CARGO_BIN_EXE_mqproxy");
const ACCOUNTS: &str =
    "accounts:\n- accessKey: operator\n  secretKey: a-long-secret\n  admin: true\n";

/// A server on loopback, whose home and working directory is this folder, and whose file has these lines.
/// `lines` separates them by spaces.
fn server(program: &str, home: &Path, lines: &str) -> Command {
    std::fs::write(home.join("server.conf"), lines.replace(' ', "\n")).unwrap();
    let mut command = Command::new(program);
    command.env_clear().env("HOME", home).current_dir(home);
    command.args(["-c", "server.conf", "--listen", "127.0.0.1:0"]);
    match program {
        BROKER => command
            .args(["--set", "brokerIP1=127.0.0.1"])
            .envs(ON_A_FULL_DISK),
        FILTER_SERVER => command.args(["--broker", &format!("127.0.0.1:{}", ports::free(1))]),
        PROXY => command.args(["-n", &format!("127.0.0.1:{}", ports::free(1))]),
        _ => &mut command,
    };
    command
}

/// Runs a program to its end. The error is its log.
fn run(command: Command) -> Result<String, String> {
    let mut program = Program::spawn(command);
    match program.wait().success() {
        true => Ok(program.output()),
        false => Err(program.log()),
    }
}

/// Runs a program with `-t`, which only checks its configuration.
fn check(mut command: Command) -> Result<String, String> {
    command.arg("-t");
    run(command)
}

/// Both `-t` and a start fail with these words.
#[track_caller]
fn assert_refused(command: impl Fn() -> Command, words: &[&str]) {
    for run in [check, run] {
        let said = run(command()).expect_err(words[0]);
        assert!(
            words.iter().all(|word| said.contains(word)),
            "{words:?}: {said}"
        );
    }
}

/// Every file below a folder, with its content.
pub(crate) fn files(folder: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut all = Vec::new();
    for entry in std::fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        match path.is_dir() {
            true => all.extend(files(&path)),
            false => all.push((path.clone(), std::fs::read(path).unwrap())),
        }
    }
    all.sort();
    all
}

fn write(path: &Path, text: &str) {
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    std::fs::write(path, text).unwrap();
}

fn as_operator(broker: &Program, words: &str) -> Result<String, String> {
    let mut command = Command::new(env!("CARGO_BIN_EXE_mqadmin"));
    command
        .env_clear()
        .args(words.split(' '))
        .args(["-b", &broker.address]);
    command.args(["--access-key", "operator", "--secret-key", "a-long-secret"]);
    run(command)
}

#[test]
fn a_key_that_asks_for_safety_in_vain_stops_the_start_and_names_a_remedy() {
    let home = tempfile::tempdir().unwrap();
    for (lines, remedy) in [
        ("enableDLegerCommitLog=true", "enableControllerMode=true"),
        ("enableSlaveActingMaster=true", "enableControllerMode=true"),
        ("enableRemoteEscape=true", "enableControllerMode=true"),
        ("duplicationEnable=true", "enableControllerMode=true"),
        ("controllerAddr=127.0.0.1:9878", "enableControllerInNamesrv"),
        ("asyncLearner=true", "brokerRole=SLAVE"),
        ("authorizationEnabled=true", "authenticationEnabled=true"),
        (
            "authenticationProvider=org.example.Ldap",
            "DefaultAuthenticationProvider",
        ),
        (
            "authorizationStrategy=org.example.Own",
            "StatelessAuthorizationStrategy",
        ),
        (
            "aclEnable=true authenticationEnabled=true authorizationEnabled=false",
            "authorizationEnabled=true",
        ),
        (
            "migrateAuthFromV1Enabled=true",
            "authenticationEnabled=true",
        ),
        ("initAuthenticationUser=root:secret", "username"),
        ("innerClientAuthenticationCredentials={}", "secretKey"),
        (
            "authenticationWhitelist=send authenticationEnabled=true",
            "request code",
        ),
        (
            "trustedProxies=proxy-1 authenticationEnabled=true",
            "no address",
        ),
        ("enabledAppendPropCRC=true", "checkCRCOnRecover"),
        ("forceVerifyPropCRC=true", "checkCRCOnRecover"),
        ("storeType=defaultRocksDB", "empty store"),
        ("configManagerVersion=v2", "empty store"),
        ("messageStorePlugIn=org.example.Tiered", "archiveLocation"),
        ("tls.config.file=tls.properties", "put the tls. keys"),
        ("tls.ciphers=TLS_AES_256_GCM_SHA384", "cannot be chosen"),
        ("tls.protocols=TLSv1.3", "TLS 1.2 and 1.3"),
        ("allAckInSyncStateSet=true", "brokerRole=SYNC_MASTER"),
        ("lockInStrictMode=true", "brokerRole=SYNC_MASTER"),
        ("inSyncReplicas=2", "brokerRole=SYNC_MASTER"),
        (
            "inSyncReplicas=3 brokerRole=SYNC_MASTER minInSyncReplicas=2",
            "minInSyncReplicas=3",
        ),
        (
            "syncMasterFlushOffsetWhenStartup=true brokerRole=SYNC_MASTER",
            "minInSyncReplicas=2",
        ),
        ("aclEnabled=true", "spelt aclEnable"),
        ("enableDledgerCommitLog=true", "enableControllerMode=true"),
        ("authenticationEnable=true", "spelt authenticationEnabled"),
        ("brokerrole=SYNC_MASTER", "spelt brokerRole"),
        ("enableControlerMode=true", "spelt enableControllerMode"),
        ("flushDiskTipe=SYNC_FLUSH", "spelt flushDiskType"),
        ("minInSyncReplica=2", "spelt minInSyncReplicas"),
        ("tls.server.mod=enforcing", "spelt tls.server.mode"),
        (
            "tls.server.need.client.aut=require",
            "spelt tls.server.need.client.auth",
        ),
        ("tls.server.mode=enforce", "enforcing"),
        ("tls.server.need.client.auth=require", "tls.server.certPath"),
    ] {
        // A refusal names the first key of its row. For the last row, it names the test mode, which ignores that key.
        let key = lines.split('=').next().unwrap();
        let key = if key == "tls.server.need.client.auth" {
            "tls.test.mode.enable"
        } else {
            key
        };
        assert_refused(|| server(BROKER, home.path(), lines), &[key, remedy]);
    }
    assert_eq!(files(home.path()).len(), 1, "only the configuration");
    for lines in [
        "brokerName=b0 enableDLegerCommitLog=false storeType=default controllerAddr= tls.protocols=TLSv1.2,TLSv1.3",
        "brokerRole=SYNC_MASTER allAckInSyncStateSet=true lockInStrictMode=true",
        "brokerRole=SYNC_MASTER inSyncReplicas=2 minInSyncReplicas=2 syncMasterFlushOffsetWhenStartup=true",
        "brokerRole=SYNC_MASTER inSyncReplicas=3 enableAutoInSyncReplicas=true",
        "brokerRole=SLAVE brokerId=1 inSyncReplicas=2",
        "authenticationEnabled=true aclCacheMaxNum=1000 enableAcl=false \
         authenticationMetadataProvider=\
         org.apache.rocketmq.auth.authentication.provider.LocalAuthenticationMetadataProvider",
    ] {
        check(server(BROKER, home.path(), lines)).expect(lines);
    }
}

#[test]
fn no_server_ignores_a_security_setting() {
    let home = tempfile::tempdir().unwrap();
    for program in [BROKER, NAME_SERVER, FILTER_SERVER, PROXY] {
        for (lines, remedy) in [
            ("enableAcl=true", "aclEnable=true"),
            ("tlsMode=enforcing", "tls.server.mode"),
            ("tlsTestModeEnable=false", "tls.server.certPath"),
            ("tlsKeyPassword=hidden", "tlsKeyPassword=******"),
            ("export\taclEnable=true", "a line of its own"),
            (r#"{ "authenticationEnabled":true }"#, "key=value"),
            (r#"{"a":1,"enableACL":true}"#, "key=value"),
            (
                "tls.server.certPath=a tls.server.authClient=true",
                "require or optional",
            ),
            (
                "tls.server.certPath=a tls.server.mode=disabled tls.server.need.client.auth=require",
                "enforcing",
            ),
        ] {
            assert_refused(|| server(program, home.path(), lines), &[remedy]);
        }
        let with = |words: &[&str], variables: &[(&str, &str)]| {
            let mut command = server(program, home.path(), "tls.enable=true");
            command.args(words).envs(variables.iter().copied());
            command
        };
        assert_refused(|| with(&["aclEnable=true"], &[]), &["--set"]);
        for variable in [
            ("MINIMQ_ACL_ENABLE", "true"),
            ("JAVA_OPT_EXT", "-Xmx1g -Dtls.server.mode=enforcing"),
        ] {
            assert_refused(|| with(&[], &[variable]), &[variable.0]);
        }
        check(with(
            &[],
            &[
                ("MINIMQ_SECURITY_TOKEN", "of-mqadmin"),
                ("MINIMQ_SERVICE_PORT_TLS", "8081"),
                ("JAVA_OPT", "-Dtls.enable=true"),
            ],
        ))
        .unwrap();
    }
    assert_refused(
        || {
            server(
                FILTER_SERVER,
                home.path(),
                "authenticationEnabled=true authorizationEnabled=false authConfigPath=.",
            )
        },
        &["authorizationEnabled=true"],
    );
    for (program, remedy) in [
        (NAME_SERVER, "aclEnable=true"),
        (FILTER_SERVER, "authConfigPath"),
        (PROXY, "to the brokers"),
    ] {
        assert_refused(
            || server(program, home.path(), "authenticationEnabled=true"),
            &[remedy],
        );
    }
}

#[test]
fn the_cluster_in_one_process_refuses_a_misspelt_security_variable() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_minimq"));
    command.env("MINIMQ_ACL_ENABLE", "true").args([
        "--memory",
        "--host",
        "127.0.0.1",
        "--port",
        "0",
    ]);
    assert!(run(command).unwrap_err().contains("aclEnable=true"));
}

#[test]
fn every_server_checks_its_file_and_calls_no_empty_one_good() {
    let home = tempfile::tempdir().unwrap();
    for program in [BROKER, NAME_SERVER, FILTER_SERVER] {
        let check = |lines| check(server(program, home.path(), lines));
        assert_eq!(
            check("maxConnections=10"),
            Ok("the configuration is good\n".to_owned())
        );
        for (lines, named) in [
            ("", "sets no key"),
            ("#maxConnections=10", "sets no key"),
            ("something=else", "sets no key"),
            ("authorizationEnabled=true", "authenticationEnabled=true"),
            ("tls.server.mod=enforcing", "tls.server.mode"),
            ("logDir=server.conf", "cannot write"),
            ("aclEnable=true aclFile=server.conf", "server.conf"),
            (
                "tls.server.certPath=no.pem tls.server.keyPath=no.pem",
                "no.pem",
            ),
            (
                "tls.enable=true tls.client.trustCertPath=no.pem",
                "tls.client.trustCertPath",
            ),
        ] {
            let said = check(lines).expect_err(lines);
            assert!(said.contains(named), "{program}, {lines}: {said}");
        }
    }
    assert_eq!(std::fs::read_dir(home.path()).unwrap().count(), 1);
}

#[test]
fn a_store_of_dledger_is_refused_and_stays_as_it_is() {
    // DLedger's log is found by its usual name in the store, or else by the key that names it.
    for (log, is_named) in [("dledger-n0", false), ("elsewhere", true)] {
        let store = tempfile::tempdir().unwrap();
        let key = format!(
            "storePathDLedgerCommitLog={}",
            store.path().join(log).display()
        );
        let settings = is_named.then_some(key.as_str());
        for folder in [&format!("{log}/data"), "consumequeue/T/0"] {
            write(
                &store.path().join(folder).join("00000000000000000000"),
                "of DLedger",
            );
        }
        let before = files(store.path());
        assert_refused(
            || broker_command(store.path(), settings.as_slice()),
            &[log, "belongs to DLedger"],
        );
        assert_eq!(files(store.path()), before);
    }
}

#[test]
fn a_broker_without_its_log_does_not_start_and_loses_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let [store, volume, away] = ["store", "volume", "away"].map(|name| folder.path().join(name));
    let log = format!("storePathCommitLog={}/commitlog", volume.display());
    let mut broker = start_broker(&store, &[&log]);
    let mut wire = Wire::connect(&broker.address).unwrap();
    wire.send(0, 0, "kept".to_owned()).unwrap();
    assert_eq!(wire.next().unwrap().code, response::SUCCESS);
    drop(wire);
    broker.stop();

    std::fs::rename(&volume, &away).unwrap();
    std::fs::create_dir(&volume).unwrap();
    let queues = files(&store.join("consumequeue"));
    assert_refused(
        || broker_command(&store, &[&log]),
        &["volume/commitlog", "Mount its volume"],
    );
    assert!(files(&store.join("consumequeue")) == queues);

    std::fs::remove_dir_all(&volume).unwrap();
    std::fs::rename(&away, &volume).unwrap();
    broker.start_again();
    assert_eq!(Vec::from_iter(pull_all(&broker).into_values()), ["kept"]);
}

#[test]
fn variables_in_paths_are_expanded_or_refused() {
    let folder = tempfile::tempdir().unwrap();
    let home = folder.path();
    std::fs::create_dir_all(home.join("~/old")).unwrap();
    for (program, lines, meant) in [
        (
            BROKER,
            "storePathRootDir=~/s",
            "storePathCommitLog=HOME/s/commitlog",
        ),
        (
            BROKER,
            "storePathRootDir=${user.home}/s",
            "storePathRootDir=HOME/s",
        ),
        (
            BROKER,
            "storePathRootDir=$HOME/${brokerName} brokerName=b7",
            "storePathRootDir=HOME/b7",
        ),
        (
            BROKER,
            "storePathCommitLog=~/a,${storePathRootDir}/b",
            "storePathCommitLog=HOME/a,HOME/store/b",
        ),
        // A folder that is literally named `~/old` exists, so the path is not expanded: its store would be left behind.
        (BROKER, "storePathRootDir=~/old", "storePathRootDir=~/old"),
        (
            NAME_SERVER,
            "kvConfigPath=${HOME}/kv.json",
            "kvConfigPath=HOME/kv.json",
        ),
        (FILTER_SERVER, "logDir=~/logs", "logDir=HOME/logs"),
    ] {
        let mut command = server(program, home, lines);
        command.arg("-p");
        let printed = run(command)
            .unwrap()
            .replace(home.to_str().unwrap(), "HOME");
        assert!(
            printed.lines().any(|line| line == meant),
            "{meant}: {printed}"
        );
    }
    for (lines, named) in [
        (
            "storePathRootDir=${UNSET}/s",
            "neither a key nor a variable",
        ),
        ("logDir=~other/logs", "only ~ alone"),
    ] {
        assert_refused(|| server(BROKER, home, lines), &[lines, named]);
    }
}

#[test]
fn accounts_are_found_below_rocketmq_s_folder_or_beside_the_configuration() {
    // The columns are the place of the file, the folder in `ROCKETMQ_HOME`, and a further key.
    for (accounts, variable, key) in [
        ("mq/conf/plain_acl.yml", "mq", ""),
        ("mq/conf/plain_acl.yml", "other", "rocketmqHome=mq"),
        ("plain_acl.yml", "other", ""),
    ] {
        let home = tempfile::tempdir().unwrap();
        write(&home.path().join(accounts), ACCOUNTS);
        let command = server(BROKER, home.path(), &format!("aclEnable=true {key}"));
        let mut command = Keys::broker(&home.path().join("store")).pass_to(command);
        command.env("ROCKETMQ_HOME", home.path().join(variable));
        let broker = Program::start(command);
        as_operator(&broker, "updateTopic -t T").expect(accounts);
        assert!(!home.path().join("conf").exists());
    }
}

#[test]
fn files_that_are_mounted_singly_are_changed_in_place() {
    let folder = tempfile::tempdir().unwrap();
    let [conf, accounts] = ["broker.conf", "plain_acl.yml"].map(|name| folder.path().join(name));
    write(
        &conf,
        "aclEnable=true\naclFile=plain_acl.yml\nfileReservedTime=1000\n",
    );
    write(&accounts, ACCOUNTS);
    // The mounts end with the process.
    let mounted = |program: &[&str]| {
        let script =
            r#"for f in broker.conf plain_acl.yml; do mount --bind $f $f || exit; done; exec "$@""#;
        let mut command = Command::new("unshare");
        command.current_dir(folder.path());
        command
            .args(["-rm", "sh", "-c", script, "sh"])
            .args(program);
        command
    };
    if !mounted(&["true"])
        .output()
        .is_ok_and(|output| output.status.success())
    {
        return minimq_testkit::skip("mounting is not allowed here");
    }
    let keys = Keys::broker(&folder.path().join("store"));
    let broker = Program::start(keys.pass_to(mounted(&[BROKER, "-c", "broker.conf"])));
    for (words, file, written) in [
        (
            "updateBrokerConfig -k fileReservedTime -v 5",
            &conf,
            "fileReservedTime=5\n",
        ),
        (
            "updateAclConfig -a orders-app -s orders-secret",
            &accounts,
            "orders-app",
        ),
    ] {
        as_operator(&broker, words).unwrap();
        let text = std::fs::read_to_string(file).unwrap();
        // A file that is not cut to its new length would keep the end of "1000".
        let has_old_end = text.lines().any(|line| line == "00");
        assert!(text.contains(written) && !has_old_end, "{text}");
        assert!(!file.with_added_extension("tmp").exists());
    }
}

#[test]
fn an_expired_certificate_is_named_and_is_trouble_where_certificates_are_checked() {
    let home = tempfile::tempdir().unwrap();
    let key = rcgen::KeyPair::generate().unwrap();
    let certify = |year| {
        let mut params = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        params.not_after = rcgen::date_time_ymd(year, 1, 1);
        write(
            &home.path().join("cert.pem"),
            &params.self_signed(&key).unwrap().pem(),
        );
    };
    write(&home.path().join("key.pem"), &key.serialize_pem());
    let lines =
        "tls.server.certPath=cert.pem tls.server.keyPath=key.pem tls.server.trustCertPath=cert.pem";
    for program in [NAME_SERVER, BROKER, FILTER_SERVER] {
        certify(2001);
        let port = ports::free(1);
        let lines = format!(
            "{lines} metricsExporterType=PROM metricsPromExporterPort={port} mappedFileSizeCommitLog=65536"
        );
        let running = Program::spawn(server(program, home.path(), &lines));
        running.wait_for_output("has expired at 2001-01-01");
        let ready = || monitoring_page(port, "readyz");
        until("the trouble", || {
            ready().is_some_and(|text| text.contains("has expired"))
        });
        certify(2099);
        until("the renewal", || {
            ready().is_some_and(|text| !text.contains("has expired"))
        });
    }
}

fn monitoring_page(port: u16, path: &str) -> Option<String> {
    let config = ureq::Agent::config_builder()
        .http_status_as_error(false)
        .proxy(None)
        .build();
    let answer = config
        .new_agent()
        .get(format!("http://127.0.0.1:{port}/{path}"))
        .call();
    answer.ok()?.body_mut().read_to_string().ok()
}

fn write_foreign_ca(path: &Path) {
    let authority = rcgen::generate_simple_self_signed(["other".to_owned()]).unwrap();
    write(path, &authority.cert.pem());
}

#[test]
fn the_published_secrets_of_the_example_are_refused() {
    let home = tempfile::tempdir().unwrap();
    write(
        &home.path().join("plain_acl.yml"),
        include_str!("../conf/plain_acl.yml"),
    );
    for program in [NAME_SERVER, BROKER, FILTER_SERVER] {
        let lines = "aclEnable=true mappedFileSizeCommitLog=65536";
        assert_refused(
            || server(program, home.path(), lines),
            &["minimq-admin", "set a secret of your own"],
        );
    }
}

#[test]
fn a_ca_whose_check_is_switched_off_is_a_warning_in_log_and_health() {
    let home = tempfile::tempdir().unwrap();
    write_foreign_ca(&home.path().join("ca.pem"));
    for program in [NAME_SERVER, BROKER, FILTER_SERVER, PROXY] {
        let port = ports::free(1);
        let lines = format!(
            "tls.enable=true tls.client.trustCertPath=ca.pem tls.client.authServer=false metricsExporterType=PROM \
             metricsPromExporterPort={port} mappedFileSizeCommitLog=65536"
        );
        let running = Program::spawn(server(program, home.path(), &lines));
        let shows = |path, words: &str| {
            until(words, || {
                monitoring_page(port, path).is_some_and(|text| text.contains(words))
            });
        };
        // A name server without elections opens no connections.
        if program != NAME_SERVER {
            running.wait_for_output("a trustCertPath names a CA");
        }
        shows("readyz", "warning: a trustCertPath names a CA");
        shows("metrics", r#"problem_impact="warning",problem_kind="tls""#);
    }
}

#[test]
fn servers_are_checked_against_the_given_ca_or_else_the_system_s() {
    let home = tempfile::tempdir().unwrap();
    write_foreign_ca(&home.path().join("other.pem"));
    let own = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let pem = own.cert.pem() + &own.signing_key.serialize_pem();
    write(&home.path().join("own.pem"), &pem);
    let keys = "tls.server.certPath=own.pem tls.server.keyPath=own.pem";
    let name_server = Program::start(server(NAME_SERVER, home.path(), keys));
    let by_ip = &name_server.address;
    let by_name = &by_ip.replace("127.0.0.1", "localhost");
    let tool = |variables: &str, line: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_mqadmin"));
        command.env_clear().env("HOME", home.path());
        command.envs(variables.split(' ').filter_map(|pair| pair.split_once('=')));
        command.current_dir(home.path()).args(line.split(' '));
        run(command)
    };
    let (system, unchecked) = (
        "SSL_CERT_FILE=own.pem",
        "MINIMQ_TLS_CLIENT_AUTHSERVER=false",
    );
    for (variables, options, address, is_trusted) in [
        ("", "--tls", by_name, false),
        (system, "--tls", by_name, true),
        (system, "--tls", by_ip, false),
        (system, "--tls-ca other.pem", by_name, false),
        ("", "--tls-ca own.pem", by_ip, true),
        (unchecked, "--tls", by_ip, true),
        ("MINIMQ_TLS_TEST_MODE_ENABLE=true", "--tls", by_ip, true),
    ] {
        match tool(variables, &format!("topicList {options} -n {address}")) {
            Ok(_) => assert!(is_trusted, "{variables} {options} {address}"),
            Err(said) => assert!(!is_trusted && said.contains("--tls-ca FILE"), "{said}"),
        }
    }
    tool(unchecked, &format!("context add test --tls -n {by_ip}")).unwrap();
    tool("", "topicList --context test").unwrap();
    let without_brokers = tool("", "topic list --context test").unwrap_err();
    assert!(
        without_brokers.contains("no broker is registered"),
        "{without_brokers}"
    );

    for ca in ["", "tls.client.trustCertPath=other.pem"] {
        let lines =
            format!("tls.enable=true {ca} namesrvAddr={by_ip} mappedFileSizeCommitLog=65536");
        Program::spawn(server(BROKER, home.path(), &lines))
            .wait_for_output("set tls.client.trustCertPath to its CA");
    }
}

#[test]
fn a_server_that_presents_a_ca_s_certificate_is_refused_with_the_remedy() {
    let home = tempfile::tempdir().unwrap();
    let mut parameters = rcgen::CertificateParams::new(["localhost".to_owned()]).unwrap();
    parameters.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let key = rcgen::KeyPair::generate().unwrap();
    let pem = parameters.self_signed(&key).unwrap().pem() + &key.serialize_pem();
    write(&home.path().join("ca.pem"), &pem);
    let keys = "tls.server.certPath=ca.pem tls.server.keyPath=ca.pem";
    let name_server = Program::start(server(NAME_SERVER, home.path(), keys));
    let mut tool = Command::new(env!("CARGO_BIN_EXE_mqadmin"));
    tool.current_dir(home.path()).env("HOME", home.path());
    tool.args([
        "topicList",
        "--tls-ca",
        "ca.pem",
        "-n",
        &name_server.address,
    ]);
    let said = run(tool).unwrap_err();
    assert!(said.contains("basicConstraints=CA:FALSE"), "{said}");
}

#[test]
fn each_property_for_java_is_named() {
    let home = tempfile::tempdir().unwrap();
    let mut command = server(BROKER, home.path(), "brokerName=a");
    let options = "-Xmx1g -Duser.home=/volume -Drocketmq.broker.diskSpaceCleanForciblyRatio=0.89";
    command.arg("-t").env("JAVA_OPT_EXT", options);
    let mut program = Program::spawn(command);
    assert!(program.wait().success());
    for words in [
        "-Duser.home: it has no effect",
        "ForciblyRatio: it has no effect",
    ] {
        assert!(program.log().contains(words), "{}", program.log());
    }
}

#[test]
fn a_proxy_prints_the_line_that_scripts_wait_for() {
    let home = tempfile::tempdir().unwrap();
    Program::spawn(server(PROXY, home.path(), ""))
        .wait_for_output("rocketmq-proxy startup successfully");
}
