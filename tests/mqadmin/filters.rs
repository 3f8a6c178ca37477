//! Commands about filters: listing, testing and uploading them.

use std::io::Write;
use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

use super::support::{Lab, WAIT, bare, exit, finish, rows};

/// A filter that keeps messages whose `SequenceId` has the remainder `rest` when divided by `by`.
pub(crate) fn modulo(by: u32, rest: u32) -> String {
    format!(
        r#"(module (import "minimq" "property_i64" (func $i64 (param i32 i32 i32) (result i32)))
          (memory (export "memory") 1) (data (i32.const 0) "SequenceId")
          (func (export "minimq_filter_abi_1"))
          (func (export "filter") (result i32)
            (drop (call $i64 (i32.const 0) (i32.const 10) (i32.const 16)))
            (i64.eq (i64.rem_s (i64.load (i32.const 16)) (i64.const {by})) (i64.const {rest}))))"#
    )
}

/// A module that returns an error of its own.
pub(crate) const FAILING: &str = "(module (memory (export \"memory\") 1) (func (export \"minimq_filter_abi_1\")) \
    (func (export \"filter\") (result i32) i32.const -7))";

/// Logs a line for each message, and fails with the parameter `why` as its text. Only `init` reads that parameter.
pub(crate) const TALKATIVE: &str = r#"(module
  (import "minimq" "parameter" (func $parameter (param i32 i32 i32 i32) (result i32)))
  (import "minimq" "log" (func $log (param i32 i32 i32)))
  (memory (export "memory") 1) (data (i32.const 0) "say whylook\nhere") (global $length (mut i32) (i32.const 0))
  (func (export "minimq_filter_abi_1"))
  (func (export "init") (result i32)
    (global.set $length (call $parameter (i32.const 4) (i32.const 3) (i32.const 64) (i32.const 99)))
    (if (i32.ge_s (global.get $length) (i32.const 0)) (then (return (i32.const 0))))
    (call $log (i32.const -2) (i32.const 0) (i32.const 7))
    i32.const -100)
  (func (export "filter") (result i32)
    (call $log (i32.const 3) (i32.const 7) (i32.const 9))
    (call $log (i32.const -2) (i32.const 64) (global.get $length))
    i32.const -100))"#;

#[test]
fn a_trial_shows_error_texts_log_lines_and_unread_parameters() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).display().to_string();
    let (module, other, file) = (path("a.wat"), path("b.wat"), path("messages.jsonl"));
    std::fs::write(&module, TALKATIVE).unwrap();
    std::fs::write(&other, TALKATIVE).unwrap();
    std::fs::write(&file, "{\"body\":\"x\"}\n".repeat(1002)).unwrap();
    let without_parameters = format!("filter test {module} -f {file}");
    let command = format!("{without_parameters} --param why=no-price --param typo=1");

    let run = bare(&format!("{command} --against {other}"));
    for part in [
        "a.wat logged:\n  line 1: DEBUG look here\n",
        "b.wat logged:\n",
        "  line 1000: DEBUG look here\n  and 2 more lines\n",
        ": the filter answered its own error: no-price\n",
        "a.wat never read the parameter typo\n",
        "b.wat never read the parameter typo\n",
    ] {
        assert!(run.out.contains(part), "{part}: {run:?}");
    }

    let json: Value = serde_json::from_str(&bare(&format!("{command} -o json")).out).unwrap();
    assert_eq!(
        json["log"][1],
        json!({ "message": "line 2", "level": "DEBUG", "text": "look here" })
    );
    assert_eq!(json["omittedLogLines"], 2);
    assert_eq!(json["unreadParameters"], json!(["typo"]));

    let run = bare(&format!("{without_parameters} --max 1"));
    let refusal = "does not start: the filter answered its own error: say why";
    assert!(run.out.contains(refusal), "{run:?}");
}

