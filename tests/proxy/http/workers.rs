//! What a job system needs beside receiving and settling: a group's backlog, its start at a time, and workers' names.

use super::*;

/// Waits until `waiting`, `inFlight`, `delayed` and `dead` have these values, and returns the whole answer.
async fn counts_become(http: &Http, wanted: [i64; 4]) -> Value {
    let mut last = Value::Null;
    let found = WAIT.attempt_async(async || {
        last = http.post("T/groups/G/status", "").await.ok();
        ["waiting", "inFlight", "delayed", "dead"].map(|state| &last[state])
            == wanted.map(Value::from).each_ref()
    });
    assert!(found.await.is_some(), "{wanted:?} is not {last}");
    assert_eq!(last["backlog"], wanted[0] + wanted[1]);
    last
}

#[tokio::test(flavor = "multi_thread")]
async fn the_status_counts_each_state_over_all_sets_and_creates_nothing() {
    let (lab, _) = start(cluster().brokers(2)).await;
    lab.topic("T", 2);
    let http = Http::of(&lab);
    assert_eq!(counts_become(&http, [0; 4]).await["oldestAgeMs"], 0);
    for place in ["-b broker-a -i 0", "-b broker-b -i 0", "-b broker-b -i 1"] {
        lab.send("T", "first", place);
        lab.send("T", "second", place);
    }
    let first_age = counts_become(&http, [6, 0, 0, 0]).await["oldestAgeMs"].as_i64();
    assert!(first_age > Some(0));
    assert_ne!(lab.line("group describe G").status, 0);

    let mut jobs = Vec::new();
    for _ in 0..6 {
        jobs.push(http.next(GROUP, "invisible=1h").await);
    }
    assert!(counts_become(&http, [0, 6, 0, 0]).await["oldestAgeMs"].as_i64() >= first_age);
    let settlements = ["ack", "reject", "retry?after=1h", "release?after=1h"];
    for (job, path) in jobs.iter().zip(settlements) {
        http.settle(&format!("{GROUP}/{path}"), job).await.ok();
    }
    counts_become(&http, [0, 2, 2, 1]).await;
    for job in &jobs[4..] {
        http.settle("T/groups/G/ack", job).await.ok();
    }
    assert_eq!(counts_become(&http, [0, 0, 2, 1]).await["oldestAgeMs"], 0);

    // No worker asks meanwhile. An autoscaler has to start one for a replayed letter, and for a job whose worker died.
    lab.ok("dlq replay G --all --yes");
    counts_become(&http, [1, 0, 2, 0]).await;
    lab.topic("Other", 1);
    let elsewhere = http.post("Other/groups/G/status", "").await.ok();
    assert_eq!(elsewhere["waiting"], 0);
    let replayed = http.next(GROUP, "invisible=1h").await;
    counts_become(&http, [0, 1, 2, 0]).await;
    let shortened = http.settle("T/groups/G/extend?invisible=1s", &replayed);
    shortened.await.ok();
    counts_become(&http, [1, 0, 2, 0]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_web_page_can_read_the_status() {
    let (_lab, http) = with_topic().await;
    let get = async |http: &Http| http.ask("GET /v1/topics/T/groups/G/status", b"").await;
    for host in ["127.0.0.1:8081", "[::1]:8081", "localhost"] {
        let answer = get(&http.to_host(host)).await;
        assert!(answer.head.contains("resource-policy: same-origin"));
        assert_eq!(answer.ok()["backlog"], 0);
    }
    for host in ["page.example:8081", "127.0.0.1.page.example", "mq"] {
        get(&http.to_host(host)).await.is(403, "or POST");
    }
    let page = http.to_host("localhost").with("Origin", "http://page");
    get(&page).await.is(403, "Origin");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_group_starts_at_a_time_in_all_sets_and_an_old_one_stays() {
    let (lab, _) = start(cluster().brokers(2)).await;
    lab.topic("T", 1);
    let http = Http::of(&lab);
    let send_to_each_set = |body| {
        for set in ["broker-a", "broker-b"] {
            lab.send("T", body, &format!("-b {set} -i 0"));
        }
    };
    send_to_each_set("old");
    let now_ms = || minimq_common::clock::Clock::system().now_ms();
    let start_ms = now_ms() + 1;
    WAIT.until("the start", || now_ms() > start_ms);
    send_to_each_set("new");
    lab.stored("T", 4);

    let from = format!("from={start_ms}&invisible=1h");
    for _ in 0..2 {
        assert_eq!(http.next(GROUP, &from).await["body"], "new");
    }
    for from in [&from, "from=2020-01-01T00:00:00Z"] {
        let rest = http.receive(GROUP, &format!("{from}&wait=0s")).await;
        assert!(rest.is_empty(), "{rest:?}");
    }
    let early = http.next("T/groups/early", "from=2020-01-01T00:00:00Z");
    assert_eq!(early.await["body"], "old");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_sees_which_worker_hangs() {
    let (lab, http) = with_topic().await;
    for body in ["hangs", "fine"] {
        http.post("T/messages", body).await.ok();
    }
    http.next(GROUP, "invisible=1h&worker=pod-1").await;
    let fine = http.next(GROUP, "invisible=1h&worker=pod-2").await;
    let [hung, sound] = ["127.0.0.1@http-G@pod-1", "127.0.0.1@http-G@pod-2"];
    let names = |rows: &Value, key: &str| {
        Vec::from_iter(rows.as_array().unwrap().iter().map(|row| row[key].clone()))
    };
    let described = lab.verb_json("group describe G");
    assert_eq!(names(&described["members"], "clientId"), [hung, sound]);
    assert_eq!(
        names(&described["progress"]["recipients"], "name"),
        [hung, sound]
    );

    http.settle("T/groups/G/ack?worker=pod-2", &fine).await.ok();
    let progress = lab.json("consumerProgress -g G");
    assert_eq!(names(&progress["recipients"], "name"), [hung]);
    WAIT.until("health names it", || {
        let health = lab.line("cluster health --late 1 --stuck 1");
        health.out.contains(&format!("its handler in {hung} "))
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_webhook_may_have_no_body() {
    let (_lab, http) = with_topic().await;
    http.post("T/webhook?event=ping", "").await.ok();
    let ping = http.next(GROUP, "").await;
    assert_eq!(ping["body"], "");
    assert_eq!(ping["properties"]["httpQuery"], "event=ping");
}
