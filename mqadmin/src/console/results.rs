//! Says in sentences what an action has done. The facts come from the command's JSON, which `mqadmin/JSON.md` describes.

use maud::{Markup, html};
use serde_json::Value;

use super::actions::Kind;
use super::page::{Column, Fields, address, banner, count, group_link, number, table, topic_link};
use super::prose::sentence;
use super::settings::Change;
use crate::report::Report;

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn integer(value: &Value) -> i64 {
    value.as_i64().unwrap_or_default()
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// Why a message that the master has stored is not as safe as the broker's settings ask.
fn send_warning(status: &str) -> Option<&'static str> {
    match status {
        "FLUSH_DISK_TIMEOUT" => Some("The broker did not flush the message to its disk in time."),
        "FLUSH_SLAVE_TIMEOUT" => Some("No slave confirmed the message in time."),
        "SLAVE_NOT_AVAILABLE" => Some("No slave is in sync, so the message is on one disk only."),
        _ => None,
    }
}

fn sent(topic: &str, json: &Value) -> Markup {
    let broker = text(&json["broker"]);
    let queue = integer(&json["queueId"]).to_string();
    let offset = integer(&json["queueOffset"]).to_string();
    let place = [
        ("topic", topic),
        ("broker", broker),
        ("queue", &queue),
        ("offset", &offset),
    ];
    html! {
        a href=(address("/message", &place)) { "The message" } " was sent to topic " (topic_link(topic)) ". "
        "Broker " (broker) " stored it in queue " (queue) " at offset " (offset) "."
    }
}

fn sentences(kind: Kind, fields: &Fields, json: &Value) -> Markup {
    let topic = fields.get("topic");
    let group = json["group"].as_str().unwrap_or(fields.get("group"));
    let brokers = count(list(&json["brokers"]).len() as i64, "broker");
    let queues = count(list(&json["queues"]).len() as i64, "queue");
    let letters = count(integer(&json["count"]), "dead letter");
    let left = count(integer(&json["left"]), "dead letter");
    let continues = html! {
        "Group " (group_link(group)) " now continues at offset " (number(integer(&json["to"]))) " in queue " (integer(&json["queueId"]))
        " of topic " (topic_link(topic)) " on " (text(&json["broker"])) "."
    };
    let message = html! { "The message at offset " (number(integer(&json["from"]))) };
    match kind {
        Kind::CreateTopic => {
            html! { "Topic " (topic_link(topic)) " was created on " (brokers) "." }
        }
        Kind::Send => sent(topic, json),
        Kind::Reset => html! {
            "Group " (group_link(group)) " was reset to " b { (fields.get("time")) } " in " (queues) " of topic " (topic_link(topic)) "."
        },
        Kind::Skip => html! {
            "Group " (group_link(group)) " now continues after the last message in " (queues) " of topic " (topic_link(topic)) "."
        },
        Kind::SendAgain => {
            html! { "The dead letter was sent to group " (group_link(group)) " again." }
        }
        Kind::Replay => html! {
            "You sent " (letters) " to group " (group_link(group)) " again. The group has " (left) " left. "
            "Replayed messages wait in the group's retry topic until a member reads them. Pull consumers do not read that topic."
        },
        Kind::Discard => {
            html! { "You discarded " (letters) " of group " (group_link(group)) ". The group has " (left) " left." }
        }
        Kind::SkipOne => html! { (message) " was skipped. " (continues) },
        Kind::DeadLetterOne => html! { (message) " was moved to the dead letters. " (continues) },
        Kind::SetOffset => continues,
        Kind::Recall => {
            html! { "Message " (text(&json["recalled"][0])) " was recalled, and will not be delivered." }
        }
        Kind::Settings(Change::EditTopic) => {
            html! { "Topic " (topic_link(topic)) " was changed on " (brokers) "." }
        }
        Kind::Settings(Change::EditGroup) => {
            html! { "Group " (group_link(group)) " was changed on " (brokers) "." }
        }
        Kind::Settings(Change::DeleteTopic) => {
            html! { "Topic " b { (topic) } " was deleted from " (brokers) "." }
        }
        Kind::Settings(Change::DeleteGroup) => {
            html! { "Group " b { (group) } " was deleted from " (brokers) "." }
        }
    }
}

pub(super) fn done(kind: Kind, fields: &Fields, report: &Report) -> Markup {
    let json = report.json();
    let mut not_done: Vec<&str> = report.not_done().iter().map(String::as_str).collect();
    not_done.extend(send_warning(text(&json["status"])));
    let details = html! {
        p { (sentences(kind, fields, json)) }
        @match json["online"].as_bool() {
            Some(true) => { p { "The group's members may take 10 s to follow." } }
            Some(false) => { p { "No member is connected. The next member starts from there." } }
            None => {}
        }
        @for warning in report.warnings() { p { b { "Note: " } (sentence(warning)) } }
        @if !not_done.is_empty() { ul { @for part in &not_done { li { (sentence(part)) } } } }
    };
    if not_done.is_empty() {
        banner("good", "Done.", details)
    } else {
        banner("warn", "Only partly done.", details)
    }
}

/// The result in a console that was started with `--dry-run`.
pub(super) fn planned(report: &Report) -> Markup {
    let requests = list(&report.json()["requests"]);
    let columns = [
        Column::Whole("Server"),
        Column::Text("Request"),
        Column::Text("Content"),
    ];
    let rows = requests.iter().map(|request| {
        let fields = request["fields"].as_object().into_iter().flatten();
        vec![
            html! { (text(&request["addr"])) },
            html! { code { (text(&request["name"])) } },
            html! { code { @for (name, value) in fields { (name) "=" (text(value)) " " } (text(&request["body"])) } },
        ]
    });
    let details = html! {
        p {
            "This console was started with " code { "--dry-run" } "."
            @if !requests.is_empty() { " Otherwise it would have sent " (count(requests.len() as i64, "request")) "." }
        }
    };
    html! {
        (banner("", "Nothing was changed.", details))
        @if !requests.is_empty() { (table(&columns, rows)) }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_message_that_lacks_its_copy_is_not_called_done() {
        let report = Report::new(json!({ "status": "SLAVE_NOT_AVAILABLE" }));
        let page = done(Kind::Send, &Fields::read(b"topic=T"), &report).into_string();
        assert!(
            page.contains("Only partly done.") && page.contains("on one disk only"),
            "{page}"
        );
    }
}
