//! The map, its limits and the long poll, through the client that brokers and tools use.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use minimq_protocol::Command;
use minimq_protocol::catalog::map::*;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::GetMetaDataResponse;
use minimq_remoting::{CallError, CatalogClient, NameServers};
use tokio::time::Instant;

use super::followers::MAX_SETS;
use super::rules::{MAX_CATALOGS, check_proposal};
use super::server::MAX_OPEN_READS;
use super::state::MAX_HISTORY;
use super::{Catalogs, CommandLog, LocalCatalogs, Overtaken};

/// The first name server never answers.
impl NameServers for LocalCatalogs {
    fn addresses(&self) -> Vec<String> {
        vec!["silent".to_owned(), "leader".to_owned()]
    }

    fn call<'a>(
        &'a self,
        address: &'a str,
        request: Command,
        _: Duration,
    ) -> Pin<Box<dyn Future<Output = Result<Command, CallError>> + Send + 'a>> {
        match address {
            "silent" => Box::pin(std::future::pending()),
            _ => Box::pin(async move { Ok(self.answer(&request).await) }),
        }
    }
}

fn version(id: &str, revision: i64) -> Version {
    Version::new(id.to_owned(), revision)
}

fn entry(key: &str, revision: i64, value: &str) -> Entry {
    Entry::new(key.to_owned(), revision, Opaque(value.to_owned()))
}

/// Entries of about 1 KiB each, with characters that JSON escapes.
fn filler(count: usize) -> Vec<Entry> {
    let value = "\"\u{1}é".repeat(98);
    (0..count)
        .map(|number| entry(&format!("topic/{number:06}"), ABSENT, &value))
        .collect()
}

/// Sets `key`, or removes it for `None`, provided that its entry still has the revision `seen`.
fn edit(key: &str, seen: i64, value: Option<&str>) -> Proposal {
    let mut proposal = Proposal::new("id");
    proposal.edit(key, seen, value.map(String::from));
    proposal
}

fn poll_after(revision: i64, wait_ms: i64) -> Read {
    let mut read = Read::default();
    read.known = Some(version("id", revision));
    read.wait_ms = wait_ms;
    read
}

async fn report(client: &CatalogClient, set: &str, applied: Version) {
    let mut read = Read::default();
    read.progress = Some(Progress::new(set.to_owned(), applied, Vec::new()));
    client.read(&read).await.unwrap();
}

async fn init(client: &CatalogClient, entries: Vec<Entry>) -> Result<Version, Refusal> {
    client
        .publish(client.stage(version("id", 1), None, entries).await?)
        .await
}

async fn start(entries: Vec<Entry>) -> (Arc<LocalCatalogs>, CatalogClient) {
    let server = Arc::new(LocalCatalogs::default());
    let client = CatalogClient::new(server.clone(), "C");
    init(&client, entries).await.unwrap();
    (server, client)
}

#[track_caller]
fn assert_refused<T>(outcome: Result<T, Refusal>, reason: Reason) {
    assert_eq!(outcome.err().map(|refusal| refusal.reason), Some(reason));
}

#[tokio::test]
async fn a_proposal_applies_as_a_whole_and_only_to_the_revisions_that_it_expects() {
    let (server, client) = start(vec![entry("a", 1, "old"), entry("b", 1, "old")]).await;
    let mut both = edit("a", 1, Some("new"));
    both.edit("b", ABSENT, None);
    let fine = || edit("c", ABSENT, Some("new"));
    let spoilt = |spoil: fn(&mut Proposal)| {
        let mut proposal = fine();
        spoil(&mut proposal);
        proposal
    };
    for (proposal, reason) in [
        (both.clone(), Reason::Conflict),
        (
            spoilt(|proposal| proposal.if_revision = Some(2)),
            Reason::Conflict,
        ),
        (
            spoilt(|proposal| proposal.id = "other".to_owned()),
            Reason::Lost,
        ),
        (
            spoilt(|proposal| proposal.remove = vec!["a".to_owned()]),
            Reason::Invalid,
        ),
        (
            spoilt(|proposal| proposal.remove = vec!["c".to_owned()]),
            Reason::Invalid,
        ),
        (
            edit("c", ABSENT, Some(&"x".repeat(MAX_COMMAND_BYTES))),
            Reason::Invalid,
        ),
    ] {
        assert_refused(client.propose(&proposal).await, reason);
    }
    // This command passes its check now, but is applied only after another change.
    let late = check_proposal(&server.catalogs().borrow(), "C", &fine())
        .unwrap()
        .command
        .unwrap();
    both.expect.insert("b".to_owned(), 1);
    assert_eq!(client.propose(&both).await, Ok(version("id", 2)));
    assert_eq!(
        client.read(&Read::default()).await.unwrap().entries,
        [entry("a", 2, "new")]
    );
    // Values can be secret, so debug output leaves them out.
    assert!(!format!("{late:?} {both:?} {:?}", *server.catalogs().borrow()).contains("new"));
    assert_eq!(
        server.catalogs().borrow().clone().apply(late),
        Err(Overtaken)
    );
}

