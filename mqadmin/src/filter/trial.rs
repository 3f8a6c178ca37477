//! `mqadmin filter test`: runs a WebAssembly filter or a `--where` expression locally on the messages of a file or
//! topic, and counts how many it keeps, drops or fails on. `--against` compares its verdicts with those of a second
//! filter.

use std::path::Path;
use std::time::{Duration, Instant};

use clap::Args;
use minimq_ops::connection::context::Context;
use minimq_ops::failure::Failure;
use minimq_ops::filter_module::{LocalFilter, LogLine, Summary, read_module};
use minimq_ops::options::period::RocketMqPeriod;
use minimq_ops::options::values::{refuse_without, within};
use minimq_ops::output::report::{Colour, Report};
use minimq_ops::output::text;
use minimq_ops::queries::body_text::{json_of, to_hex};
use minimq_ops::queries::reading::QueueScan;
use minimq_ops::queries::where_filter::{WhereEvaluator, WhereFilter};
use minimq_protocol::message::MessageView;
use minimq_protocol::name::TOOLS_CONSUMER_GROUP;
use ring::digest::{SHA256, digest};
use serde_json::json;

use super::deploy::{Parameter, name_and_version, parameters};
use crate::message::files::{Lines, MessageSpec};
use crate::syntax::command::{CommandSpec, Outcome, Run};
use crate::views::formats::{message_json, message_line, parse_json_or_null};

/// How many failures and differences are listed.
const MAX_LISTED: usize = 20;

pub(crate) const TEST: CommandSpec = CommandSpec {
    name: "filter test",
    about: "Run a filter module or an expression locally, on a file or on a topic",
    example: "filter test big-orders.wasm -t Orders --max 1000",
    confirmation: None,
    run: &Run::of(test),
};

#[derive(Args)]
#[command(mut_arg("begin", |arg| arg.short(None).conflicts_with("file")))]
#[command(mut_arg("end", |arg| arg.short(None).conflicts_with("file")))]
struct FilterTestArgs {
    /// A file with the module (binary, text or base64), or a deployed NAME or NAME@VERSION
    module: Option<String>,
    /// An expression over the JSON body and properties, such as "$.total > 100", instead of a module
    #[arg(long = "where", conflicts_with = "module")]
    condition: Option<WhereFilter>,
    /// A parameter of the filter, as NAME=VALUE; may be repeated
    #[arg(long = "param")]
    parameters: Vec<Parameter>,
    /// Compares with this module file or deployed filter, and lists the messages on which they disagree
    #[arg(long)]
    against: Option<String>,
    /// Tests the messages of this topic
    #[arg(short, long)]
    topic: Option<String>,
    /// Tests the messages in this file, one JSON object per line (-: standard input)
    #[arg(short, long)]
    file: Option<String>,
    /// Each line of the file is only a message's body
    #[arg(long)]
    bodies: bool,
    /// The consumer group that the module sees
    #[arg(short, long = "consumerGroup")]
    group: Option<String>,
    #[command(flatten)]
    period: RocketMqPeriod,
    /// Maximum number of messages
    #[arg(long, default_value = "10000", value_parser = within::<u64>(1..=10_000_000))]
    max: u64,
    /// Prints the messages that the filter keeps
    #[arg(long)]
    print: bool,
}

enum TestedFilter {
    Module(Box<LocalFilter>),
    Expression(Box<WhereEvaluator>),
}

impl TestedFilter {
    fn summary(&self) -> Summary {
        match self {
            Self::Module(module) => module.summary(),
            Self::Expression(evaluator) => Summary {
                hash: to_hex(digest(&SHA256, evaluator.expression.text().as_bytes()).as_ref()),
                size: evaluator.expression.text().len(),
                ..Summary::default()
            },
        }
    }

    fn keeps(&mut self, message: &MessageView) -> Result<bool, String> {
        match self {
            Self::Module(module) => module.keeps(message),
            Self::Expression(expression) => {
                expression.keeps(message).map_err(|error| error.to_string())
            }
        }
    }
}

