//! Tests limits with real requests: bytes in flight, slow compilation, and the memory of instances.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use minimq_protocol::Command;
use minimq_protocol::code::{request, response};
use tokio::io::AsyncWriteExt;

use crate::pulls::{record_of, records};
use crate::support::*;

fn slow() -> String {
    module(
        "(local $i i32) (loop (local.set $i (i32.add (local.get $i) (i32.const 1)))
           (br_if 0 (i32.lt_u (local.get $i) (i32.const 100000000)))) i32.const 1",
    )
}

/// As long as the answer of one pull is being filtered, a second one of the group is refused, and served later.
async fn second_pull_is_refused(setting: &str, groups: [&str; 2], remark: &str) {
    let broker = FakeBroker::start(|pull| {
        let body = records(pull.queue_offset, 1);
        Some(answer(response::SUCCESS, pull.queue_offset + 1, body))
    });
    let size = records(0, 1).len();
    let limit = format!("{setting}={}", size + size / 2);
    let sets = [
        limit.as_str(),
        "filterMessageTimeout=10000",
        "filterBatchTimeout=10000",
    ];
    let server = filter_server(&broker.addr(), &sets).await;
    let members = groups.map(|group| Member::new(server.local_addr(), group, "T"));
    members[1].uploaded(module("i32.const 1")).await;
    members[0].uploaded(slow()).await;
    // In this order, because a busy machine may only start the second pull after the first has finished.
    let ended = Arc::new(AtomicBool::new(false));
    let first = tokio::spawn({
        let (member, ended) = (members[0].clone(), ended.clone());
        async move {
            while !ended.load(Ordering::Relaxed) {
                let pulled = member.pull(0).await;
                assert!(
                    pulled.code == response::SYSTEM_BUSY || pulled.sequence() == [0],
                    "{pulled:?}"
                );
            }
        }
    });
    WAIT.until_async("the first is under way", async || {
        server.figures().pulls >= 1
    })
    .await;
    let refused = WAIT
        .until_async("the second is refused", async || {
            let pulled = members[1].pull(1).await;
            (pulled.code == response::SYSTEM_BUSY).then_some(pulled)
        })
        .await;
    assert!(
        refused.remark.starts_with("[OVERLOAD]") && refused.remark.contains(remark),
        "{}",
        refused.remark
    );
    ended.store(true, Ordering::Relaxed);
    first.await.unwrap();
    // The reserved bytes are released.
    assert_eq!(members[1].pull(1).await.sequence(), [1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn bytes_of_one_groups_pulls_under_way_are_bounded() {
    second_pull_is_refused(
        "maxPulledBytesPerGroup",
        ["CG", "CG"],
        "bytes of group CG wait to be filtered or taken",
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bytes_of_all_pulls_under_way_are_bounded() {
    second_pull_is_refused(
        "maxPulledBytes",
        ["Slow", "Other"],
        "bytes wait to be filtered or taken",
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bytes_that_a_consumer_does_not_take_count_until_it_does() {
    const SIZE: usize = 1 << 20;
    let broker = FakeBroker::start(|pull| {
        let body = record_of(pull.queue_offset as u32, &vec![b'x'; SIZE]);
        Some(answer(response::SUCCESS, pull.queue_offset + 1, body))
    });
    let server = filter_server(&broker.addr(), &["maxPulledBytesPerGroup=2M"]).await;
    let member = Member::new(server.local_addr(), "CG", "T");
    member.uploaded(module("i32.const 1")).await;
    // The consumer keeps pulling and never reads the answers.
    let mut lazy = tokio::net::TcpStream::connect(server.local_addr())
        .await
        .unwrap();
    let pull = member.pull_header(0, Duration::ZERO);
    let request = Command::request_with(request::PULL_MESSAGE, &pull).to_frame();
    let refused = WAIT
        .until_async("the other member is refused", async || {
            let _ = lazy.try_write(&request);
            let pulled = member.pull(0).await;
            (pulled.code == response::SYSTEM_BUSY).then_some(pulled)
        })
        .await;
    assert!(
        refused
            .remark
            .contains("bytes of group CG wait to be filtered or taken"),
        "{}",
        refused.remark
    );
    // The bytes are released when the consumer reads them or disconnects.
    lazy.shutdown().await.unwrap();
    drop(lazy);
    WAIT.until_async("the other member is served", async || {
        let pulled = member.pull(0).await;
        (pulled.sequence() == [0]).then_some(())
    })
    .await;
}

/// A module that takes long to compile.
fn large(n: usize) -> String {
    module(&format!(
        "{} i32.const {n}",
        "(drop (i32.mul (i32.const 3) (i32.const 5)))".repeat(8000)
    ))
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upload_that_compiles_slowly_must_be_repeated_and_is_then_accepted() {
    let broker = FakeBroker::start(|_| Some(answer(response::PULL_NOT_FOUND, 0, Bytes::new())));
    let server = filter_server(&broker.addr(), &["filterCompileWait=1"]).await;
    let member = Member::new(server.local_addr(), "CG", "T");
    let module = large(1);
    let remark = member.upload_is_pending(&module).await;
    assert!(
        remark.starts_with("compiling, upload again: the module "),
        "{remark}"
    );
    // The compilation continues, and the filter is used even before it is uploaded again.
    WAIT.until_async("it is in use", async || server.figures().filters.len() == 1)
        .await;
    assert_eq!(
        member.upload(&module).await,
        (response::SUCCESS, String::new())
    );
    assert_eq!(member.pull(0).await.code, response::PULL_NOT_FOUND);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_filter_in_use_serves_until_the_next_one_is_compiled() {
    let broker = FakeBroker::start(|pull| {
        let body = records(pull.queue_offset, 1);
        Some(answer(response::SUCCESS, pull.queue_offset + 1, body))
    });
    let server = filter_server(&broker.addr(), &["filterCompileWait=1"]).await;
    let member = Member::new(server.local_addr(), "CG", "T");
    WAIT.until_async("the first is in use", async || {
        let (code, _) = member.upload(modulo(1, 0)).await;
        (code == response::SUCCESS).then_some(())
    })
    .await;
    // Keeps nothing.
    let next = large(0);
    assert_eq!(member.upload(&next).await.0, response::SYSTEM_ERROR);
    let (mut kept, mut refused) = (0, 0);
    WAIT.until_async("the next one is in use", async || {
        let pulled = member.pull(0).await;
        match pulled.code {
            response::SUCCESS => None,
            response::PULL_RETRY_IMMEDIATELY => Some(()),
            code => panic!("{code} {}", pulled.remark),
        }
    })
    .await;
    for _ in 0..20 {
        match member.pull(0).await.code {
            response::SUCCESS => kept += 1,
            response::PULL_RETRY_IMMEDIATELY => {}
            _ => refused += 1,
        }
    }
    assert_eq!(
        (kept, refused),
        (0, 0),
        "without a gap and without a way back"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_instance_whose_memory_passed_half_the_limit_is_renewed_between_messages() {
    let broker = FakeBroker::start(|pull| {
        let body = records(pull.queue_offset, 8);
        Some(answer(response::SUCCESS, pull.queue_offset + 8, body))
    });
    let server = filter_server(&broker.addr(), &["maxFilterMemory=1M"]).await;
    let member = Member::new(server.local_addr(), "CG", "T");
    // Allocates 192 KiB per message, and keeps a message only while its memory is small. The server replaces the
    // instance after the third message.
    member
        .uploaded(module(
            "(drop (memory.grow (i32.const 3))) (i32.lt_u (memory.size) (i32.const 12))",
        ))
        .await;
    let pulled = member.pull(0).await;
    assert_eq!(pulled.sequence(), (0..8).collect::<Vec<_>>());
    let figures = server.figures();
    assert_eq!(
        (figures.filters[0].failed, figures.instances),
        (0, 1),
        "{figures:?}"
    );
    assert!(figures.instance_memory <= 1 << 20, "{figures:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn work_in_flight_is_reported() {
    let broker = FakeBroker::start(|_| None);
    let server = filter_server(&broker.addr(), &[]).await;
    let member = Member::new(server.local_addr(), "CG", "T");
    member.uploaded(SEQUENCE_ID).await;
    let held = tokio::spawn({
        let member = member.clone();
        async move {
            let pull = member.pull_header(0, Duration::from_secs(15));
            let command = Command::request_with(request::PULL_MESSAGE, &pull);
            member.client.call(&member.server, command, TIMEOUT).await
        }
    });
    WAIT.until_async("it is counted", async || server.figures().pulls == 1)
        .await;
    let told = Member::new(server.local_addr(), "Other", "T")
        .figures()
        .await;
    assert_eq!((told.pulls, told.filters.len()), (1, 1));
    assert_eq!(told.broker_name.as_deref(), Some("fake"));
    held.abort();
    member.client.close(&member.server);
    WAIT.until_async("it is gone", async || server.figures().pulls == 0)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_quick_filter_that_starts_to_loop_ends_at_the_time_limit() {
    const PULL: i64 = 32;
    let broker = FakeBroker::start(|pull| {
        let body = records(pull.queue_offset, PULL);
        Some(answer(response::SUCCESS, pull.queue_offset + PULL, body))
    });
    let server = filter_server(&broker.addr(), &[]).await;
    let member = Member::new(server.local_addr(), "CG", "T");
    let at = 200 * PULL + 5;
    member.uploaded(fails_at(at as u32, "(loop (br 0))")).await;
    // The messages before that one are returned.
    assert_eq!(member.consume(0, at).await.len() as i64, at);
    let pulled = member.pull(at).await;
    assert_eq!(
        (pulled.code, pulled.records.len()),
        (response::SYSTEM_ERROR, 0)
    );
    assert!(
        pulled.remark.contains("took longer than 10 ms"),
        "{}",
        pulled.remark
    );
    let figures = server.figures();
    let filter = &figures.filters[0];
    assert_eq!(
        (filter.matched, filter.failed, filter.state.as_str()),
        (at, 1, "backing off"),
        "{figures:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_is_not_lost_for_time_that_a_new_instance_does_not_need() {
    const PULL: i64 = 32;
    let broker = FakeBroker::start(|pull| {
        let body = records(pull.queue_offset, PULL);
        Some(answer(response::SUCCESS, pull.queue_offset + PULL, body))
    });
    let server = filter_server(&broker.addr(), &["filterErrorPolicy=drop"]).await;
    let member = Member::new(server.local_addr(), "CG", "T");
    let stalls_after_twenty_messages = module(
        "(i32.store (i32.const 0) (i32.add (i32.load (i32.const 0)) (i32.const 1)))
         (loop (br_if 0 (i32.gt_u (i32.load (i32.const 0)) (i32.const 20)))) i32.const 1",
    );
    member.uploaded(stalls_after_twenty_messages).await;
    let got = member.consume(0, 2 * PULL).await;
    let numbers = Vec::from_iter(got.iter().map(sequence_id));
    assert!(
        numbers.starts_with(&Vec::from_iter(0..2 * PULL as u32)),
        "{numbers:?}"
    );
    let filter = &server.figures().filters[0];
    assert_eq!((filter.failed, filter.state.as_str()), (0, "active"));
}
