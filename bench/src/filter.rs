//! Benchmarks server-side message filters, on a broker and a filter server that it starts. A filter is a WebAssembly
//! module that a consumer *uploads* to the filter server, a module that an operator *deploys* through the broker, or
//! an *expression* over the JSON body.
//!
//! Measures throughput and CPU time, expressions on bodies of up to 4 MiB, the time from an upload or a version switch
//! to the first match, the memory of many filters, and how an endless loop in one group's filter affects another group.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::process::Command as Process;
use std::time::{Duration, Instant};

use anyhow::bail;
use bytes::Bytes;
use hdrhistogram::Histogram;
use minimq_protocol::body::FilterAttachment;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{
    FilterVersionRequest, PullMessageRequest, PullMessageResponse,
    RegisterMessageFilterClassRequest, SendMessageRequest, SendMessageRequestV2,
};
use minimq_protocol::message::batch::BatchRecord;
use minimq_protocol::message::crc::body_crc;
use minimq_protocol::message::sys_flag::pull as pull_flag;
use minimq_protocol::wire::frame;
use minimq_protocol::{Command, SerializeType};

use crate::frames::{RequestFactory, count_records};
use crate::measure::{Memory, cpu_seconds};
use crate::options::FilterOptions;
use crate::output::print_line;
use crate::peer::{BlockingClient, Peer, Poller, call_once};
use crate::suite::{Server, TempFolder};

const MAX_BATCH_MESSAGES: usize = 64;
/// The broker's limit of 4 MiB, less room for the properties, which count in a batch.
const MAX_BODY: usize = (4 << 20) - 1024;
const MESSAGES_PER_PULL: i32 = 32;
const ROUNDS: i32 = 7;
const LOOPING_GROUPS: usize = 4;

struct Servers {
    broker: Server,
    filter_server: Server,
}

impl Servers {
    fn start(options: &FilterOptions) -> anyhow::Result<Self> {
        let folder = TempFolder(options.folder.join("filter"));
        let broker = Server::broker(&options.broker, folder, &[])?;
        let mut command = Process::new(&options.filter_server);
        let addr = broker.addr.to_string();
        command.args(["--broker", &addr, "--listen", "127.0.0.1:0"]);
        let filter_server = Server::start(command, TempFolder(options.folder.join("none")))?;
        Ok(Self {
            broker,
            filter_server,
        })
    }
}

/// Returns a filter in WebAssembly text that keeps a message if its `SequenceId` is a multiple of `divisor` and its
/// `price` is not negative.
fn property_filter(divisor: u32) -> String {
    format!(
        r#"(module
          (import "minimq" "property_i64" (func $i64 (param i32 i32 i32) (result i32)))
          (import "minimq" "property_f64" (func $f64 (param i32 i32 i32) (result i32)))
          (memory (export "memory") 1)
          (data (i32.const 0) "SequenceIdprice")
          (func (export "minimq_filter_abi_1"))
          (func (export "filter") (result i32)
            (if (call $i64 (i32.const 0) (i32.const 10) (i32.const 32)) (then (return (i32.const 0))))
            (if (call $f64 (i32.const 10) (i32.const 5) (i32.const 40)) (then (return (i32.const 0))))
            (i32.and
              (i64.eqz (i64.rem_s (i64.load (i32.const 32)) (i64.const {divisor})))
              (f64.ge (f64.load (i32.const 40)) (f64.const 0)))))"#
    )
}