#[test]
fn a_module_is_tried_on_a_file_and_on_a_topic() {
    let lab = Lab::shared();
    lab.topic("Tried", 1);
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).display().to_string();
    std::fs::write(path("third.wat"), modulo(3, 0)).unwrap();
    let mut messages = std::fs::File::create(path("messages.jsonl")).unwrap();
    for id in 0..10 {
        writeln!(
            messages,
            "{{\"body\":\"m{id}\",\"properties\":{{\"SequenceId\":{id}}}}}"
        )
        .unwrap();
    }
    let (module, file) = (path("third.wat"), path("messages.jsonl"));
    let run = bare(&format!("filter test {module} -f {file} -o json --print"));
    assert_eq!((run.status, run.err.as_str()), (0, ""), "{run:?}");
    let json: Value = serde_json::from_str(&run.out).unwrap();
    assert_eq!(
        (
            &json["messages"],
            &json["kept"],
            &json["dropped"],
            &json["failed"]
        ),
        (&json!(10), &json!(4), &json!(6), &json!(0))
    );
    assert_eq!(json["keptMessages"][1]["body"], "m3");
    assert_eq!(json["hash"].as_str().unwrap().len(), 64);
    assert_eq!(
        lab.json(&format!("topic produce Tried --each json -f {file}"))["sent"],
        10
    );
    lab.stored("Tried", 10);
    let json = lab.json(&format!("filter test {module} -t Tried"));
    assert_eq!((&json["messages"], &json["kept"]), (&json!(10), &json!(4)));
    assert_eq!(
        lab.json(&format!("filter test {module} -t Tried --max 5"))["messages"],
        5
    );
    assert!(
        lab.ok(&format!("filter test {module} -t Tried"))
            .starts_with("10 messages: 4 kept, 6 dropped, 0 failed; ")
    );

    std::fs::write(path("failing.wat"), FAILING).unwrap();
    let run = bare(&format!("filter test {} -f {file}", path("failing.wat")));
    assert_eq!(run.status, exit::INCOMPLETE, "{run:?}");
    assert!(
        run.out.contains("10 failed")
            && run
                .out
                .contains("line 1: the filter answered its own error -7"),
        "{run:?}"
    );
    std::fs::write(path("wrong.wat"), "(module (import \"wasi\" \"x\" (func)))").unwrap();
    let run = bare(&format!("filter test {} -f {file}", path("wrong.wat")));
    assert_eq!(run.status, exit::REFUSED, "{run:?}");
    assert!(run.err.contains("wrong.wat"), "{run:?}");
    assert_eq!(bare(&format!("filter test {module}")).status, exit::USAGE);
    assert_eq!(
        bare("filter test /no/such/module -f x").status,
        exit::NOT_FOUND
    );
}

#[test]
fn a_module_is_uploaded_to_the_filter_servers_and_listed() {
    let lab = Lab::shared();
    lab.topic("Pushed", 1);
    WAIT.until("the filter servers in the route", || {
        let route = lab.json("topicRoute -t Pushed");
        (route["filterServerTable"].as_object()?.len() == 2).then_some(())
    });
    let folder = tempfile::tempdir().unwrap();
    let module = folder.path().join("odd.wat");
    std::fs::write(&module, modulo(2, 1)).unwrap();
    let module = module.display();
    let json = lab.json(&format!(
        "filterPush {module} -t Pushed -g PushedCG --name odd"
    ));
    let mut servers = lab.cluster.filter_servers().to_vec();
    servers.sort();
    assert_eq!(
        (&json["name"], &json["filterServers"]),
        (&json!("odd"), &json!(servers))
    );
    let all = lab.json("filter list");
    let found: Vec<&Value> = all
        .as_array()
        .unwrap()
        .iter()
        .flat_map(|server| server["filters"].as_array().unwrap())
        .filter(|filter| filter["consumerGroup"] == "PushedCG")
        .collect();
    assert_eq!(found.len(), 2, "{all}");
    assert_eq!(
        (
            &found[0]["topic"],
            &found[0]["className"],
            &found[0]["hash"]
        ),
        (&json!("Pushed"), &json!("odd"), &json["hash"])
    );
    let text = lab.ok(&format!("filter list -a {}", servers[0]));
    let row = rows(&text)
        .into_iter()
        .find(|row| row[2] == "Pushed@PushedCG")
        .unwrap();
    assert_eq!(
        (row[0], row[3], row[5]),
        (servers[0].as_str(), "odd", "active"),
        "{text}"
    );
    let shown = lab.ok(&format!(
        "filterPush {module} -t Pushed -g OtherCG --dry-run"
    ));
    assert_eq!(
        shown.matches("REGISTER_MESSAGE_FILTER_CLASS").count(),
        2,
        "{shown}"
    );
    let err = lab.fails("filter list -a 127.0.0.1:1", exit::UNREACHED);
    assert!(err.contains("127.0.0.1:1"), "{err}");
    // A broker is not a filter server.
    let err = lab.fails(&format!("filter list -a {}", lab.broker(0)), exit::REFUSED);
    assert!(err.contains("not supported"), "{err}");
    lab.fails(
        &format!("filterPush {module} -t NoSuchTopic -g G"),
        exit::NOT_FOUND,
    );
}