#[tokio::test(start_paused = true)]
async fn a_poll_waits_for_changes_and_gets_the_whole_catalog_if_they_are_not_known() {
    let (_, client) = start(vec![entry("a", 1, ""), entry("b", 1, "")]).await;
    let (begun, poll, removal) = (Instant::now(), poll_after(1, i64::MAX), edit("a", 1, None));
    let (update, _) = tokio::join!(biased; client.read(&poll), client.propose(&removal));
    let update = update.unwrap();
    assert!(update.removed == ["a"] && update.entries.is_empty() && !update.is_whole);
    assert_eq!(begun.elapsed(), Duration::ZERO);
    assert!(
        client
            .read(&poll_after(2, i64::MAX))
            .await
            .unwrap()
            .removed
            .is_empty()
    );
    assert_eq!(begun.elapsed().as_millis(), MAX_WAIT_MS as u128);

    for number in 0..MAX_HISTORY {
        client
            .propose(&edit(&number.to_string(), ABSENT, Some("")))
            .await
            .unwrap();
    }
    assert_eq!(
        client.read(&poll_after(2, 0)).await.unwrap().entries.len(),
        MAX_HISTORY
    );
    // Older than the history, invalid, ahead of the catalog, and of another catalog.
    for known in [
        version("id", 1),
        version("id", i64::MIN),
        version("id", 9_999),
        version("other", 2),
    ] {
        let mut read = Read::default();
        read.known = Some(known);
        let update = client.read(&read).await.unwrap();
        assert!(update.is_whole && update.entries.len() == MAX_HISTORY + 1);
    }
    let mut read = Read::default();
    read.keys = Some(["a", "b"].map(String::from).into());
    assert_eq!(
        client.read(&read).await.unwrap().entries,
        [entry("b", 1, "")]
    );
}

#[tokio::test(start_paused = true)]
async fn the_leader_names_the_sets_that_lag_and_takes_no_change_if_one_is_ahead() {
    let (_, client) = start(Vec::new()).await;
    let mut query = StatusQuery::default();
    query.sets = vec!["a".to_owned(), "b".to_owned()];
    query.wait_ms = 1_000;
    report(&client, "a", version("id", 1)).await;
    report(&client, "b", version("other", 7)).await;
    let status = client.status(&query).await.unwrap();
    assert!(status.lagging == ["b"] && status.followers["a"].silent_ms == 1_000);
    let (status, ()) =
        tokio::join!(biased; client.status(&query), report(&client, "b", version("id", 2)));
    let status = status.unwrap();
    assert!(status.lagging.is_empty() && status.followers["b"].silent_ms == 0);
    assert_refused(
        client.propose(&edit("a", ABSENT, Some(""))).await,
        Reason::Lost,
    );

    // One set too many displaces the oldest report, that of "a", which then counts as lagging.
    for number in 1..MAX_SETS {
        report(&client, &number.to_string(), version("id", 1)).await;
    }
    assert_eq!(client.status(&query).await.unwrap().lagging, ["a"]);
}

