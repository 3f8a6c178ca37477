//! The example filters: the text forms, and those built from source by `filtersrv/examples/build.sh`. How modules of
//! other languages begin.

use std::path::{Path, PathBuf};
use std::process::Command;

use bytes::Bytes;
use minimq_filter_engine::{Failure, FilterContext, Instance};
use minimq_protocol::message::properties::PropertiesBuf;
use minimq_protocol::message::{MessageView, RecordFields};

fn message(properties: &[(&str, &str)], body: &[u8]) -> MessageView<Bytes> {
    let mut text = PropertiesBuf::new();
    for (name, value) in properties {
        text.push(name, value);
    }
    let record = RecordFields {
        topic: "T",
        queue_id: 0,
        flag: 0,
        queue_offset: 0,
        physical_offset: 0,
        sys_flag: 0,
        born_timestamp: 1,
        born_host: "127.0.0.1:1".parse().unwrap(),
        store_timestamp: 2,
        store_host: "127.0.0.1:2".parse().unwrap(),
        reconsume_times: 0,
        prepared_transaction_offset: 0,
        body_crc: minimq_protocol::message::crc::body_crc(body),
        body,
        properties: text.as_str().as_bytes(),
        appended_properties: &[],
    };
    MessageView::parse(record.encode().unwrap()).unwrap()
}

fn start(module: &[u8]) -> Instance {
    let filter = crate::support::engine().compile(module).unwrap();
    filter.instantiate(FilterContext::default(), None).unwrap()
}

fn load(path: &Path) -> Instance {
    start(&std::fs::read(path).unwrap_or_else(|error| panic!("{}: {error}", path.display())))
}

