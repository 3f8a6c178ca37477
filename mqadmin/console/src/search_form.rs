//! The web console's search form. All pages build their form here, so that a search field has the same label,
//! placeholder and position everywhere.

use maud::{Markup, html};

use super::page::Fields;

#[derive(Clone, Copy)]
pub(super) struct Input<'i> {
    name: &'i str,
    label: &'i str,
    example: &'i str,
}

pub(super) fn input<'i>(name: &'i str, label: &'i str, example: &'i str) -> Input<'i> {
    Input {
        name,
        label,
        example,
    }
}

/// `since` and `before` name the query parameters of the two time fields.
pub(super) fn message_inputs<'i>(since: &'i str, before: &'i str) -> [Input<'i>; 5] {
    [
        input(since, "Stored since", "-2h"),
        input(before, "Stored before", "2026-12-23 13:00"),
        input("tag", "Tag", "TagA || TagB"),
        input("key", "Key", ""),
        input("id", "Message id", ""),
    ]
}

/// Renders the form, filled in from `query`. The parameters in `hidden_params` are resubmitted unchanged.
pub(super) fn search_form(
    path: &str,
    query: &Fields,
    hidden_params: &[&str],
    inputs: &[Input<'_>],
    extra_controls: Markup,
) -> Markup {
    html! {
        form.search role="search" action=(path) {
            @for name in hidden_params {
                @if let Ok(value) = query.required(name) { input type="hidden" name=(name) value=(value); }
            }
            @for field in inputs {
                label {
                    (field.label)
                    input name=(field.name) value=(query.verbatim(field.name)) placeholder=(field.example);
                }
            }
            div.actions { button.main { "Search" } (extra_controls) }
        }
    }
}

pub(super) fn name_search(
    path: &str,
    query: &Fields,
    label: &str,
    extra_controls: Markup,
) -> Markup {
    search_form(
        path,
        query,
        &["sort"],
        &[input("q", label, "")],
        extra_controls,
    )
}
