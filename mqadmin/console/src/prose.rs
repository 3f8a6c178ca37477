//! Turns the error messages of `mqadmin` and the servers into text for the web console's pages.

use maud::{Markup, html};
use minimq_ops::failure::Failure;
use minimq_ops::failure::cause::Cause;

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
    let mut text = message.trim().to_owned();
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

pub(super) fn problem(failure: &Failure) -> Markup {
    sentence(&failure.describe())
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
            ("é", "é."),
        ] {
            assert_eq!(sentence(message).into_string(), expected);
        }
    }
}
