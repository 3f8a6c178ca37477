//! Turns the error messages of `mqadmin` and the servers into text for the web console's pages.

use maud::{Markup, html};

use crate::failure::Failure;
use crate::failure::cause::Cause;
use crate::failure::wording::{without_next_attempt, without_spans};

pub(super) fn without_log_details(message: &str) -> String {
    // An error about an unknown topic ends with the name server's remark, which only repeats it.
    let before_remark = message.split(": No topic route info").next();
    let mut text = without_next_attempt(before_remark.unwrap_or(message).trim());
    for (start, end) in [
        (" (os error ", ")"),
        (" (CODE: ", ")"),
        // The console embedded in the `minimq` server has no `--access-key` option.
        (": give one with --access-key", "MINIMQ_SECRET_KEY"),
    ] {
        text = without_spans(&text, start, end);
    }
    text
}

/// Escapes a text and shows the parts between backticks as code. An unpaired backtick stays as it is.
pub(super) fn with_code_spans(text: &str) -> Markup {
    let pieces: Vec<&str> = text.split('`').collect();
    html! {
        @for (index, piece) in pieces.iter().enumerate() {
            @if index % 2 == 0 { (piece) }
            @else if index + 1 == pieces.len() { "`" (piece) }
            @else { code { (piece) } }
        }
    }
}

/// Renders an error message as a sentence, with a capital and a full stop. The first word is capitalized only if it
/// consists of lowercase letters, because any other word may be a name or a configuration key.
pub(super) fn sentence(message: &str) -> Markup {
    let mut text = without_log_details(message);
    let mut first_word = text
        .chars()
        .take_while(|letter| ![' ', ','].contains(letter));
    if first_word.all(|letter| letter.is_ascii_lowercase())
        && let Some(initial) = text.get_mut(..1)
    {
        initial.make_ascii_uppercase();
    }
    if !text.is_empty() && !text.ends_with(['.', '!', '?']) {
        text.push('.');
    }
    with_code_spans(&text)
}

/// Uses the same wording as on a terminal.
pub(super) fn problem(failure: &Failure) -> Markup {
    sentence(&match failure {
        Failure::Client(error) => crate::failure::wording::plain(error),
        other => other.to_string(),
    })
}

pub(super) fn advice(failure: &Failure) -> Option<&'static str> {
    match failure {
        Failure::Client(error) if Cause::of(error) == Some(Cause::AccountDenied) => {
            Some("give an account that has this right, when you sign in or start `mqadmin console`")
        }
        other => other.advice(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spans_in_backticks_become_escaped_code() {
        for (text, expected) in [
            ("", ""),
            ("`a` or `b`", "<code>a</code> or <code>b</code>"),
            ("<i> `<b> &`", "&lt;i&gt; <code>&lt;b&gt; &amp;</code>"),
            ("`a` and `<b>", "<code>a</code> and `&lt;b&gt;"),
        ] {
            assert_eq!(with_code_spans(text).into_string(), expected);
        }
    }

    #[test]
    fn messages_become_sentences_and_names_keep_their_case() {
        for (message, expected) in [
            ("", ""),
            ("run `a`", "Run <code>a</code>."),
            ("broker-a is away.", "broker-a is away."),
            ("brokerRole is wrong", "brokerRole is wrong."),
            (
                "cannot connect to a:1, next attempt in 22 ms: refused (os error 111)",
                "Cannot connect to a:1: refused.",
            ),
            ("é", "é."),
        ] {
            assert_eq!(sentence(message).into_string(), expected);
        }
    }
}