#[test]
fn a_new_project_passes_its_own_test_without_a_registry() {
    let folder = tempfile::tempdir().unwrap();
    let project = folder.path().join("big-orders");
    let shown = bare(&format!("filter new {} --dry-run", project.display()));
    assert_eq!((shown.status, project.exists()), (0, false), "{shown:?}");
    let made = bare(&format!("filter new {}", project.display()));
    assert_eq!(made.status, 0, "{made:?}");
    let tested = finish(
        Command::new(env!("CARGO"))
            .args(["test", "--offline"])
            .env("CARGO_TARGET_DIR", project.join("target"))
            .current_dir(&project),
    );
    assert_eq!(tested.status, 0, "{tested:?}");
    assert!(tested.out.contains("1 passed"), "{tested:?}");
    // Existing files are not overwritten.
    let again = bare(&format!("filter new {}", project.display()));
    assert_eq!(again.status, exit::REFUSED, "{again:?}");
    assert!(again.err.contains("exists already"), "{again:?}");
}

#[test]
#[ignore = "needs Rust for wasm32-unknown-unknown; the continuous integration runs it"]
fn a_new_project_becomes_a_module_that_filters() {
    let folder = tempfile::tempdir().unwrap();
    let project = folder.path().join("big-orders");
    let made = bare(&format!("filter new {} -o json", project.display()));
    let made: Value = serde_json::from_str(&made.out).unwrap();
    let built = finish(
        Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join("filtersrv/examples/build.sh"))
            .arg(&project)
            .env_remove("CARGO_TARGET_DIR"),
    );
    assert_eq!(built.status, 0, "{built:?}");
    let messages = folder.path().join("orders.jsonl");
    let orders = [("EU", "250"), ("EU", "99.5"), ("US", "250")];
    let lines = orders.map(|(region, price)| {
        format!(
            "{{\"body\":\"\",\"properties\":{{\"region\":\"{region}\",\"price\":\"{price}\"}}}}\n"
        )
    });
    std::fs::write(&messages, lines.concat()).unwrap();
    let module = project.join(made["module"].as_str().unwrap());
    let tried = bare(&format!(
        "filter test {} -f {}",
        module.display(),
        messages.display()
    ));
    assert!(
        tried
            .out
            .starts_with("3 messages: 1 kept, 2 dropped, 0 failed; "),
        "{tried:?}"
    );
}

