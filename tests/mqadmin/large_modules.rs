//! Modules of megabytes, such as Go's: the room that they take at a broker, and the wait for their compilation.

use minimq_client::Message;
use serde_json::json;

use super::deployed_filters::DIVISIBLE;
use super::filter_scene::{A, Scene};
use super::filters::modulo;
use super::support::{WAIT, bare, exit, finish};

/// A module in binary form that keeps every message. A custom section of zeros, which costs no time to compile, gives
/// it its size.
fn bulky(bytes: usize) -> Vec<u8> {
    let mut module = b"\0asm\x01\0\0\0\x01\x05\x01\x60\0\x01\x7f\x03\x02\x01\0\x05\x03\x01\0\x01\
        \x07\x29\x03\x06memory\x02\0\x06filter\0\0\x13minimq_filter_abi_1\0\0\x0a\x06\x01\x04\0\x41\x01\x0b\0".to_vec();
    // The section's length, as four bytes of LEB128.
    module.extend([0, 7, 14].map(|shift| (bytes >> shift) as u8 | 0x80));
    module.push((bytes >> 21) as u8);
    module.resize(module.len() + bytes, 0);
    module
}

#[test]
#[ignore = "takes long without optimisation; .ci/run runs it"]
fn old_versions_that_are_not_in_use_make_room_for_new_ones() {
    for builder in [crate::cluster_builder(), crate::cluster_builder().catalog()] {
        let (scene, _server) = Scene::with_filter_server(builder, ["maxFilterModuleSize=8388608"]);
        let lab = &scene.lab;
        let file = scene.folder.path().join("bulky.wasm");
        std::fs::write(&file, bulky(7 << 20)).unwrap();
        let deploy = |name| lab.line(&format!("filter deploy {name} {}", file.display()));
        for _ in 1..=3 {
            scene.deploy("small", DIVISIBLE);
        }
        // A broker has room for 32 MiB of modules, so four of these fit and a fifth does not.
        for _ in 1..=4 {
            let run = deploy("big");
            assert!(run.out.ends_with("is deployed at broker-a\n"), "{run:?}");
        }
        assert_eq!(lab.line("filter attach big@1 -g G -t T").status, 0);
        for (name, displaced) in [("big", "big@2"), ("other", "big@3")] {
            let run = deploy(name);
            assert!(
                run.out.ends_with(&format!("to make room: {displaced}\n")),
                "{run:?}"
            );
        }
        let before = lab.json("filter versions");
        assert!(deploy("third").err.contains("32 MiB"));
        assert_eq!(lab.json("filter versions"), before);
    }
}

#[test]
fn deploying_waits_for_a_slow_compilation_and_for_its_error() {
    let (scene, _server) =
        Scene::with_filter_server(crate::cluster_builder(), ["filterCompileWait=1"]);
    scene.send(A, 0..4);
    scene.deploy("f", DIVISIBLE);
    scene.lab.ok("filter attach f -g G -t T --param by=2");
    assert_eq!(scene.gets(0, "G", 4), [0, 2]);
    let trapping =
        scene.file(&modulo(2, 0).replace("(memory", "(func $s unreachable) (start $s) (memory"));
    let refusal = scene
        .lab
        .fails(&format!("filter deploy f {trapping}"), exit::REFUSED);
    assert!(refusal.contains("does not start"), "{refusal}");
}

#[test]
#[ignore = "needs Go 1.24; the continuous integration runs it"]
fn a_new_go_project_is_tested_built_and_deployed() {
    let (scene, _server) = Scene::with_filter_server(crate::cluster_builder(), []);
    let lab = &scene.lab;
    let project = scene.folder.path().join("orders");
    let made = bare(&format!("filter new {} --template go", project.display()));
    assert_eq!((made.status, made.err.as_str()), (0, ""), "{made:?}");
    // `filter test` would compile the module a second time.
    let mut script = Vec::from_iter(
        made.out
            .lines()
            .filter(|line| line.starts_with("  ") && !line.contains("mqadmin")),
    );
    script.extend([
        "gofmt -d . | diff /dev/null -",
        "GOOS=wasip1 GOARCH=wasm go vet",
    ]);
    let built = finish(std::process::Command::new("bash").args([
        "-euo",
        "pipefail",
        "-c",
        &script.join("\n"),
    ]));
    assert!(built.status == 0 && built.out.contains("PASS"), "{built:?}");
    // Only the program shows the progress of a compilation, which another thread reports.
    let deployed = lab.program(&format!(
        "filter deploy orders {}/orders.wasm",
        project.display()
    ));
    assert!(
        deployed.status == 0 && deployed.err.starts_with("compiling orders"),
        "{deployed:?}"
    );
    let attached = lab.program("filter attach orders -g G -t T --param least=50 --on-error drop");
    assert!(
        attached.status == 0 && !attached.err.contains("still compiling"),
        "{attached:?}"
    );

    // Go collects garbage many times, during small messages and during large ones. None may exceed the default time
    // limit.
    let order = |price: i64, bytes: usize| {
        json!({ "region": "EU", "price": price, "padding": "x".repeat(bytes) }).to_string()
    };
    scene.runtime.block_on(async {
        let producer = scene.client.producer("P").timeout(WAIT.0);
        let producer = producer.build().await.unwrap();
        for (number, body) in (0..52)
            .map(|price| order(price, 300_000))
            .chain(std::iter::repeat_n(order(1, 2000), 3000))
            .chain(["<order/>".to_owned()])
            .enumerate()
        {
            producer
                .send(Message::new("T", body).property("SequenceId", number.to_string()))
                .await
                .unwrap();
        }
    });
    assert_eq!(scene.gets(0, "G", 3053), [50, 51]);
    let attached = &lab.json("filterAttachments -g G")[0];
    assert!(
        attached["failed"] == 1
            && attached["failures"]
                .to_string()
                .contains("the body is no order"),
        "{attached}"
    );
}