#[tokio::test]
async fn a_full_catalog_still_deletes_a_topic_and_revokes_a_user() {
    let (server, client) = start(filler((MAX_CATALOG_BYTES - RESERVED_BYTES) >> 10)).await;
    assert_refused(
        client.propose(&edit("new", ABSENT, Some(""))).await,
        Reason::Full,
    );
    assert_refused(
        init(&CatalogClient::new(server.clone(), "D"), filler(200)).await,
        Reason::Full,
    );

    let large = "x".repeat(2_000);
    let mut deletion = edit("topic/000000", 1, None);
    deletion.edit("mark/000000", ABSENT, Some(large.clone()));
    client.propose(&deletion).await.unwrap();
    let revocation = |number| {
        let mut proposal = edit(&format!("user/{number}"), ABSENT, Some(&large));
        proposal.is_urgent = true;
        proposal
    };
    let mut revoked = 0;
    while client.propose(&revocation(revoked)).await.is_ok() {
        revoked += 1;
    }
    assert!((100..=RESERVED_BYTES / large.len()).contains(&revoked));
    assert!(
        serde_json::to_vec(&server.catalogs().borrow().get("C"))
            .unwrap()
            .len()
            <= MAX_CATALOG_BYTES
    );
    client
        .propose(&edit("topic/000001", 1, Some("smaller")))
        .await
        .unwrap();
    client
        .propose(&edit("topic/000002", 1, None))
        .await
        .unwrap();
}

#[tokio::test]
async fn only_the_last_step_of_an_init_is_visible_and_an_interrupted_one_leaves_nothing() {
    let server = Arc::new(LocalCatalogs::default());
    let client = CatalogClient::new(server.clone(), "C");
    let read = async || client.read(&Read::default()).await.unwrap();
    let is_announced = || announces_catalog(&server.announce(Command::request(0)), "C");
    let interrupted = client
        .stage(version("first", 1), None, filler(200))
        .await
        .unwrap();
    assert!(read().await.version.is_none() && !is_announced());
    let second = client
        .stage(version("id", 1), None, filler(100))
        .await
        .unwrap();
    assert_refused(client.publish(interrupted).await, Reason::Conflict);
    client.publish(second).await.unwrap();
    assert!(read().await.entries.len() == 100 && is_announced());
    assert_refused(
        client.stage(version("third", 1), None, Vec::new()).await,
        Reason::Conflict,
    );

    let rebuild = |seen| {
        client.stage(
            version("rebuilt", 9),
            Some(version("id", seen)),
            vec![entry("a", 5, ""), entry("b", ABSENT, "")],
        )
    };
    let outdated = rebuild(1).await.unwrap();
    client
        .propose(&edit("meanwhile", ABSENT, Some("")))
        .await
        .unwrap();
    assert_refused(client.publish(outdated).await, Reason::Conflict);
    client.publish(rebuild(2).await.unwrap()).await.unwrap();
    assert_eq!(read().await.entries, [entry("a", 5, ""), entry("b", 9, "")]);
}

