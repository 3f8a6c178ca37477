//! An application that uses deduplication and priorities, and manages retention, quotas and users. Written against `f8771ab`.

use std::time::Duration;

use anyhow::Result;
use minimq::Cluster;
use minimq_client::{Client, Credentials, Message, RefusalKind};
use minimq_protocol::body::{AclInfo, PolicyEntryInfo, PolicyInfo, TopicConfig, UserInfo};

/// A cluster whose topic `Orders` has one queue and these attributes, a Super user's client, and the broker's address.
async fn start(attributes: &str) -> Result<(Cluster, Client, String)> {
    let cluster = Cluster::builder()
        .filter_servers(0)
        .set("authenticationEnabled", "true")
        .set("authorizationEnabled", "true")
        .set(
            "initAuthenticationUser",
            r#"{"username":"operator","password":"secret-of-operator"}"#,
        )
        .start()
        .await?;
    let client = Client::builder()
        .name_servers(cluster.name_server())
        .credentials(Credentials::new("operator", "secret-of-operator"))
        .build()
        .await?;
    let broker = cluster.brokers()[0].clone();
    let topic = TopicConfig {
        topic_name: "Orders".to_owned(),
        read_queue_nums: 1,
        write_queue_nums: 1,
        ..TopicConfig::default()
    };
    client
        .admin()
        .create_topic_with(&broker, &topic, attributes)
        .await?;
    // A producer that finds no route would guess the number of queues.
    let routed = async { while client.admin().topic_route("Orders").await.is_err() {} };
    tokio::time::timeout(Duration::from_secs(40), routed).await?;
    Ok((cluster, client, broker))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_send_is_stored_once_with_its_priority() -> Result<()> {
    let (_cluster, client, _) = start("+dedup.window=600,+message.type=PRIORITY").await?;
    let producer = client.producer("sellers").build().await?;
    let order = || {
        Message::new("Orders", "tea")
            .dedup_id("order-1")
            .priority(0)
    };
    let first = producer.send(order()).await?;
    let second = producer.send(order()).await?;
    assert!(!first.is_duplicate() && second.is_duplicate());
    assert_eq!(second.duplicates(), [0]);
    let stored = client
        .admin()
        .message_by_offset_id(&first.offset_id)
        .await?;
    assert_eq!(stored.priority(), Some(0));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_archive_is_checked_and_a_topic_is_purged() -> Result<()> {
    let (_cluster, client, broker) = start("+reserve.time=720").await?;
    let admin = client.admin();
    assert_eq!(admin.adopt_archive(&broker).await?.dropped, 0);
    let status = admin.archive_status(&broker, Some("Orders")).await?;
    assert_eq!(status.topics[0].hours, 720);
    assert!(admin.verify_archive(&broker, None).await?.faults.is_empty());
    assert_eq!(admin.archive_orphans(&broker).await?.count, 0);
    assert_eq!(admin.remove_archive_orphans(&broker).await?.count, 0);

    let producer = client.producer("sellers").build().await?;
    producer.send(Message::new("Orders", "tea")).await?;
    assert_eq!(admin.purge_topic(&broker, "Orders", Some(1)).await?, 0);
    assert_eq!(admin.purge_topic(&broker, "Orders", None).await?, 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_gets_rights_and_a_quota() -> Result<()> {
    let (_cluster, client, broker) = start("+message.type=NORMAL").await?;
    let admin = client.admin();
    let mut user = UserInfo::default();
    user.username = "shop".to_owned();
    user.password = Some("first-secret".to_owned());
    admin.create_user(&broker, &user).await?;
    user.password = Some("second-secret".to_owned());
    admin.update_user(&broker, &user).await?;
    assert_eq!(admin.users(&broker, Some("shop")).await?.len(), 1);
    let copies = admin.users_with_passwords(&broker).await?;
    assert!(copies.iter().any(|copy| copy.password == user.password));

    let mut entry = PolicyEntryInfo::default();
    entry.resource = "Topic:Orders".to_owned();
    entry.actions = vec!["Pub".to_owned()];
    entry.decision = "Allow".to_owned();
    let mut policy = PolicyInfo::default();
    policy.entries = vec![entry];
    let mut acl = AclInfo::default();
    acl.subject = "User:shop".to_owned();
    acl.policies = vec![policy];
    admin.update_acl(&broker, &acl).await?;
    assert_eq!(admin.acls(&broker, None, Some("Orders")).await?.len(), 1);
    let verdict = || admin.check_access(&broker, "shop", "Pub", "Topic:Orders", None);
    assert!(verdict().await?.allowed);
    admin
        .delete_acl_entry(&broker, "User:shop", "Custom", "Topic:Orders")
        .await?;
    assert!(!verdict().await?.allowed);

    admin
        .update_account_quota(&broker, "shop", "+send.rate=100")
        .await?;
    let usage = admin.quotas(&broker).await?.quotas.remove(0);
    assert_eq!(
        (&*usage.name, &*usage.quota, usage.limit),
        ("shop", "send.rate", 100)
    );

    admin.update_acl(&broker, &acl).await?;
    admin.delete_acl(&broker, "User:shop").await?;
    assert_eq!(admin.acl(&broker, "User:shop").await?, None);
    admin.delete_user(&broker, "shop").await?;
    assert_eq!(admin.user(&broker, "shop").await?, None);
    Ok(())
}

/// A refused send would take its whole timeout, so this only has to compile.
const _: fn(minimq_client::Error) -> bool =
    |error| error.refusal_kind() == Some(RefusalKind::Quota);