#[test]
#[ignore = "needs rustup, clang and npm; .ci/run full runs it"]
fn the_commands_that_a_new_project_prints_work_as_typed() {
    let (lab, folder) = (Lab::start(&[], 1), tempfile::tempdir().unwrap());
    let shell = |script: &str| {
        let mut shell = Command::new("bash");
        finish(
            shell
                .args(["-euc", script])
                .current_dir(folder.path())
                .env("XDG_CONFIG_HOME", folder.path())
                .env_remove("CARGO_TARGET_DIR"),
        )
    };
    let samples = Path::new(env!("CARGO_MANIFEST_DIR")).join("mqadmin/templates/orders.jsonl");
    for template in ["rust", "json", "c", "assemblyscript"] {
        let tool = env!("CARGO_BIN_EXE_mqadmin");
        let made = shell(&format!(
            "{tool} filter new 'my filters/{template}-one' --template {template} -n {}",
            lab.name_server()
        ));
        let commands = made.out.lines().filter(|line| line.starts_with("  "));
        let run = shell(&Vec::from_iter(commands).join("\n"));
        assert!(
            run.out
                .contains("3 messages: 1 kept, 2 dropped, 0 failed; "),
            "{made:?} {run:?}"
        );
        assert!(
            run.out.ends_with("-one@1 is deployed at broker-a\n"),
            "{run:?}"
        );
        let tried = lab.json(&format!(
            "filter test {template}-one -f {} --param least=50",
            samples.display()
        ));
        assert_eq!(tried["kept"], 2, "{template}");
    }
    for template in ["rust", "c", "assemblyscript"] {
        for (prefix, kept) in [("{\"region", 1), ("{\"price", 0)] {
            let tried = lab.json(&format!(
                "filter test {template}-one -f {} --param prefix={prefix}",
                samples.display()
            ));
            assert_eq!(tried["kept"], kept, "{template} reads the body");
        }
    }
    let wrong = folder.path().join("wrong.jsonl");
    std::fs::write(&wrong, r#"{"body": "<order/>"}"#).unwrap();
    let run = lab.line(&format!("filter test json-one -f {}", wrong.display()));
    assert!(
        run.out
            .contains("its own error: the body is no JSON: expected value"),
        "{run:?}"
    );
}

#[test]
#[ignore = "needs Rust for wasm32-unknown-unknown; the continuous integration runs it"]
fn errors_and_panics_of_a_rust_filter_reach_its_author() {
    let folder = tempfile::tempdir().unwrap();
    let project = folder.path().join("failing");
    let made = bare(&format!("filter new {} -o json", project.display()));
    let made: Value = serde_json::from_str(&made.out).unwrap();
    let module = project.join(made["module"].as_str().unwrap());
    let build = Path::new(env!("CARGO_MANIFEST_DIR")).join("filtersrv/examples/build.sh");
    let samples = project.join("orders.jsonl");
    for (rest, shown) in [
        (
            r#"Result<bool, &str> { Err(_message.property("region").unwrap()) }"#,
            "its own error: EU\n",
        ),
        (r#"Result<bool, String> { Err("x".repeat(5000)) }"#, "xx…\n"),
        ("impl Verdict { Err(Error::Own(7)) }", "its own error 7\n"),
        (
            r#"impl Verdict { Ok(_message.property_i64("none")? > 0) }"#,
            "its own error -1: no such property",
        ),
        (
            r#"bool { true } #[init] fn start() -> Result<(), char> { Err('?') }"#,
            "does not start: the filter answered its own error: ?",
        ),
        ("bool { panic!() }", "aborted: panicked at src/lib.rs"),
    ] {
        let source = format!(
            "#![forbid(unused_imports)] use minimq_filter_sdk::*;
             #[filter] fn keep(_message: &Message) -> {rest}"
        );
        std::fs::write(project.join("src/lib.rs"), source).unwrap();
        let built = finish(
            Command::new(&build)
                .arg(&project)
                .env_remove("CARGO_TARGET_DIR"),
        );
        assert_eq!(built.status, 0, "{built:?}");
        let run = bare(&format!(
            "filter test {} -f {}",
            module.display(),
            samples.display()
        ));
        assert!(
            run.out.contains(shown) || run.err.contains(shown),
            "{shown}: {run:?}"
        );
    }
}
