//! How a filter's own errors read.

use minimq_filter_engine::{Failure, FilterContext};

use crate::filters::message;
use crate::support::engine;

/// A module whose function `$explain` gives `text` as the text of its error, by logging it at level -2.
fn module(text: &[u8], functions: &str) -> Vec<u8> {
    let data = String::from_iter(text.iter().map(|byte| format!("\\{byte:02x}")));
    let module = format!(
        r#"(module (import "minimq" "log" (func $log (param i32 i32 i32)))
          (memory (export "memory") 1) (data (i32.const 0) "{data}") (func (export "minimq_filter_abi_1"))
          (func $explain (call $log (i32.const -2) (i32.const 0) (i32.const {})))
          {functions})"#,
        text.len()
    );
    module.into_bytes()
}

/// The results of `N` calls of one instance, whose function `filter` is `code`.
fn results<const N: usize>(text: &[u8], code: &str) -> [Result<bool, String>; N] {
    let function = format!(r#"(func (export "filter") (result i32) {code})"#);
    let filter = engine().compile(&module(text, &function)).unwrap();
    let mut instance = filter.instantiate(FilterContext::default(), None).unwrap();
    std::array::from_fn(|_| {
        assert!(!instance.is_spent());
        instance
            .batch()
            .run(&message(&[], b"", 0))
            .map_err(|failure| failure.to_string())
    })
}

fn own_error(rest: &str) -> String {
    format!("the filter answered its own error{rest}")
}

#[test]
fn a_code_of_the_sdk_shows_as_its_author_wrote_it() {
    // The SDK returns an author's code n, from 1 to 1,000,000, as -100 - n. -100 itself means no code.
    for (code, shown) in [
        (-99, " -99"),
        (-101, " 1"),
        (-107, " 7"),
        (-1_000_100, " 1000000"),
        (-1_000_101, " -1000101"),
        (i32::MIN, " -2147483648"),
    ] {
        assert_eq!(
            Failure::Guest { code, text: None }.to_string(),
            own_error(shown)
        );
    }
}

#[test]
fn a_failure_holds_the_filters_text() {
    let function = r#"(func (export "filter") (result i32) (call $explain) i32.const -107)"#;
    let filter = engine().compile(&module(b"no price", function)).unwrap();
    let mut instance = filter.instantiate(FilterContext::default(), None).unwrap();
    let text = Some("no price".to_owned());
    assert_eq!(
        instance.batch().run(&message(&[], b"", 0)),
        Err(Failure::Guest { code: -107, text })
    );
}

#[test]
fn every_failure_has_its_text_however_many_there_are() {
    for result in results::<50>(b"no price", "(call $explain) i32.const -107") {
        assert_eq!(result, Err(own_error(" 7: no price")));
    }
}

#[test]
fn a_text_does_not_explain_the_failure_of_a_later_message() {
    let explains_and_then_fails = "(if (i32.load (i32.const 64)) (then (return (i32.const -7))))
        (i32.store (i32.const 64) (i32.const 1)) (call $explain) i32.const 1";
    assert_eq!(
        results(b"stale", explains_and_then_fails),
        [Ok(true), Err(own_error(" -7"))]
    );
}

#[test]
fn a_text_becomes_one_bounded_line() {
    let check = |text: &[u8], shown: &str| {
        let results = results(text, "(call $explain) i32.const -100");
        assert_eq!(results, [Err(own_error(shown))]);
    };
    // A text has at most 1024 bytes: 340 characters of three bytes, and the ellipsis.
    check(b"", "");
    check("a\nb\x1bc\x01d\u{202e}e".as_bytes(), ": a b c d e");
    check(&[b'x'; 1024], &format!(": {}", "x".repeat(1024)));
    check(
        "€".repeat(999).as_bytes(),
        &format!(": {}…", "€".repeat(340)),
    );
    check(&[0xff; 1000], &format!(": {}…", "\u{fffd}".repeat(340)));
}

#[test]
fn a_module_that_does_not_start_says_why() {
    let functions = r#"(func (export "init") (result i32) (call $explain) i32.const -100)
        (func (export "filter") (result i32) i32.const 1)"#;
    let error = engine()
        .compile(&module(b"no table", functions))
        .unwrap_err();
    assert!(error.to_string().ends_with("error: no table"), "{error}");
}