struct FilterRun {
    /// The file, `NAME@VERSION`, or the expression.
    name: String,
    filter: TestedFilter,
    kept: u64,
    dropped: u64,
    failed: u64,
    /// The first failures, as (message label, error).
    failures: Vec<(String, String)>,
    log: Vec<LogLine>,
    run_times: Vec<Duration>,
}

const KEPT: &str = "kept";

impl FilterRun {
    /// `file_or_name` is a path or the name of a deployed filter.
    async fn load(
        cx: &Context,
        args: &FilterTestArgs,
        file_or_name: &str,
    ) -> Result<Self, Failure> {
        let (name, module) =
            if Path::new(file_or_name).is_file() || file_or_name.contains(['.', '/']) {
                (file_or_name.to_owned(), read_module(file_or_name)?)
            } else {
                let (name, version) = name_and_version(file_or_name)?;
                let (found, module) = cx.admin.filter_module(name, version).await?;
                (format!("{name}@{}", found.version), module)
            };
        let group = args.group.as_deref().unwrap_or(TOOLS_CONSUMER_GROUP);
        let filter = LocalFilter::compile(
            &name,
            &module,
            args.topic.as_deref().unwrap_or_default(),
            group,
        )?;
        let filter = filter.observed_with(parameters(&args.parameters)?);
        Ok(Self::new(name, TestedFilter::Module(filter.into())))
    }

    fn new(name: String, filter: TestedFilter) -> Self {
        Self {
            name,
            filter,
            kept: 0,
            dropped: 0,
            failed: 0,
            failures: Vec::new(),
            log: Vec::new(),
            run_times: Vec::new(),
        }
    }

    fn total(&self) -> u64 {
        self.kept + self.dropped + self.failed
    }

    /// Counts the verdict, and returns it: `"kept"`, `"dropped"` or `"failed"`.
    fn evaluate(
        &mut self,
        message_label: impl Fn() -> String,
        record: &MessageView,
    ) -> &'static str {
        let start = Instant::now();
        let verdict = self.filter.keeps(record);
        self.run_times.push(start.elapsed());
        if let TestedFilter::Module(module) = &self.filter {
            self.log.extend(module.take_log(&message_label));
        }
        let (count, word) = match verdict {
            Ok(true) => (&mut self.kept, KEPT),
            Ok(false) => (&mut self.dropped, "dropped"),
            Err(error) => {
                if self.failures.len() < MAX_LISTED {
                    self.failures.push((message_label(), error));
                }
                (&mut self.failed, "failed")
            }
        };
        *count += 1;
        word
    }

    /// Returns the results as JSON and as text: a summary line, and then a line for each listed failure.
    fn report(&mut self) -> (serde_json::Value, Vec<String>) {
        let (p50, p99) = (self.quantile_micros(0.5), self.quantile_micros(0.99));
        let (kept, dropped, failed) = (self.kept, self.dropped, self.failed);
        let summary = self.filter.summary();
        let failures = self
            .failures
            .iter()
            .map(|(message, error)| json!({ "message": message, "error": error }));
        let log = self
            .log
            .iter()
            .map(|line| json!({ "message": line.message, "level": line.level, "text": line.text }));
        let json = json!({
            "module": self.name, "hash": summary.hash, "size": summary.size,
            "messages": self.total(), "kept": kept, "dropped": dropped, "failed": failed,
            "p50Micros": p50, "p99Micros": p99, "failures": Vec::from_iter(failures),
            "log": Vec::from_iter(log), "omittedLogLines": summary.omitted_log_lines,
            "unreadParameters": summary.unread_parameters,
        });
        let summary_line = format!(
            "{}: {kept} kept, {dropped} dropped, {failed} failed; {p50:.1} us median, {p99:.1} us at 99 %",
            text::count(self.total(), "message")
        );
        let failures = self.failures.iter().map(|(message, error)| {
            format!(
                "  {}",
                text::one_line(&format!("{message}: {error}"), usize::MAX)
            )
        });
        (json, [summary_line].into_iter().chain(failures).collect())
    }

    fn log_lines(&self) -> Vec<String> {
        if self.log.is_empty() {
            return Vec::new();
        }
        let mut lines = vec![format!("{} logged:", self.name)];
        for line in &self.log {
            let message = text::one_line(&line.message, usize::MAX);
            lines.push(format!("  {message}: {} {}", line.level, line.text));
        }
        let omitted = self.filter.summary().omitted_log_lines;
        if omitted > 0 {
            lines.push(format!("  and {}", text::count(omitted, "more line")));
        }
        lines
    }

    /// A parameter that the filter never read is often misspelt, and the filter then silently uses its default.
    fn parameter_warnings(&self) -> impl Iterator<Item = String> {
        let unread = self.filter.summary().unread_parameters.into_iter();
        unread.map(|parameter| format!("{} never read the parameter {parameter}", self.name))
    }

    fn quantile_micros(&mut self, quantile: f64) -> f64 {
        self.run_times.sort_unstable();
        let index = (self.run_times.len() as f64 * quantile) as usize;
        let time = self
            .run_times
            .get(index.min(self.run_times.len().saturating_sub(1)));
        time.map_or(0.0, |time| time.as_secs_f64() * 1e6)
    }
}

