//! Turns a server's answer into a value or an error.

use minimq_protocol::code::response;
use minimq_protocol::json::BodyError;
use minimq_protocol::{Command, Header};

use super::{Error, Result};

pub(crate) fn expect_success(addr: &str, answer: Command) -> Result<Command> {
    if answer.code == response::SUCCESS {
        return Ok(answer);
    }
    Err(Error::refused(addr, &answer))
}

pub(crate) fn none_if_refused<T>(code: i32, result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.code() == Some(code) => Ok(None),
        result => result.map(Some),
    }
}

pub(crate) type ReadBody<T> = fn(&[u8]) -> Result<T, BodyError>;

pub(crate) fn body_of<T>(addr: &str, answer: &Command, read: ReadBody<T>) -> Result<T> {
    read(&answer.body).map_err(|error| Error::bad_answer(addr, error))
}

pub(crate) fn header_of<'a, H: Header<'a>>(addr: &str, answer: &'a Command) -> Result<H> {
    answer
        .header()
        .map_err(|error| Error::bad_answer(addr, error))
}
