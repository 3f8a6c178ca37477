//! The page of quotas, over HTTP and in Chromium.

use minimq_client::{Client, Message};

use super::browser::Browser;
use super::scene::Console;
use crate::mqadmin::support::Lab;

/// A quota of `Orders` has dropped a one-way send.
async fn limited() -> (Console, Lab) {
    let lab = Lab {
        cluster: crate::cluster_builder()
            .filter_servers(0)
            .start()
            .await
            .unwrap(),
    };
    let console = Console::start(lab.name_server(), &[]);
    console.says("/quotas", "No quota found").await;
    lab.ok("updateTopic -c DefaultCluster -t Orders -a +send.bytes=1");
    lab.ok("updateSubGroup -c DefaultCluster -g billing --attributes +consume.rate=2500");
    let client = Client::connect(lab.name_server()).await.unwrap();
    let producer = client.producer("sellers").build().await.unwrap();
    producer
        .send(Message::new("Orders", vec![0; 4000]))
        .await
        .unwrap();
    producer
        .send_oneway(Message::new("Orders", "x"))
        .await
        .unwrap();
    console.until("/quotas", ">limiting<").await;
    (console, lab)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn limiting_quotas_come_first_and_are_diagnosed() {
    let (console, _lab) = limited().await;
    let page = console.page("/quotas").await;
    let parts = [
        "/topic?name=Orders",
        "send.bytes",
        ">limiting<",
        "/group?name=billing",
        "not reached",
        "2,500",
    ];
    assert!(
        parts.map(|part| page.find(part).expect(part)).is_sorted(),
        "{page}"
    );
    console.diagnosed("dropped 1 one-way send").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium and ChromeDriver"]
async fn the_page_fits_every_screen() {
    let (console, _lab) = limited().await;
    let browser = Browser::open(&console.address).await;
    browser.look_at(&[("quotas", "/quotas")]).await;
    browser.close().await;
}