/// Modules of TinyGo, Emscripten and C++ have an export that sets up the runtime of their language.
#[test]
fn a_module_is_set_up_once_before_its_other_exports_are_called() {
    let initialize = "(func (export \"_initialize\") (call $constructors))";
    let constructors = "(export \"__wasm_call_ctors\" (func $constructors))";
    for exports in [
        initialize,
        constructors,
        &format!("{initialize} {constructors}"),
    ] {
        let module = format!(
            "(module {exports} (memory (export \"memory\") 1) (func (export \"minimq_filter_abi_1\"))
               (global $set_up (mut i32) (i32.const 0))
               (func $constructors (global.set $set_up (i32.add (global.get $set_up) (i32.const 1))))
               (func (export \"init\") (result i32) (i32.sub (global.get $set_up) (i32.const 1)))
               (func (export \"filter\") (result i32) (i32.eq (global.get $set_up) (i32.const 1))))"
        );
        let mut instance = start(module.as_bytes());
        for _ in 0..2 {
            let verdict = instance.batch().run(&message(&[], b""));
            assert_eq!(verdict, Ok(true), "{exports}");
        }
    }
}

fn keeps_every_third_above_ten(path: &Path) {
    let mut instance = load(path);
    let mut batch = instance.batch();
    let mut run = |n: &str| batch.run(&message(&[("SequenceId", n)], b""));
    let kept: Vec<u32> = (0..100).filter(|n| run(&n.to_string()).unwrap()).collect();
    assert_eq!(kept, (12..100).step_by(3).collect::<Vec<_>>());
    assert!(matches!(run("twelve"), Err(Failure::Guest { .. })));
    assert_eq!(batch.run(&message(&[], b"")), Ok(false));
}

fn keeps_what_is_affordable(path: &Path) {
    let mut instance = load(path);
    let mut batch = instance.batch();
    for (price, kept) in [
        ("99.9", true),
        ("1e2", true),
        ("100.01", false),
        ("cheap", false),
    ] {
        assert_eq!(
            batch.run(&message(&[("price", price)], b"")),
            Ok(kept),
            "{price}"
        );
    }
    assert_eq!(batch.run(&message(&[], b"")), Ok(false));
}

fn keeps_orders_from_new_zealand(path: &Path) {
    let mut instance = load(path);
    let mut batch = instance.batch();
    for (body, kept) in [
        (
            r#"{"items":[1,2,{"n":null}],"customer":{"country":"NZ"}}"#,
            true,
        ),
        (r#"{"customer":{"country":"\u004eZ"}}"#, true),
        (r#"{"customer":{"country":"IS"}}"#, false),
        ("not json", false),
        ("", false),
    ] {
        assert_eq!(
            batch.run(&message(&[], body.as_bytes())),
            Ok(kept),
            "{body}"
        );
    }
    // The guest must free what it allocates, so its memory stays small over many large messages.
    let order = message(
        &[],
        format!(
            r#"{{"customer":{{"country":"NZ"}},"x":"{}"}}"#,
            "y".repeat(100_000)
        )
        .as_bytes(),
    );
    for _ in 0..200 {
        assert_eq!(batch.run(&order), Ok(true));
    }
    drop(batch);
    assert!(instance.memory() < 4 << 20, "{}", instance.memory());
    // Small objects take the most memory. With its comma each has 9 bytes, so the body has just under 4 MiB.
    let items = vec![r#"{"id":1}"#; (4 << 20) / 9 - 10].join(",");
    let largest = format!(r#"{{"items":[{items}],"customer":{{"country":"NZ"}}}}"#);
    assert_eq!(
        instance.batch().run(&message(&[], largest.as_bytes())),
        Ok(true)
    );
}

fn examples() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples")
}

/// The code of a file, without comments and however its lines are broken.
fn code(text: &str) -> String {
    let mut kept = String::new();
    for line in text.lines() {
        let line = line.trim();
        let comment = ["//", "/*", "* "].iter().any(|mark| line.starts_with(mark));
        if !comment || line.starts_with("// @ts-ignore") {
            kept.extend(line.split_whitespace());
        }
    }
    kept
}

#[test]
fn the_c_and_typescript_of_the_manual_are_the_example_files() {
    let page = examples().join("../../docs/reference/webassembly.md");
    let page = std::fs::read_to_string(page).unwrap();
    for (language, file) in [
        ("c", "c/sequence_id.c"),
        ("ts", "assemblyscript/sequence_id.ts"),
    ] {
        let (_, after) = page.split_once(&format!("```{language}\n")).unwrap();
        let (block, _) = after.split_once("```").unwrap();
        let file = std::fs::read_to_string(examples().join(file)).unwrap();
        assert_eq!(code(block), code(&file), "{language}");
    }
}

#[test]
fn the_text_forms_do_what_they_say() {
    keeps_every_third_above_ten(&examples().join("sequence_id.wat"));
    keeps_what_is_affordable(&examples().join("price.wat"));
}

#[test]
#[ignore = "needs Rust for wasm32-unknown-unknown, clang and lld; the continuous integration runs it"]
fn the_examples_built_from_source_work_as_described() {
    let build = Command::new(examples().join("build.sh")).output().unwrap();
    assert!(
        build.status.success(),
        "{}",
        String::from_utf8_lossy(&build.stderr)
    );
    let built = String::from_utf8(build.stdout).unwrap();
    let left_out = String::from_utf8(build.stderr).unwrap();
    let find = |name: &str| {
        let line = built
            .lines()
            .find(|line| line.ends_with(name))
            .unwrap_or_else(|| panic!("no {name} in {built}\n{left_out}"));
        examples().join(line)
    };
    keeps_every_third_above_ten(&find("sequence_id.wasm"));
    keeps_every_third_above_ten(&find("sequence_id_c.wasm"));
    // Its compiler comes from npm, which not every machine has.
    if left_out.contains("left out: AssemblyScript") {
        minimq_testkit::skip(&left_out);
    } else {
        keeps_every_third_above_ten(&find("sequence_id_assemblyscript.wasm"));
    }
    keeps_what_is_affordable(&find("price.wasm"));
    keeps_orders_from_new_zealand(&find("json_body.wasm"));
}
