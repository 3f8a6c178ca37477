//! A filter function under an ordinary test: what it sees of the message the test made.

use std::fmt;

use minimq_filter_sdk::returned::{DisplayResult, Returned};
use minimq_filter_sdk::{Error, Level, Message, Verdict, filter, init};

/// What a filter returns for an error that has only a text. `Error::Own(n)` is returned as this code minus `n`.
const NO_CODE: i32 = -100;
const QUEUE_OFFSET: usize = 1;

#[filter]
fn cheap(message: &Message) -> Result<bool, Error> {
    message.log(Level::Info, "looking");
    let limit: f64 = message
        .class_name()
        .and_then(|name| name.parse().ok())
        .ok_or(Error::Own(7))?;
    Ok(message.property_f64("price")? < limit)
}

#[init]
fn start() -> Result<(), Error> {
    Ok(())
}

#[test]
fn a_filter_function_can_be_tested_natively() {
    let message = |price: &str| {
        Message::new("T")
            .with_class_name("10")
            .with_property("price", price)
    };
    assert_eq!(cheap(&message("9.5")), Ok(true));
    assert_eq!(cheap(&message("10.5")), Ok(false));
    assert_eq!(cheap(&message("much")), Err(Error::NotANumber));
    assert_eq!(
        cheap(&Message::new("T").with_class_name("1")),
        Err(Error::Absent)
    );
    assert_eq!(cheap(&Message::new("T")).answer(), NO_CODE - 7);
    assert_eq!((true.answer(), false.answer()), (1, 0));
    assert_eq!(start(), Ok(()));
    let logged = message("1");
    let _ = cheap(&logged);
    assert_eq!(logged.logged(), [(Level::Info, "looking".to_owned())]);
}

#[test]
fn body_names_and_texts_are_there() {
    let message = Message::new("T")
        .with_group("G")
        .with_body("0123456789")
        .with_number(QUEUE_OFFSET, 44)
        .with_property("TAGS", "a")
        .with_property("UNIQ_KEY", "U");
    assert_eq!(message.body().unwrap(), b"0123456789");
    let mut part = [0; 4];
    assert_eq!(message.read_body(8, &mut part), Ok(2));
    assert_eq!(&part, b"89\0\0");
    assert_eq!(
        message.property_names().collect::<Vec<_>>(),
        ["TAGS", "UNIQ_KEY"]
    );
    assert_eq!(message.queue_offset(), 44);
    let texts = [
        message.topic(),
        message.group(),
        message.tags(),
        message.keys(),
        message.message_id(),
    ];
    assert_eq!(
        texts.map(Option::unwrap_or_default),
        ["T", "G", "a", "", "U"]
    );
}

#[test]
fn parameters_are_apart_from_properties() {
    let message = Message::new("T")
        .with_parameter("limit", " 7")
        .with_property("price", "1");
    assert_eq!(
        (
            message.parameter_i64("limit"),
            message.parameter_f64("limit")
        ),
        (Ok(7), Ok(7.0))
    );
    assert!(message.parameter("price").is_none() && message.property("limit").is_none());
}

#[test]
fn any_error_is_a_failure_and_those_of_the_sdk_keep_their_codes() {
    let borrowed = String::from("no price");
    assert_eq!(
        Returned(Err::<bool, _>(borrowed.as_str())).into_code(),
        NO_CODE
    );
    assert_eq!(Returned(Ok::<_, String>(true)).into_code(), 1);
    assert_eq!(Returned(cheap(&Message::new("T"))).into_code(), NO_CODE - 7);
}

#[test]
fn a_long_error_is_not_formatted_to_its_end() {
    let long = fmt::from_fn(|f| {
        f.write_str(&"€".repeat(1000))?;
        panic!("the formatting went on")
    });
    assert_eq!(Returned(Err::<bool, _>(long)).into_code(), NO_CODE);
}
