//! How the tool sends its requests: over one connection per server, to several servers at once up to a limit, and with
//! a timeout.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex};
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use minimq_protocol::Command;
use minimq_protocol::code::{request, response};

use super::support::{Lab, WAIT, commit, exit, finish, register_ghost, runtime, tool};

#[derive(Debug, Default, Clone, Copy)]
struct Counts {
    connections: usize,
    requests: usize,
}

/// A proxy probes every master, which would count as the tool's requests.
fn lab_without_proxy() -> Lab {
    let starting = crate::cluster_builder().without_proxy().start();
    Lab {
        cluster: runtime().block_on(starting).unwrap(),
    }
}

/// Reads one frame. `None` at the end of the connection.
fn frame(stream: &mut TcpStream) -> Option<Vec<u8>> {
    let mut length = [0; 4];
    stream.read_exact(&mut length).ok()?;
    let mut frame = length.to_vec();
    frame.resize(4 + u32::from_be_bytes(length) as usize, 0);
    stream.read_exact(&mut frame[4..]).ok()?;
    Some(frame)
}

/// Starts a proxy that counts connections and requests. Returns its address.
fn counting_proxy(target: &str) -> (String, Arc<Mutex<Counts>>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    let counts: Arc<Mutex<Counts>> = Arc::default();
    let (seen, target) = (counts.clone(), target.to_owned());
    thread::spawn(move || {
        for stream in listener.incoming() {
            seen.lock().unwrap().connections += 1;
            let (mut from, mut to) = (stream.unwrap(), TcpStream::connect(&target).unwrap());
            let (mut back_from, mut back_to) = (to.try_clone().unwrap(), from.try_clone().unwrap());
            let seen = seen.clone();
            thread::spawn(move || {
                while let Some(frame) = frame(&mut from) {
                    seen.lock().unwrap().requests += 1;
                    if to.write_all(&frame).is_err() {
                        break;
                    }
                }
                let _ = to.shutdown(std::net::Shutdown::Both);
            });
            thread::spawn(move || std::io::copy(&mut back_from, &mut back_to));
        }
    });
    (addr, counts)
}

#[test]
fn a_command_has_one_connection_to_each_server_and_fewer_requests_than_groups() {
    let lab = lab_without_proxy();
    lab.topic("OneLine", 4);
    for group in 0..20 {
        lab.ok(&format!("updateSubGroup -b broker-a -g OneLineCG{group}"));
    }
    let (name_server, name_counts) = counting_proxy(lab.name_server());
    let (broker, broker_counts) = counting_proxy(lab.broker(0));
    register_ghost(&lab, "broker-p", &broker);
    // After its next registration, the real broker asks the new set for its filters. That connection is not the tool's.
    lab.ok("updateTopic -b broker-a -t Registered");
    WAIT.until("the broker's question", || {
        broker_counts.lock().unwrap().requests > 0
    });
    for (line, requests) in [
        ("consumerProgress", 1..20),
        ("cluster health", 10..20),
        ("cluster describe", 3..20),
    ] {
        *name_counts.lock().unwrap() = Counts::default();
        *broker_counts.lock().unwrap() = Counts::default();
        let run = finish(tool().args(line.split(' ')).args(["-n", &name_server]));
        assert!(
            [0, exit::INCOMPLETE].contains(&run.status),
            "{line}: {run:?}"
        );
        let (names, broker) = (*name_counts.lock().unwrap(), *broker_counts.lock().unwrap());
        assert_eq!((names.connections, broker.connections), (1, 1), "{line}");
        assert!(requests.contains(&broker.requests), "{line}: {broker:?}");
    }
}

/// Counts the requests that wait for an answer at all test servers.
#[derive(Default)]
struct Waiting {
    /// How many wait now, and the most that have waited at once.
    now: Mutex<(usize, usize)>,
    changed: Condvar,
}

/// Starts a broker that refuses requests, but only once `wanted` requests have waited at the same time at all such
/// brokers together. Returns its address.
fn start_holding_broker(waiting: &Arc<Waiting>, wanted: usize) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    let waiting = waiting.clone();
    thread::spawn(move || {
        for stream in listener.incoming() {
            let (mut stream, waiting) = (stream.unwrap(), waiting.clone());
            thread::spawn(move || {
                while let Some(frame) = frame(&mut stream) {
                    let request = minimq_protocol::wire::frame::parse(Bytes::from(frame)).unwrap();
                    // These come from the real broker, not from the tool.
                    if matches!(
                        request.code,
                        request::GET_DEPLOYED_FILTERS | request::GET_ALL_CONSUMER_OFFSET
                    ) {
                        continue;
                    }
                    let mut now = waiting.now.lock().unwrap();
                    now.0 += 1;
                    now.1 = now.1.max(now.0);
                    waiting.changed.notify_all();
                    while now.1 < wanted {
                        now = waiting.changed.wait(now).unwrap();
                    }
                    drop(now);
                    // A further request would arrive within this time.
                    thread::sleep(Duration::from_millis(100));
                    waiting.now.lock().unwrap().0 -= 1;
                    let answer = Command::response_to(&request, response::SYSTEM_ERROR)
                        .with_remark("not here");
                    if stream.write_all(&answer.to_frame()).is_err() {
                        return;
                    }
                }
            });
        }
    });
    addr
}

