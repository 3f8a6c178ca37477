//! SDKs, tools and metrics, on a topic whose messages are only in the archive.

use super::receiving::waiting;
use super::sdk::*;
use super::{WAIT, cluster, start};
use crate::metrics::{metrics, values};
use crate::mqadmin::failing_consumer::dead_letters;
use crate::mqadmin::support::{Lab, commit};

/// Sends to another topic until the broker has deleted all that is in the log now.
fn wait_until_log_is_deleted(lab: &Lab) {
    let figure = |name: &str| -> i64 {
        let status = lab.ok("brokerStatus -b broker-a");
        let line = status.lines().find(|line| line.contains(name)).unwrap();
        line.split_whitespace().last().unwrap().parse().unwrap()
    };
    let written = figure("commitLogMaxOffset");
    lab.topic("Other", 1);
    WAIT.until("the deletion of the log", || {
        // Short enough not to be compressed.
        lab.send("Other", &"x".repeat(4000), "");
        figure("commitLogMinOffset") > written
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn sdks_and_tools_read_the_archive_and_metrics_do_not() {
    // Old files of the log may be deleted at any hour.
    let hours = Vec::from_iter((0..24).map(|hour| format!("{hour:02}"))).join(";");
    let builder = cluster()
        .set("metricsExporterType", "PROM")
        .set("mappedFileSizeCommitLog", "65536")
        .set("fileReservedTime", "0")
        .set("archiveDelayMillis", "0")
        .set("archiveSegmentBytes", "4096")
        .set("flushCommitLogLeastPages", "0")
        .set("deleteWhen", &hours);
    let (lab, sdk) = start(builder).await;
    lab.ok("updateTopic -b broker-a -t T -r 1 -w 1 -a +reserve.time=30d");
    lab.ok("updateSubGroup -b broker-a -g G");
    lab.ok("updateBrokerConfig -b broker-a -k cleanResourceInterval -v 100");
    for number in 0..20 {
        let body = format!("{:<1000}", format!("body-{number}."));
        sdk.send(with(message("T", body), |system| {
            system.keys = vec![format!("key-{number}")]
        }))
        .await;
    }
    wait_until_log_is_deleted(&lab);

    // With the last segment removed, any read of the group's next message fails and is counted. The first segment would
    // not do, because the search for expired messages may read it.
    tokio::task::block_in_place(|| commit(&lab, "G", "T", 19));
    let scrape = async || metrics(&lab.cluster.metrics()[1]).await;
    let segments = lab.cluster.data().join("archive/DefaultCluster/broker-a/T");
    let last = segments
        .read_dir()
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .max()
        .unwrap();
    let bytes = std::fs::read(&last).unwrap();
    std::fs::remove_file(&last).unwrap();
    let labels = [("consumer_group", "G"), ("topic", "T")];
    let lag_ms = values(
        &scrape().await,
        "rocketmq_consumer_lag_latency_milliseconds",
        &labels,
    );
    assert!((1.0..600_000.0).contains(&lag_ms[0]), "{lag_ms:?}");
    assert_eq!(
        values(&scrape().await, "minimq_archive_read_failures_total", &[]),
        [0.0]
    );
    for line in [
        "topic search T",
        "queryMsgByKey -t T -k key-19",
        "queryMsgById -t T -i some-id",
    ] {
        let run = lab.line(line);
        assert!(
            run.status != 0 && run.err.contains("is missing"),
            "{line}: {run:?}"
        );
    }
    std::fs::write(&last, bytes).unwrap();
    WAIT.until("the segment", || lab.line("topic search T").status == 0);

    assert_eq!(
        lab.json("topic search T --max 100")["messages"]
            .as_array()
            .unwrap()
            .len(),
        20
    );
    assert!(
        lab.json("queryMsgByKey -t T -k key-7")
            .to_string()
            .contains("key-7")
    );
    #[cfg(feature = "console")]
    {
        let console = crate::console::scene::Console::start(lab.name_server(), &[]);
        console
            .until("/messages?topic=T&key=key-8", "body-8.")
            .await;
        console.until("/messages?topic=T", "body-19.").await;
    }

    // This time, in milliseconds since 1970, is before all messages.
    lab.ok("resetOffsetByTime -g G -t T -s 1000");
    let request = waiting(push_request("G", "T"));
    let got = sdk.receive(&request, 20).await;
    let keys = Vec::from_iter(got.iter().map(|message| system(message).keys.concat()));
    assert_eq!(
        keys,
        Vec::from_iter((0..20).map(|number| format!("key-{number}")))
    );
    is_ok(&sdk.ack("G", &got[0]).await);
    is_ok(&sdk.forward("G", &got[1]).await);
    dead_letters(&lab, "G", 1);
}