/// Builds a filter module of about 20 KB that keeps every message. Each `number` gives a different module.
fn module_of_20_kb(number: usize) -> anyhow::Result<Vec<u8>> {
    let mut functions = String::new();
    for n in 0..60 {
        write!(functions, "(func (param i32) (result i32) local.get 0")?;
        for step in 0..80 {
            write!(functions, " i32.const {} i32.mul", 64 + n + step)?;
        }
        functions.push(')');
    }
    let text = format!(
        "(module (memory (export \"memory\") 1) (func (export \"minimq_filter_abi_1\")) {functions}
          (func (export \"filter\") (result i32) (i32.ne (i32.const {}) (i32.const 0))))",
        number + 1
    );
    Ok(wat::parse_str(text)?)
}

impl BlockingClient {
    fn call_checked(&mut self, command: &Command) -> anyhow::Result<()> {
        let answer = self.call(command)?;
        if answer.code != response::SUCCESS {
            bail!("the filter was refused: {}", answer.remark());
        }
        Ok(())
    }

    fn deploy(&mut self, name: &str, version: i32, module: Vec<u8>) -> anyhow::Result<()> {
        let header = FilterVersionRequest { name, version };
        self.call_checked(&Command::request_with(request::DEPLOY_FILTER, &header).with_body(module))
    }

    /// Attaches the filter `name` to the consumer group of the same name.
    fn attach(&mut self, name: &str, version: i32, topic: &str) -> anyhow::Result<()> {
        let mut attachment = FilterAttachment::new(name, name, topic);
        attachment.version = version;
        self.call_checked(&Command::request(request::ATTACH_FILTER).with_body(attachment.to_wire()))
    }

    fn upload(&mut self, group: &str, topic: &str, module: &[u8]) -> anyhow::Result<()> {
        let header = RegisterMessageFilterClassRequest {
            consumer_group: group,
            topic,
            class_name: "bench.Filter",
            class_crc: body_crc(module),
        };
        let command = Command::request_with(request::REGISTER_MESSAGE_FILTER_CLASS, &header)
            .with_body(module.to_vec());
        self.call_checked(&command)
    }
}

fn pull_request(group: &str, topic: &str, queue: i32, offset: i64, max: i32) -> Command {
    let header = PullMessageRequest {
        consumer_group: group,
        topic,
        queue_id: queue,
        queue_offset: offset,
        max_msg_nums: max,
        sys_flag: pull_flag::build(false, false, true, true, false),
        subscription: Some("*"),
        ..PullMessageRequest::default()
    };
    Command::request_with(request::PULL_MESSAGE, &header).with_serialize(SerializeType::Rocketmq)
}

/// An order in JSON, filled with items up to `size` bytes. It is larger only if its other fields do not fit.
fn order_json(total: u32, size: usize) -> String {
    const ITEM: &str =
        r#"{"sku":"A-1042","name":"Desk lamp, brushed steel","count":2,"price":19.9}"#;
    let with_items = |items: &str| {
        format!(r#"{{"items":[{items}],"order":{{"total":{total}}},"country":"FR"}}"#)
    };
    let room = size.saturating_sub(with_items("").len());
    let items = vec![ITEM; room / (ITEM.len() + 1)].join(",");
    with_items(&items) + &" ".repeat(room - items.len())
}

/// Fills the queues with numbered messages. Of their properties, the filters read only `SequenceId` and `price`.
fn fill_queues(options: &FilterOptions, broker: SocketAddr) -> anyhow::Result<()> {
    let requests = RequestFactory {
        serialize: SerializeType::Rocketmq,
        queues: options.queues,
        size: options.size,
    };
    call_once(broker, &requests.create_topic(&options.topic))?;
    // Only the first of these ten bodies has a total above 100, so the expression keeps one message in ten.
    let bodies = Vec::from_iter((0..10).map(|n| order_json(101 - n, options.size)));
    let per_queue = options.messages.div_ceil(u64::from(options.queues));
    let batch = (MAX_BODY / (options.size + 1024)).clamp(1, MAX_BATCH_MESSAGES) as u64;
    for queue in 0..i32::from(options.queues) {
        let mut caller = BlockingClient::connect(broker)?;
        let mut number = 0;
        while number < per_queue {
            let mut records = Vec::new();
            let end = per_queue.min(number + batch);
            for n in number..end {
                let properties = format!(
                    "KEYS\u{1}order-{n}\u{2}UNIQ_KEY\u{1}7F0000010A2B0000{n:016X}\u{2}WAIT\u{1}true\u{2}TAGS\u{1}TagA\
                     \u{2}region\u{1}eu-west\u{2}SequenceId\u{1}{n}\u{2}price\u{1}{}.25",
                    n % 500
                );
                let record = BatchRecord {
                    flag: 0,
                    body: bodies[n as usize % bodies.len()].as_bytes(),
                    properties: properties.as_bytes(),
                };
                record.encode(&mut records)?;
            }
            number = end;
            let header = SendMessageRequestV2(SendMessageRequest {
                producer_group: "BenchProducer",
                topic: &options.topic,
                default_topic: "TBW102",
                default_topic_queue_nums: i32::from(options.queues),
                queue_id: queue,
                born_timestamp: 1_700_000_000_000,
                batch: true,
                ..SendMessageRequest::default()
            });
            let command =
                Command::request_with(request::SEND_BATCH_MESSAGE, &header).with_body(records);
            let answer = caller.call(&command)?;
            if answer.code != response::SUCCESS {
                bail!("a batch was answered {}: {}", answer.code, answer.remark());
            }
        }
    }
    Ok(())
}

#[derive(Debug, Clone, Copy)]
pub struct Drained {
    /// Number of messages passed to the filter.
    pub filtered: u64,
    pub kept: u64,
    pub seconds: f64,
    /// CPU seconds per million filtered messages: (filter server, broker).
    pub cpu: (f64, f64),
}

/// Pulls all messages of all queues from the filter server or the broker. Each queue has its own connection.
fn drain(
    options: &FilterOptions,
    servers: &Servers,
    (from, group): (&Server, &str),
) -> anyhow::Result<Drained> {
    let pids = (servers.filter_server.pid(), servers.broker.pid());
    let before = (cpu_seconds(pids.0)?, cpu_seconds(pids.1)?);
    let started = Instant::now();
    let mut poller = Poller::new()?;
    let mut peers = Vec::new();
    for queue in 0..i32::from(options.queues) {
        let mut peer = Peer::connect(from.addr)?;
        poller.add_peer(&peer, peers.len())?;
        let first = pull_request(group, &options.topic, queue, 0, MESSAGES_PER_PULL).to_frame();
        peer.output.extend_from_slice(&first);
        peer.flush()?;
        // Per queue: the connection, the next offset, and whether the end was reached.
        peers.push((peer, 0_i64, false));
    }
    let mut kept = 0;
    let mut ready = Vec::new();
    while peers.iter().any(|(_, _, ended)| !ended) {
        ready.clear();
        ready.extend(poller.wait(Duration::from_secs(1))?);
        for number in &ready {
            let Some((peer, offset, ended)) = peers.get_mut(*number) else {
                continue;
            };
            let open = peer.read_frames(|frame, out| {
                let answer = frame::parse(Bytes::copy_from_slice(frame))?;
                match answer.code {
                    response::SUCCESS => kept += count_records(&answer.body),
                    response::PULL_RETRY_IMMEDIATELY => {}
                    response::PULL_NOT_FOUND => {
                        *ended = true;
                        return Ok(());
                    }
                    code => bail!("a pull was answered {code}: {}", answer.remark()),
                }
                let header: PullMessageResponse = answer.header()?;
                *offset = header.next_begin_offset;
                let queue = i32::try_from(*number)?;
                let next = pull_request(group, &options.topic, queue, *offset, MESSAGES_PER_PULL)
                    .to_frame();
                out.extend_from_slice(&next);
                Ok(())
            })?;
            if !open {
                bail!("the filter server closed a connection");
            }
            peer.flush()?;
        }
    }
    let seconds = started.elapsed().as_secs_f64();
    // Each queue was read from 0, so its final offset is the number of messages that the filter saw.
    let filtered = peers.iter().map(|(_, offset, _)| *offset as u64).sum();
    let per_million = |pid, before| -> anyhow::Result<f64> {
        Ok((cpu_seconds(pid)? - before) * 1e6 / filtered as f64)
    };
    Ok(Drained {
        filtered,
        kept,
        seconds,
        cpu: (
            per_million(pids.0, before.0)?,
            per_million(pids.1, before.1)?,
        ),
    })
}

/// Times from the start of an upload to the answer with the first match, for new modules; ms, sorted.
fn upload_to_first_match_ms(options: &FilterOptions, addr: SocketAddr) -> anyhow::Result<Vec<f64>> {
    let mut times = Vec::new();
    for number in 0..5 {
        let module = module_of_20_kb(number)?;
        let group = format!("First{number}");
        let mut caller = BlockingClient::connect(addr)?;
        let started = Instant::now();
        caller.upload(&group, &options.topic, &module)?;
        let answer = caller.call(&pull_request(&group, &options.topic, 0, 0, 1))?;
        if answer.code != response::SUCCESS {
            bail!("no match: {} {}", answer.code, answer.remark());
        }
        times.push(started.elapsed().as_secs_f64() * 1e3);
    }
    times.sort_by(f64::total_cmp);
    Ok(times)
}

/// Uploads `options.filters` filters, each for its own group, and pulls once with each. Returns the filter server's
/// memory before and after, and the elapsed seconds.
fn many_filters(
    options: &FilterOptions,
    servers: &Servers,
) -> anyhow::Result<(Memory, Memory, f64)> {
    let pid = servers.filter_server.pid();
    let before = Memory::of(pid)?;
    let started = Instant::now();
    let mut caller = BlockingClient::connect(servers.filter_server.addr)?;
    for number in 0..options.filters {
        let group = format!("Many{number}");
        let module = property_filter(number + 1);
        caller.upload(&group, &options.topic, module.as_bytes())?;
        let answer = caller.call(&pull_request(&group, &options.topic, 0, 0, 1))?;
        if answer.code != response::SUCCESS {
            bail!("no match: {} {}", answer.code, answer.remark());
        }
    }
    Ok((before, Memory::of(pid)?, started.elapsed().as_secs_f64()))
}

/// Latencies in nanoseconds of sequential pulls by the group `All`, which rereads queue 0 whenever it reaches the end.
fn latencies(
    options: &FilterOptions,
    caller: &mut BlockingClient,
) -> anyhow::Result<Histogram<u64>> {
    let mut times = Histogram::new_with_bounds(1, 100_000_000_000, 3)?;
    let end = Instant::now() + options.seconds;
    let mut offset = 0;
    while Instant::now() < end {
        let started = Instant::now();
        let answer = caller.call(&pull_request(
            "All",
            &options.topic,
            0,
            offset,
            MESSAGES_PER_PULL,
        ))?;
        times.saturating_record(started.elapsed().as_nanos() as u64);
        let header: PullMessageResponse = answer.header()?;
        offset = match answer.code {
            response::PULL_NOT_FOUND => 0,
            _ => header.next_begin_offset,
        };
    }
    Ok(times)
}

/// One group's pull latencies: first on an otherwise idle server, then while other groups' filters loop forever.
fn latencies_with_looping_filters(
    options: &FilterOptions,
    addr: SocketAddr,
) -> anyhow::Result<(Histogram<u64>, Histogram<u64>)> {
    let mut caller = BlockingClient::connect(addr)?;
    let alone = latencies(options, &mut caller)?;
    let looping = "(module (memory (export \"memory\") 1) (func (export \"minimq_filter_abi_1\"))
        (func (export \"filter\") (result i32) (loop (br 0)) i32.const 1))";
    let end = Instant::now() + options.seconds;
    let mut looping_threads = Vec::new();
    for number in 0..LOOPING_GROUPS {
        let (topic, group) = (options.topic.clone(), format!("Loop{number}"));
        let mut caller = BlockingClient::connect(addr)?;
        caller.upload(&group, &topic, looping.as_bytes())?;
        looping_threads.push(std::thread::spawn(move || {
            while Instant::now() < end {
                // These pulls are expected to fail, most of them immediately.
                let _ = caller.call(&pull_request(&group, &topic, 0, 0, MESSAGES_PER_PULL));
                std::thread::sleep(Duration::from_millis(5));
            }
        }));
    }
    let with_looping = latencies(options, &mut caller)?;
    for thread in looping_threads {
        let _ = thread.join();
    }
    Ok((alone, with_looping))
}

fn median_and_range(mut samples: Vec<f64>) -> String {
    samples.sort_by(f64::total_cmp);
    let at = |index: usize| samples.get(index).copied().unwrap_or(f64::NAN);
    format!(
        "{:.2} ({:.2} to {:.2})",
        at(samples.len() / 2),
        at(0),
        at(samples.len().saturating_sub(1))
    )
}

/// Compares deployed filters with uploaded ones, and an unfiltered group's throughput before and after another group
/// gets a filter. Also times the switch to a new filter version.
fn measure_deployed_filters(options: &FilterOptions, servers: &Servers) -> anyhow::Result<()> {
    let (mut admin, topic) = (
        BlockingClient::connect(servers.broker.addr)?,
        &*options.topic,
    );
    let rate = |from, group: &str| {
        drain(options, servers, (from, group))
            .map(|drained| drained.filtered as f64 / drained.seconds)
    };
    let detach = Command::request(request::DETACH_FILTER)
        .with_ext("group", "Switched")
        .with_ext("topic", topic);
    let (mut unfiltered_ratios, mut switch_seconds) = (Vec::new(), Vec::new());
    for version in 1..=ROUNDS {
        admin.deploy(
            "Switched",
            version,
            module_of_20_kb(100 + version as usize)?,
        )?;
        let alone = rate(&servers.broker, "Plain")?;
        let started = Instant::now();
        admin.attach("Switched", version, topic)?;
        admin.call_checked(&pull_request("Switched", topic, 0, 0, 1))?;
        switch_seconds.push(started.elapsed().as_secs_f64());
        unfiltered_ratios.push(rate(&servers.broker, "Plain")? / alone);
        admin.call_checked(&detach)?;
    }
    print_line(format_args!(
        "a group without a filter, while another has one: {} of its rate",
        median_and_range(unfiltered_ratios)
    ))?;
    print_line(format_args!(
        "from attaching a new module to its first match: {} s",
        median_and_range(switch_seconds)
    ))?;
    // `run` has uploaded the same two filters for the groups `Tenth` and `All`.
    for (uploaded, divisor) in [("Tenth", 10), ("All", 1)] {
        let name = format!("Deployed{uploaded}");
        admin.deploy(&name, 1, property_filter(divisor).into_bytes())?;
        admin.attach(&name, 1, topic)?;
        let pair = |_| Ok(rate(&servers.broker, &name)? / rate(&servers.filter_server, uploaded)?);
        let ratios = (0..ROUNDS).map(pair).collect::<anyhow::Result<_>>()?;
        print_line(format_args!(
            "deployed, one in {divisor} passes: {} of the rate of the uploaded filter",
            median_and_range(ratios)
        ))?;
    }
    Ok(())
}

/// Gives the group `Where` an expression on the last fields of `order_json`, so that the whole body has to be parsed.
fn attach_expression(servers: &Servers, topic: &str) -> anyhow::Result<()> {
    let text = "$.order.total > 100 AND $.country IN ('DE', 'FR')";
    let attachment = FilterAttachment::of_expression(text, "Where", topic);
    BlockingClient::connect(servers.broker.addr)?
        .call_checked(&Command::request(request::ATTACH_FILTER).with_body(attachment.to_wire()))
}

/// Compares an expression over the body with the uploaded filter on properties. Both keep one message in ten.
fn measure_expression(options: &FilterOptions, servers: &Servers) -> anyhow::Result<()> {
    attach_expression(servers, &options.topic)?;
    let mut ratios = Vec::new();
    for _ in 0..ROUNDS {
        let by_body = drain(options, servers, (&servers.broker, "Where"))?;
        let uploaded = drain(options, servers, (&servers.filter_server, "Tenth"))?;
        if by_body.kept != uploaded.kept {
            bail!(
                "the expression kept {} messages, not {}",
                by_body.kept,
                uploaded.kept
            );
        }
        ratios.push(uploaded.seconds / by_body.seconds);
    }
    print_line(format_args!(
        "an expression over the body, one in 10 passes: {} of the rate of the uploaded filter",
        median_and_range(ratios)
    ))?;
    Ok(())
}

/// Runs the expression on ever larger bodies. If its time is linear, the time for a KiB does not grow.
fn expression_by_size(options: &FilterOptions, servers: &Servers) -> anyhow::Result<()> {
    let sizes = [1 << 10, 16 << 10, 256 << 10, MAX_BODY];
    let bytes_of_each = options.messages * options.size as u64 / sizes.len() as u64;
    for size in sizes {
        let options = FilterOptions {
            topic: format!("{}{size}", options.topic),
            messages: bytes_of_each.div_ceil(size as u64),
            queues: 1,
            size,
            ..options.clone()
        };
        fill_queues(&options, servers.broker.addr)?;
        attach_expression(servers, &options.topic)?;
        let micros_per_kib = |_| {
            let drained = drain(&options, servers, (&servers.broker, "Where"))?;
            Ok(drained.seconds * 1e6 / (drained.filtered as f64 * size as f64 / 1024.0))
        };
        let times = (0..ROUNDS)
            .map(micros_per_kib)
            .collect::<anyhow::Result<_>>()?;
        print_line(format_args!(
            "the expression on bodies of {} KiB: {} µs a KiB",
            size >> 10,
            median_and_range(times)
        ))?;
    }
    Ok(())
}

pub fn run(options: &FilterOptions) -> anyhow::Result<()> {
    let servers = Servers::start(options)?;
    print_line(format_args!(
        "filter server ready: {:.0} ms",
        servers.filter_server.startup_time.as_secs_f64() * 1e3
    ))?;
    fill_queues(options, servers.broker.addr)?;
    let mut uploader = BlockingClient::connect(servers.filter_server.addr)?;
    for (group, divisor, name) in [("Tenth", 10, "one in ten passes"), ("All", 1, "all pass")] {
        uploader.upload(group, &options.topic, property_filter(divisor).as_bytes())?;
        // Once to warm up.
        drain(options, &servers, (&servers.filter_server, group))?;
        let drained = drain(options, &servers, (&servers.filter_server, group))?;
        print_line(format_args!(
            "{name}: {:.0} messages/s filtered ({} of {} came), CPU s a million: filter server {:.2}, broker {:.2}",
            drained.filtered as f64 / drained.seconds,
            drained.kept,
            drained.filtered,
            drained.cpu.0,
            drained.cpu.1
        ))?;
    }
    measure_deployed_filters(options, &servers)?;
    measure_expression(options, &servers)?;
    expression_by_size(options, &servers)?;
    let first = upload_to_first_match_ms(options, servers.filter_server.addr)?;
    print_line(format_args!(
        "from the upload of a module of {} bytes to its first match: {:.1} ms (median of {}, longest {:.1})",
        module_of_20_kb(0)?.len(),
        first.get(first.len() / 2).unwrap_or(&0.0),
        first.len(),
        first.last().unwrap_or(&0.0)
    ))?;
    let (alone, with_looping) =
        latencies_with_looping_filters(options, servers.filter_server.addr)?;
    let ms = |times: &Histogram<u64>, quantile| times.value_at_quantile(quantile) as f64 / 1e6;
    print_line(format_args!(
        "a pull alone: p50 {:.2} ms, p99 {:.2} ms; beside {LOOPING_GROUPS} groups whose filters loop: p50 {:.2} ms, \
         p99 {:.2} ms",
        ms(&alone, 0.5),
        ms(&alone, 0.99),
        ms(&with_looping, 0.5),
        ms(&with_looping, 0.99)
    ))?;
    let (before, after, seconds) = many_filters(options, &servers)?;
    print_line(format_args!(
        "{} filters in use after {seconds:.1} s: RssAnon {:.1} MiB, {:.1} before",
        options.filters,
        after.rss_anon as f64 / 1024.0,
        before.rss_anon as f64 / 1024.0
    ))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_modules_match_their_names() {
        let len = module_of_20_kb(3).unwrap().len();
        assert!((18_000..23_000).contains(&len), "{len}");
        assert!(wat::parse_str(property_filter(7)).is_ok());
    }
}