#[test]
fn brokers_are_asked_in_parallel_up_to_the_limit() {
    for allowed in [1, 3] {
        let lab = lab_without_proxy();
        let waiting: Arc<Waiting> = Arc::default();
        for index in 0..6 {
            let addr = start_holding_broker(&waiting, allowed);
            register_ghost(&lab, &format!("ghost-{index}"), &addr);
        }
        // With fewer requests at a time no broker would answer, and the command would report a timeout.
        let run = lab.line(&format!("clusterList --parallel {allowed} --timeout 60"));
        assert_eq!(run.status, exit::INCOMPLETE, "{run:?}");
        assert_eq!(run.err.matches("not here").count(), 6, "{run:?}");
        assert_eq!(waiting.now.lock().unwrap().1, allowed);
    }
}

#[test]
fn a_request_to_a_silent_server_ends_at_the_configured_timeout() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = silent.local_addr().unwrap().to_string();
    let waited_ms = |error: &str| -> u32 {
        let (_, time) = error.split_once(" within ").expect(error);
        time.split_once(" ms").expect(error).0.parse().unwrap()
    };
    let run = finish(tool().args(["brokerStatus", "-b", &addr, "--timeout", "0.2"]));
    assert_eq!(
        (run.status, run.out.as_str()),
        (exit::UNREACHED, ""),
        "{run:?}"
    );
    assert!(
        run.err.contains(&addr) && waited_ms(&run.err) <= 200,
        "{run:?}"
    );
    // The limit also applies to name servers.
    let run = finish(tool().args(["topicList", "-n", &addr, "--timeout", "0.2"]));
    assert_eq!(
        (run.status, run.out.as_str()),
        (exit::UNREACHED, ""),
        "{run:?}"
    );
    assert!(run.err.contains(&addr), "{run:?}");
    assert!(waited_ms(&run.err) <= 200, "{run:?}");
}

#[test]
fn times_are_shown_in_the_requested_zone() {
    let lab = Lab::shared();
    lab.topic("Zoned", 1);
    lab.send("Zoned", "hello", "-b broker-a -i 0");
    lab.stored("Zoned", 1);
    let line = [
        "queryMsgByOffset",
        "-t",
        "Zoned",
        "-b",
        "broker-a",
        "-i",
        "0",
        "-o",
        "0",
    ];
    // A folder without the requested time zone, as in small container images.
    let few = tempfile::tempdir().unwrap();
    std::fs::write(few.path().join("UTC"), "").unwrap();
    let shown = |zone: &str, folder: &str| {
        let mut tool = tool();
        tool.args(line).args(["-n", lab.name_server()]);
        let run = finish(tool.env("TZ", zone).env("TZDIR", folder));
        let stored = run
            .out
            .lines()
            .find_map(|line| line.strip_prefix("Store Timestamp:"));
        let time = stored.unwrap().trim().split(' ').nth(1).unwrap().to_owned();
        (time[..2].parse::<i32>().unwrap(), run.err)
    };
    let (utc, _) = shown("UTC", "");
    // Each names UTC+8. In the POSIX notation of the last two, the sign is reversed.
    for zone in [
        "Asia/Shanghai",
        ":Asia/Shanghai",
        "/usr/share/zoneinfo/Asia/Shanghai",
        "PRC",
        "CST-8",
        "<+08>-8",
    ] {
        for folder in ["", few.path().to_str().unwrap()] {
            let (hour, err) = shown(zone, folder);
            assert_eq!((hour - utc).rem_euclid(24), 8, "{zone} {folder}");
            assert_eq!(err, "", "{zone} {folder}");
        }
    }
    let (hour, err) = shown("Asia/Shangai", "");
    assert_eq!(hour, utc);
    assert!(err.contains("TZ=Asia/Shangai names no time zone"), "{err}");
}

#[test]
fn a_reset_for_cpp_clients_reaches_them_as_an_array() {
    let lab = lab_without_proxy();
    lab.topic("T", 1);
    commit(&lab, "G", "T", 0);
    let mut member = TcpStream::connect(lab.broker(0)).unwrap();
    member
        .set_read_timeout(Some(Duration::from_secs(60)))
        .unwrap();
    let body = r#"{"clientID":"cpp","consumerDataSet":[{"groupName":"G","consumeType":"CONSUME_PASSIVELY",
        "messageModel":"CLUSTERING","subscriptionDataSet":[{"topic":"T","subString":"*"}]}]}"#;
    let heartbeat = Command::request(request::HEART_BEAT).with_body(body.to_owned());
    member.write_all(&heartbeat.to_frame()).unwrap();
    let mut received = std::iter::from_fn(|| frame(&mut member))
        .map(|frame| minimq_protocol::wire::frame::parse(Bytes::from(frame)).unwrap());
    assert!(received.any(|answer| answer.code == response::SUCCESS));
    lab.ok("resetOffsetByTime -g G -t T -s now -c");
    let reset = received
        .find(|sent| sent.code == request::RESET_CONSUMER_CLIENT_OFFSET)
        .unwrap();
    assert!(reset.body.starts_with(br#"{"offsetTable":["#), "{reset:?}");
}