struct Comparison {
    other: FilterRun,
    differing: u64,
    /// The first differences: each message's label, the tested filter's verdict, and the verdict of `other`.
    differences: Vec<(String, &'static str, &'static str)>,
}

impl Comparison {
    fn compare(
        &mut self,
        message_label: impl Fn() -> String,
        record: &MessageView,
        verdict: &'static str,
    ) {
        let other_verdict = self.other.evaluate(&message_label, record);
        self.differing += u64::from(other_verdict != verdict);
        if other_verdict != verdict && self.differences.len() < MAX_LISTED {
            self.differences
                .push((message_label(), verdict, other_verdict));
        }
    }

    fn report(mut self, tested_name: &str) -> (serde_json::Value, Vec<String>) {
        let (mut json, mut lines) = self.other.report();
        let other_name = &self.other.name;
        lines[0] = format!("against {other_name}, {}", lines[0]);
        lines.extend(self.other.parameter_warnings());
        lines.push(format!(
            "They differ on {}.",
            text::count(self.differing, "message")
        ));
        let mut differences = Vec::new();
        for (message, verdict, other_verdict) in &self.differences {
            differences
                .push(json!({ "message": message, "verdict": verdict, "against": other_verdict }));
            lines.push(format!(
                "  {}: {tested_name} {verdict}, {other_name} {other_verdict}",
                text::one_line(message, usize::MAX)
            ));
        }
        (json["differing"], json["differences"]) = (self.differing.into(), differences.into());
        (json, lines)
    }
}

impl FilterTestArgs {
    fn check(&self) -> Result<(), Failure> {
        let lacks_module = self.module.is_none() && self.against.is_none();
        refuse_without(
            lacks_module && !self.parameters.is_empty(),
            "--param",
            "a module",
        )?;
        refuse_without(
            lacks_module && self.group.is_some(),
            "--consumerGroup",
            "a module",
        )?;
        refuse_without(self.bodies && self.file.is_none(), "--bodies", "--file")
    }

    fn parse_line(&self, line: &[u8]) -> Result<MessageSpec, String> {
        if self.bodies {
            // Reject pretty-printed JSON: some of its lines would fail, and others would count as bodies.
            if matches!(line.trim_ascii(), b"{" | b"[") {
                return Err("a body must be on one line: `jq -c .` joins its lines, and `jq -c '.[]'` splits a list of \
                            bodies".to_owned());
            }
            return Ok(MessageSpec {
                body: line.to_vec(),
                ..MessageSpec::default()
            });
        }
        MessageSpec::parse_json(line)
            .map_err(|why| format!("{why}. If each line is only a body, add --bodies"))
    }
}