#[tokio::test(start_paused = true)]
async fn malformed_and_too_many_requests_are_refused() {
    let (server, client) = start(Vec::new()).await;
    let request = Command::request(request::CHANGE_CATALOG).with_ext("clusterName", "C");
    let refusal = Refusal::of_answer(
        &server
            .answer(&request.with_body(r#"{"set":"password"}"#))
            .await,
    )
    .unwrap();
    assert!(refusal.reason == Reason::Invalid && !refusal.remark.contains("password"));
    let init_cluster =
        async |name: &str| init(&CatalogClient::new(server.clone(), name), Vec::new()).await;
    for name in ["a,b", "a\n", &"a".repeat(256)] {
        assert_refused(init_cluster(name).await, Reason::Invalid);
    }
    for number in 1..MAX_CATALOGS {
        init_cluster(&number.to_string()).await.unwrap();
    }
    assert_refused(init_cluster("more").await, Reason::Full);

    let mut polls = tokio::task::JoinSet::new();
    for client in vec![client.clone(); MAX_OPEN_READS + 1] {
        polls.spawn(async move { client.read(&poll_after(1, MAX_WAIT_MS)).await });
    }
    assert_refused(polls.join_next().await.unwrap().unwrap(), Reason::Busy);
    client.propose(&edit("a", ABSENT, Some(""))).await.unwrap();
    assert!(
        polls
            .join_all()
            .await
            .into_iter()
            .all(|update| update.unwrap().entries.len() == 1)
    );
}

#[tokio::test(start_paused = true)]
async fn a_leader_without_access_control_keeps_a_protected_catalog_closed() {
    let log = Arc::new(LocalCatalogs::default());
    let client = CatalogClient::new(log.clone(), "C").needs_access_control(true);
    let draft = client
        .stage(version("id", 1), None, filler(1))
        .await
        .unwrap();
    client.publish(draft).await.unwrap();
    let snapshot = serde_json::to_string(&*log.catalogs().borrow()).unwrap();

    let mut open = LocalCatalogs::default();
    open.server.checks_access = false;
    open.catalogs()
        .send_replace(serde_json::from_str(&snapshot).unwrap());
    let stranger = CatalogClient::new(Arc::new(open), "C");
    for refusal in [
        stranger.read(&Read::default()).await.unwrap_err(),
        stranger
            .propose(&edit("key", ABSENT, Some("value")))
            .await
            .unwrap_err(),
    ] {
        assert_eq!(refusal.reason, Reason::Unprotected);
    }
}

/// The machine of the leader `n0` vanishes, and `n1` is elected a little later.
struct Failover {
    catalogs: Arc<LocalCatalogs>,
    vanishes: Instant,
    elected: Instant,
}

impl NameServers for Failover {
    fn addresses(&self) -> Vec<String> {
        vec!["n0".to_owned(), "n1".to_owned()]
    }

    fn call<'a>(
        &'a self,
        address: &'a str,
        request: Command,
        timeout: Duration,
    ) -> Pin<Box<dyn Future<Output = Result<Command, CallError>> + Send + 'a>> {
        Box::pin(async move {
            if address == "n0" && Instant::now() >= self.vanishes {
                tokio::time::sleep(timeout).await;
                let (peer, code) = (address.into(), request.code);
                return Err(CallError::Timeout {
                    peer,
                    code,
                    timeout,
                });
            }
            if request.code != request::CONTROLLER_GET_METADATA_INFO {
                return Ok(self.catalogs.answer(&request).await);
            }
            let leader = if Instant::now() < self.elected {
                "n0"
            } else {
                "n1"
            };
            let metadata = GetMetaDataResponse {
                controller_leader_id: Some(leader.into()),
                controller_leader_address: Some(leader.into()),
                is_leader: address == leader,
                ..GetMetaDataResponse::default()
            };
            Ok(Command::response_to(&request, response::SUCCESS).with_header(&metadata))
        })
    }
}

#[tokio::test(start_paused = true)]
async fn a_read_does_not_wait_for_a_leader_that_has_vanished() {
    for knows_old_leader in [false, true] {
        let (catalogs, _) = start(Vec::new()).await;
        let vanishes = Instant::now() + Duration::from_secs(1);
        let elected = vanishes + Duration::from_millis(500);
        let servers = Failover {
            catalogs,
            vanishes,
            elected,
        };
        let client = CatalogClient::new(Arc::new(servers), "C");
        if knows_old_leader {
            client.read(&Read::default()).await.unwrap();
        }
        tokio::time::advance(vanishes - Instant::now()).await;
        client.read(&Read::default()).await.unwrap();
        assert!(
            elected.elapsed() < Duration::from_millis(150),
            "{knows_old_leader}"
        );
    }
}

#[tokio::test]
async fn only_the_entries_with_an_order_are_indexed_also_after_a_snapshot() {
    const ORDERED: &str = r#"{"order":"broker-a:4"}"#;
    let entries = ["topic/A", "topic/B"].map(|key| entry(key, 1, ORDERED));
    let (server, client) = start([filler(10), entries.to_vec()].concat()).await;
    let indexed = |catalogs: &Catalogs| {
        let keys = catalogs.get("C").unwrap().keys_with_order();
        Vec::from_iter(keys.iter().map(ToString::to_string))
    };
    assert_eq!(indexed(&server.catalogs().borrow()), ["topic/A", "topic/B"]);

    let mut proposal = edit("topic/A", 1, None);
    proposal.edit("topic/B", 1, Some("{}".to_owned()));
    proposal.edit("topic/C", ABSENT, Some(ORDERED.to_owned()));
    client.propose(&proposal).await.unwrap();
    assert_eq!(indexed(&server.catalogs().borrow()), ["topic/C"]);

    let snapshot = serde_json::to_string(&*server.catalogs().borrow()).unwrap();
    let restored: Catalogs = serde_json::from_str(&snapshot).unwrap();
    assert_eq!(indexed(&restored), ["topic/C"]);
}
