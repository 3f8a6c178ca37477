//! Groups whose members keep their own offsets.

use minimq_client::{Client, Filter, Outcome, StartFrom};
use minimq_testkit::Program;
use tokio::sync::watch;

use super::{AT_ONCE, WAIT};
use crate::processes::Setup;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_member_finds_the_new_queues_first_and_finishes_the_old_ones() {
    let cluster = Setup::sets("ab").start();
    cluster.ok("topic create News --queues 1 -b broker-a");
    cluster.ok("group create billing");
    cluster.stores("a", "News", 0, &[]);
    cluster.commit_billing("a", "News", 0, 1);
    let offsets = tempfile::tempdir().unwrap();
    let client = Client::builder()
        .name_servers(cluster.name_servers())
        .offset_dir(offsets.path())
        .build()
        .await
        .unwrap();
    let (release, is_released) = watch::channel(false);
    let consumer = client
        .push_consumer("screens")
        .broadcast(true)
        .start_from(StartFrom::Beginning)
        .subscribe("News", Filter::all());
    let consumer = consumer.run(move |_| {
        let mut is_released = is_released.clone();
        async move {
            let _ = is_released.wait_for(|is_released| *is_released).await;
            Outcome::Done
        }
    });
    let _consumer = consumer.await.unwrap();
    WAIT.until("the group has lag", || {
        cluster.json("broker describe broker-a")["left"][0]["group"] == "screens"
    });

    let resize = |wait: &str| {
        Program::spawn(cluster.command(&format!("topic resize News --sets broker-b {wait}")))
    };
    resize("--route-wait 1h").wait_for_output("for broadcasting groups");
    cluster.has_queues("News", "a:1/1 b:1/0");
    let mut tool = resize(AT_ONCE);
    tool.wait_for_output("lag: 1 of screens");
    release.send_replace(true);
    tool.wait_for_output("its stopped members miss");
    assert!(tool.wait().success());
    cluster.has_queues("News", "b:1/1");
}