async fn test(cx: &Context, args: &FilterTestArgs) -> Outcome {
    args.check()?;
    let max_messages = args.max;
    let (topic, file) = (args.topic.as_deref(), args.file.as_deref());
    let mut tested = match (&args.condition, &args.module) {
        (Some(condition), _) => FilterRun::new(
            condition.text().to_owned(),
            TestedFilter::Expression(condition.new_evaluator().into()),
        ),
        (None, Some(module)) => FilterRun::load(cx, args, module).await?,
        (None, None) => {
            return Err(Failure::Usage(
                "give a module, or --where EXPRESSION".to_owned(),
            ));
        }
    };
    let mut comparison = match args.against.as_deref() {
        Some(other) => Some(Comparison {
            other: FilterRun::load(cx, args, other).await?,
            differing: 0,
            differences: Vec::new(),
        }),
        None => None,
    };
    // Returns whether the tested filter keeps the message.
    let mut evaluate_and_compare =
        |tested: &mut FilterRun, message_label: &dyn Fn() -> String, record: &MessageView| {
            let verdict = tested.evaluate(message_label, record);
            if let Some(comparison) = &mut comparison {
                comparison.compare(message_label, record, verdict);
            }
            verdict == KEPT
        };
    let (mut kept_json, mut lines) = (Vec::new(), Vec::new());
    let prints_kept = args.print;
    // With both options, the messages come from the file and `-t` only supplies their default topic.
    match (topic, file) {
        (_, Some(file)) => {
            let mut source = Lines::open(file)?;
            while tested.total() < max_messages
                && let Some((number, line)) = source.next()?
            {
                let line_error =
                    |why: String| Failure::Usage(format!("{file} line {number}: {why}"));
                let record = args
                    .parse_line(&line)
                    .and_then(|spec| spec.to_record(topic.unwrap_or_default()))
                    .map_err(line_error)?;
                let kept = evaluate_and_compare(&mut tested, &|| format!("line {number}"), &record);
                if kept && prints_kept {
                    let text = String::from_utf8_lossy(&line).into_owned();
                    // Keep a body as text: parsing would round its numbers, and lose a body that is not JSON.
                    kept_json.push(match args.bodies {
                        true => json!({ "body": text }),
                        false => parse_json_or_null(&line),
                    });
                    lines.push(text);
                }
            }
        }
        (Some(topic), None) => {
            let route = cx.admin.topic_route(topic).await?;
            for queue in route.readable.iter() {
                let scan = QueueScan::within(cx, queue, args.period.validated_range()?).await?;
                scan.run(cx, |message| {
                    if tested.total() >= max_messages {
                        // End the scan.
                        return Ok(false);
                    }
                    let kept =
                        evaluate_and_compare(&mut tested, &|| message.id(), message.record());
                    if kept && prints_kept {
                        kept_json.push(message_json(&message));
                        let with_body = true;
                        lines.push(message_line(&message, with_body));
                    }
                    Ok(true)
                })
                .await?;
            }
        }
        (None, None) => {
            return Err(Failure::Usage(
                "give messages with -t TOPIC or -f FILE (one JSON object a line, as `mqadmin topic consume --each \
                 json` writes)".to_owned(),
            ));
        }
    }
    Ok(results_report(tested, comparison, kept_json, lines))
}

/// `kept_json` and `lines` hold the kept messages if `--print` is given.
fn results_report(
    mut tested: FilterRun,
    comparison: Option<Comparison>,
    kept_json: Vec<serde_json::Value>,
    mut lines: Vec<String>,
) -> Report {
    lines.extend(tested.log_lines());
    if let Some(comparison) = &comparison {
        lines.extend(comparison.other.log_lines());
    }
    let (mut result_json, summary_lines) = tested.report();
    result_json["keptMessages"] = kept_json.into();
    let mut report = Report::default().lines(lines).line(&summary_lines[0]);
    for failure in &summary_lines[1..] {
        report = report.coloured_line(Colour::Red, failure);
    }
    for warning in tested.parameter_warnings() {
        report = report.coloured_line(Colour::Yellow, warning);
    }
    if let TestedFilter::Expression(evaluator) = &tested.filter {
        result_json["mismatches"] = json_of(&evaluator.mismatches().kinds);
        result_json["hints"] = evaluator.hints().into();
        for hint in evaluator.hints() {
            report = report.coloured_line(Colour::Yellow, hint);
        }
    }
    if let Some(comparison) = comparison {
        let (json, lines) = comparison.report(&tested.name);
        report = report.lines(lines);
        result_json["against"] = json;
    }
    report = report.with_json(result_json);
    if tested.failed > 0 {
        report = report.with_failure(format!(
            "the filter failed on {}",
            text::count(tested.failed, "message")
        ));
    }
    report
}
