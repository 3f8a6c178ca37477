//! The output of `--dry-run`: the requests that would have been sent.

use minimq_client::Admin;
use minimq_client::admin::PlannedRequest;
use minimq_protocol::code::request;
use serde_json::{Map, Value, json};

use super::columns::{formatted_cell, plain_cell};
use super::report::Report;

/// Maximum number of characters of a request body in text output.
const MAX_BODY_CHARS: usize = 200;

pub fn requests(admin: &Admin) -> Vec<PlannedRequest> {
    let mut planned = admin.planned();
    // Concurrent requests to several servers are recorded in random order. Sort them for a stable output.
    for same_code in planned.chunk_by_mut(|a, b| a.code == b.code) {
        same_code.sort_by(|a, b| a.addr.cmp(&b.addr));
    }
    planned
}

/// Replaces a command's report with the list of requests that would have been sent. `resized_topics` are the topics
/// that the command would resize before it sends those requests.
pub fn dry_run_report(report: Report, admin: &Admin, resized_topics: &[String]) -> Report {
    let planned = requests(admin);

    if planned.is_empty() {
        // The command changes nothing, or has itself shown what it would do.
        return report;
    }
    Report::default()
        .with_failures(report.failures().to_vec())
        .with_warnings(report.warnings().to_vec())
        .lines(resized_topics.iter().map(|topic| {
            format!(
                "The command would first resize topic {topic}, and pause its sends for at least 35 s."
            )
        }))
        .lines(report.effect().map(|effect| format!("{effect}.")))
        .line("Nothing was changed. These requests would be sent:")
        .columns(
            &planned,
            &[
                ("#Addr", "addr", |request| plain_cell(&*request.addr)),
                ("#Code", "code", |request| plain_cell(request.code)),
                ("#Request", "name", |request| plain_cell(name(request.code))),
                ("#Fields", "fields", |request| {
                    formatted_cell(fields_json(request), fields_and_body_text(request))
                }),
                ("", "body", |request| plain_cell(masked_body(&request.body))),
            ],
        )
        .wrap_json(|requests| {
            let mut plan = json!({ "dryRun": true, "requests": requests });
            if !resized_topics.is_empty() {
                plan["resizes"] = json!(resized_topics);
            }
            if let Some(effect) = report.effect() {
                plan["effect"] = effect.into();
            }
            plan
        })
}

fn fields_json(request: &PlannedRequest) -> Map<String, Value> {
    request
        .fields
        .iter()
        .map(|(key, value)| (key.clone(), masked(key, value).into()))
        .collect()
}

pub fn name(code: i32) -> &'static str {
    request::name(code).unwrap_or("unknown")
}

fn fields_and_body_text(request: &PlannedRequest) -> String {
    let mut parts: Vec<String> = request
        .fields
        .iter()
        .map(|(key, value)| format!("{key}={}", masked(key, value)))
        .collect();
    if !request.body.is_empty() {
        let body: String = masked_body(&request.body)
            .chars()
            .take(MAX_BODY_CHARS)
            .collect();
        parts.push(body.trim_end().replace('\n', ", "));
    }
    parts.join(" ")
}

pub fn masked<'v>(key: &str, value: &'v str) -> &'v str {
    if minimq_common::config::looks_secret(key) {
        "***"
    } else {
        value
    }
}

/// Hides secrets in a body with lines `key=value`.
pub fn masked_body(body: &str) -> String {
    let mask_line = |line: &str| match line.split_once('=') {
        Some((key, value)) => format!("{key}={}", masked(key, value)),
        None => line.to_owned(),
    };
    body.split('\n')
        .map(mask_line)
        .collect::<Vec<_>>()
        .join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_among_settings_are_hidden() {
        assert_eq!(
            masked_body("a=b=c\nsecretKey=s\ntls.client.keyPassword=p\n"),
            "a=b=c\nsecretKey=***\ntls.client.keyPassword=***\n"
        );
    }
}
