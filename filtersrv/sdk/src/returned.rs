//! Helpers for the code that `#[filter]` and `#[init]` generate. They are not for users, and may change in any release.

use alloc::string::String;
use core::fmt::{self, Write};

use crate::{NO_CODE, Verdict, source};

/// The filter server cuts the text of an error at this many bytes.
const MAX_ERROR_TEXT: usize = 1024;

/// What a filter function has returned.
///
/// A single trait cannot be implemented both for results with [`crate::Error`], which has codes, and for results with
/// any `Display` error. So `into_code` exists twice: here and in `DisplayResult`. Where both apply, the compiler
/// prefers this type's own method.
#[derive(Debug)]
pub struct Returned<T>(pub T);

impl<T: Verdict> Returned<T> {
    /// The code that the filter returns to the server.
    pub fn into_code(self) -> i32 {
        self.0.answer()
    }
}

/// A result whose error has only a text.
pub trait DisplayResult {
    /// The code that the filter returns to the server. For an error, also passes its text to the server.
    fn into_code(self) -> i32;
}

impl<E: fmt::Display> DisplayResult for Returned<Result<bool, E>> {
    fn into_code(self) -> i32 {
        match self.0 {
            Ok(keep) => keep.answer(),
            Err(error) => {
                let mut text = BoundedText(String::new());
                // If formatting stops early, the start of the text is still of use.
                let _ = write!(text, "{error}");
                source::report_error(&text.0);
                NO_CODE
            }
        }
    }
}

/// Collects an error's text, and stops the formatting at the size limit. Otherwise an error that quotes a large body
/// could use up the filter's time. It keeps one character more than the server shows, so that the server marks the text
/// as cut.
struct BoundedText(String);

impl Write for BoundedText {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        for character in text.chars() {
            if self.0.len() > MAX_ERROR_TEXT {
                return Err(fmt::Error);
            }
            self.0.push(character);
        }
        Ok(())
    }
}
