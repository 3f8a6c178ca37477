//! The evaluation of policies, and the translation of accounts into them.

use minimq_protocol::body::{AclInfo, UserInfo};
use minimq_protocol::header::{CheckAccessRequest, SdkCaller};

use super::*;

fn open_users(folder: &Path, change: impl FnOnce(&mut UserSettings)) -> AccessControl {
    let mut users = UserSettings {
        file: folder.join(USERS_FILE),
        cluster: "C".into(),
        authorizes: true,
        ..UserSettings::default()
    };
    change(&mut users);
    let has_accounts = false;
    AccessControl::open_kinds(settings(folder), has_accounts, Some(users), Clock::system()).unwrap()
}

/// The user `u` with the password `p`, and entries of the form `POLICY DECISION ACTION RESOURCE ADDRESS…`.
fn user_with(entries: &[&str], change: impl FnOnce(&mut UserSettings)) -> Acl {
    let folder = tempdir().unwrap();
    let control = open_users(folder.path(), change);
    let policy = |entry: &&str| {
        let words: Vec<&str> = entry.split(' ').collect();
        let [policy, decision, action, resource, addresses @ ..] = &words[..] else {
            panic!("{entry}")
        };
        format!(
            concat!(
                r#"{{"policyType":"{}","entries":[{{"decision":"{}","actions":["{}"],"#,
                r#""resource":"{}","sourceIps":{:?}}}]}}"#
            ),
            policy, decision, action, resource, addresses
        )
    };
    let policies = entries.iter().map(policy).collect::<Vec<_>>().join(",");
    let acl = format!(r#"{{"subject":"User:u","policies":[{policies}]}}"#);
    let made = control.change_users(|users| {
        users.create(
            &UserInfo::from_json(br#"{"username":"u","password":"p"}"#)?,
            BY_SUPER,
        )?;
        users.merge_acl(&AclInfo::from_json(acl.as_bytes())?)
    });
    made.unwrap();
    Acl { folder, control }
}

/// Asks `USER ACTION RESOURCE [ADDRESS]`.
fn may(control: &AccessControl, question: &str) -> bool {
    let words: Vec<&str> = question.split(' ').collect();
    let mut asked = CheckAccessRequest::default();
    asked.username = words[0];
    asked.action = words[1];
    asked.resource = words[2];
    asked.source_ip = words.get(3).copied();
    control.explain(&asked).unwrap().allowed
}

fn publish(topic: &str) -> Right<'_> {
    Right {
        target: Target::Topic(topic),
        actions: Actions::PUB,
        plain: PlainRequirement::Permission(Permission::PUB),
    }
}

#[test]
fn the_most_exact_entry_that_fits_decides() {
    let acl = user_with(
        &[
            "Custom Allow Pub *",
            "Custom Deny Pub Topic:*",
            "Custom Allow Pub Topic:a*",
            "Custom Deny Pub Topic:ab*",
            "custom ALLOW pub topic:ab",
            "Custom Allow Pub Topic:tie",
            "Custom Deny All Topic:tie",
            "Default Allow All Topic:d",
            "Custom Allow Sub Topic:near 10.1.0.0/16 fd00::/8 10.9.9.9",
            "Custom Allow Sub Topic:v4 0.0.0.0/0",
            "Custom Allow Sub Group:g",
            "Custom Deny All Topic:%DLQ%*",
            "Custom Allow Get Cluster:C",
            "Custom Allow Update Cluster:Other",
        ],
        |_| {},
    );
    for control in [&acl.control, &open_users(acl.folder.path(), |_| {})] {
        for (question, is_allowed) in [
            ("u Pub Group:x", true),
            ("u Pub Topic:x", false),
            ("u Pub Topic:ax", true),
            ("u Pub Topic:abx", false),
            ("u Pub Topic:ab", true),
            ("u Sub Topic:ab", false),
            ("u Pub Topic:tie", false),
            ("u Pub Topic:d", false),
            ("u Sub Topic:d", true),
            ("u Sub Topic:near", false),
            ("u Sub Topic:near 10.1.255.255", true),
            ("u Sub Topic:near 10.2.0.0", false),
            ("u Sub Topic:near ::ffff:10.9.9.9", true),
            ("u Sub Topic:near fd12::1", true),
            ("u Sub Topic:v4 192.0.2.1", true),
            ("u Sub Topic:v4 ::1", false),
            ("u Pub Topic:%RETRY%g", true),
            ("u Pub Topic:%RETRY%other", false),
            ("u Sub Topic:%DLQ%g", false),
            ("u Get Cluster:C", true),
            ("u Update Cluster:C", false),
            ("nobody Pub Topic:ab", false),
        ] {
            assert_eq!(may(control, question), is_allowed, "{question}");
        }
    }
}

#[test]
fn every_account_means_the_same_before_and_after_its_migration() {
    let words = ["DENY", "PUB", "SUB", "PUB|SUB"];
    let pairs = words
        .map(|default| words.map(|listed| (default, listed)))
        .concat();
    let mut file = "accounts:\n".to_owned();
    for (default, listed) in &pairs {
        file.push_str(&format!(
            "- {{accessKey: {default}-{listed}, secretKey: a-secret, defaultTopicPerm: {default}, defaultGroupPerm: \
             {default}, topicPerms: [T={listed}, 'O*={listed}', '%DLQ%Other={listed}'], groupPerms: [G={listed}]}}\n"
        ));
    }
    let acl = acl(&file);
    let folder = acl.folder.path();
    create_initial_users(
        &folder.join(USERS_FILE),
        &Default::default(),
        Some(&settings(folder)),
        true,
    )
    .unwrap();
    for control in [&acl.control, &open_users(folder, |_| {})] {
        for (default, listed) in &pairs {
            let may =
                |action, resource| may(control, &format!("{default}-{listed} {action} {resource}"));
            for action in ["PUB", "SUB"] {
                for (resource, is_allowed) in [
                    ("Topic:T", listed.contains(action)),
                    ("Topic:Other", default.contains(action)),
                    ("Group:G", listed.contains(action)),
                    ("Group:Other", default.contains(action)),
                    ("Topic:%RETRY%G", listed.contains("SUB")),
                    ("Topic:%DLQ%Other", listed.contains(action)),
                ] {
                    assert_eq!(
                        may(action, resource),
                        is_allowed,
                        "{default} {listed} {action} {resource}"
                    );
                }
            }
            assert!(may("PUB", "Topic:RMQ_SYS_TRACE_TOPIC"));
        }
    }
}

#[test]
fn only_a_trusted_proxy_is_believed_about_the_address_of_its_client() {
    let entries = [
        "Custom Allow Pub Topic:inside 10.0.0.0/8",
        "Custom Deny Pub Topic:outside 10.0.0.0/8",
        "Default Allow Pub Topic:outside",
    ];
    let acl = user_with(&entries, |users| {
        users.trusted_proxies = vec![Network::parse("192.0.2.1").unwrap()];
        users.without_authentication =
            Exemptions::parse("apache.rocketmq.v2.SendMessageRequest").unwrap();
    });
    // `allowed` is for the topics "inside" and "outside". Behind an untrusted proxy, both addresses must be allowed.
    for (client, proxy, allowed) in [
        ("10.0.0.1:1", "192.0.2.1", [true, false]),
        ("192.0.2.9:1", "192.0.2.1", [false, true]),
        ("10.0.0.1:1", "10.0.0.2", [true, false]),
        ("10.0.0.1:1", "192.0.2.2", [false, false]),
        ("192.0.2.9:1", "10.0.0.2", [false, false]),
    ] {
        let sdk = SdkCaller {
            peer: client,
            access_key: Some("u"),
            ..SdkCaller::default()
        };
        let identify = |code| {
            acl.control
                .identify_sdk(code, &sdk, proxy.parse().unwrap(), 0)
        };
        assert!(
            identify(request::POP_MESSAGE).is_err(),
            "only sends need no signature"
        );
        let caller = identify(request::SEND_MESSAGE_V2).unwrap();
        assert_eq!(
            ["inside", "outside"].map(|topic| acl.control.allows(&caller, publish(topic))),
            allowed,
            "{client} via {proxy}"
        );
    }
}

#[test]
fn a_check_of_a_user_allocates_nothing_and_a_new_password_ends_its_callers() {
    let acl = user_with(&["Custom Allow Pub Topic:T* 10.0.0.0/8"], |_| {});
    let key = (signature::ACCESS_KEY, "u");
    let signature = signature::sign("p", [key], b"");
    let fields = || [key, (signature::SIGNATURE, &*signature)];
    let request = Request {
        code: request::SEND_MESSAGE,
        fields,
        body: b"",
        peer: [10, 0, 0, 1].into(),
    };
    let caller = acl.control.identify(&request).unwrap();
    let counted =
        allocation_counter::measure(|| acl.control.authorize(&request, [publish("T")]).unwrap());
    assert_eq!(counted.count_total, 0);

    let changes = acl.control.changes();
    let changed = UserInfo::from_json(br#"{"username":"u","password":"q"}"#).unwrap();
    acl.control
        .change_users(|users| users.update(&changed, BY_SUPER))
        .unwrap();
    assert!(changes.has_changed().unwrap());
    assert!(!acl.control.is_valid(&caller));
}

#[test]
fn a_damaged_file_of_users_is_reported_and_never_comes_into_force() {
    let acl = user_with(&["Custom Allow Pub Topic:T"], |_| {});
    let file = acl.folder.path().join(USERS_FILE);
    let good = fs::read_to_string(&file).unwrap();
    for damaged in [
        "",
        &good[..good.len() / 2],
        &good.replace("sourceIps", "sourceIp"),
        &good.replace(r#""subject""#, r#""sourceIps":["10.0.0.1"],"subject""#),
        r#"{"users":["hidden"]}"#,
    ] {
        fs::write(&file, damaged).unwrap();
        assert_eq!(acl.control.poll(), Poll::Kept, "{damaged}");
        let trouble = acl.control.trouble().unwrap();
        assert!(
            trouble.contains(USERS_FILE) && !trouble.contains("hidden"),
            "{trouble}"
        );
        assert!(
            acl.control
                .change_users(|users| users.update(
                    &UserInfo::from_json(br#"{"username":"u","userType":"Super"}"#)?,
                    BY_SUPER
                ))
                .is_err()
        );
        assert!(may(&acl.control, "u Pub Topic:T"));
        assert!(
            create_initial_users(&file, &Default::default(), None, false).is_err(),
            "a start is refused"
        );
    }
    fs::write(&file, good.replace("Allow", "Deny")).unwrap();
    assert_eq!(
        (acl.control.poll(), acl.control.trouble()),
        (Poll::Reloaded, None)
    );
    assert!(!may(&acl.control, "u Pub Topic:T"));
}

#[test]
fn without_a_usable_file_only_withdrawals_count() {
    let entry = |resource, decision, actions: &[&str], addresses: &[&str]| {
        format!(
            concat!(
                r#"{{"subject":"User:u","policies":[{{"entries":[{{"resource":"Topic:{}","#,
                r#""decision":"{}","actions":{:?},"sourceIps":{:?}}}]}}]}}"#
            ),
            resource, decision, actions, addresses
        )
    };
    let acl = user_with(
        &["Custom Allow All Topic:T", "Custom Deny All Topic:D"],
        |_| {},
    );
    // The file is written under this name first, so a directory there makes every write fail.
    let obstacle = acl.folder.path().join("users.json.tmp");
    fs::create_dir(&obstacle).unwrap();
    // A change takes effect only if it grants nothing new. Each row starts from the rights that earlier rows leave.
    for (change, takes_effect) in [
        (entry("T", "Allow", &["Pub"], &[]), true),
        (entry("T", "Allow", &["Pub", "Sub"], &[]), false),
        (entry("T", "Allow", &["Pub"], &["10.0.0.1"]), true),
        (entry("T", "Allow", &["Pub"], &[]), false),
        (entry("D", "Deny", &["Pub"], &[]), false),
        (entry("D", "Deny", &["All"], &["10.0.0.1"]), false),
        (entry("New", "Allow", &["Pub"], &[]), false),
        (entry("T", "Deny", &["Pub"], &[]), true),
    ] {
        let before = acl.control.users().unwrap();
        let error = acl
            .control
            .change_users(|users| users.merge_acl(&AclInfo::from_json(change.as_bytes())?))
            .unwrap_err();
        assert_eq!(
            error.remark.contains("in force but not stored"),
            takes_effect,
            "{change}"
        );
        assert_eq!(
            acl.control.users().unwrap() != before,
            takes_effect,
            "{change}"
        );
    }
    fs::remove_dir(obstacle).unwrap();
    acl.control.poll();
    assert_eq!(unsaved_revocation_warning(&acl.control), None);
    assert_eq!(
        open_users(acl.folder.path(), |_| {}).users(),
        acl.control.users()
    );
}

#[test]
fn a_withdrawal_is_added_to_a_damaged_file_once_that_is_corrected() {
    let acl = user_with(
        &["Custom Allow Pub Topic:T", "Custom Allow Pub Topic:Old"],
        |_| {},
    );
    let file = acl.folder.path().join(USERS_FILE);
    let good = fs::read_to_string(&file).unwrap();
    fs::write(&file, "{").unwrap();
    acl.control
        .change_users(|users| users.delete_acl("User:u", None, Some("Topic:T")))
        .unwrap_err();
    acl.control.poll();
    assert!(!may(&acl.control, "u Pub Topic:T"));
    assert!(
        acl.control
            .trouble()
            .unwrap()
            .contains("in force but not stored")
    );
    assert_eq!(fs::read_to_string(&file).unwrap(), "{");

    fs::write(&file, good.replace("Old", "New")).unwrap();
    acl.control.poll();
    assert_eq!(acl.control.trouble(), None);
    for control in [&acl.control, &open_users(acl.folder.path(), |_| {})] {
        let allowed =
            ["T", "Old", "New"].map(|topic| may(control, &format!("u Pub Topic:{topic}")));
        assert_eq!(allowed, [false, false, true]);
    }
}

#[test]
fn a_change_that_cannot_be_stored_does_not_count() {
    let folder = tempdir().unwrap();
    let blocked = folder.path().join("config");
    let control = open_users(&blocked, |_| {});
    // A file in the place of the folder makes the write fail.
    fs::write(blocked, "no folder").unwrap();
    let user = UserInfo::from_json(br#"{"username":"u","password":"p"}"#).unwrap();
    let error = control
        .change_users(|users| users.create(&user, BY_SUPER))
        .unwrap_err();
    assert!(error.remark.starts_with("nothing is changed"), "{error}");
    assert!(control.is_empty());
}

#[test]
fn a_deny_of_other_actions_leaves_a_consumer_its_routes_and_commits() {
    let acl = user_with(
        &[
            "Custom Allow Sub Topic:*",
            "Custom Deny Pub Topic:T",
            "Custom Deny Update Topic:T",
            "Custom Deny Sub Topic:Closed",
        ],
        |_| {},
    );
    let rules = acl.control.rules.load();
    let user = rules.accounts.get("u").unwrap();
    let allows = |level: AccessLevel, topic| {
        acl.control
            .deciding_rule(user, level.on_topic(topic), &[])
            .allows()
    };
    for level in [AccessLevel::Use, AccessLevel::Commit] {
        assert!(allows(level, "T") && !allows(level, "Closed"), "{level:?}");
    }
    assert!(!allows(AccessLevel::Send, "T"));
}

#[test]
fn no_entry_is_said_to_open_an_internal_topic() {
    let acl = user_with(&["Custom Allow Sub Topic:*"], |_| {});
    assert!(!may(&acl.control, "u Sub Topic:SCHEDULE_TOPIC_XXXX"));
}

#[test]
fn a_user_is_not_reported_as_deleted_with_an_account() {
    let acl = user_with(&["Custom Allow Sub Topic:*"], |_| {});
    let refusal = acl.control.delete_account("u").unwrap_err().to_string();
    assert!(refusal.contains("user delete"), "{refusal}");
}

#[test]
#[ignore = "takes long without optimisation; .ci/run runs it"]
fn users_and_their_entries_are_limited() {
    let acl = user_with(&["Custom Allow Pub Topic:a"], |_| {});
    let grant = |numbers: std::ops::Range<u32>, suffix: &str| {
        let entry = |number| {
            format!(
                r#"{{"decision":"Allow","actions":["Pub"],"resource":"Topic:t{number}{suffix}"}}"#
            )
        };
        let entries = numbers.map(entry).collect::<Vec<_>>().join(",");
        let text = format!(r#"{{"subject":"User:u","policies":[{{"entries":[{entries}]}}]}}"#);
        acl.control
            .change_users(|users| users.merge_acl(&AclInfo::from_json(text.as_bytes())?))
    };
    let create = |numbers: std::ops::Range<u32>| {
        acl.control.change_users(|users| {
            numbers.clone().try_for_each(|number| {
                let text = format!(r#"{{"username":"u{number}","password":"p"}}"#);
                users.create(&UserInfo::from_json(text.as_bytes())?, BY_SUPER)
            })
        })
    };
    grant(0..1000, "-*").unwrap();
    let too_many_prefixes = grant(1000..1001, "-*");
    create(1..10_000).unwrap();
    // One request cannot hold that much.
    let too_large =
        (0..3).try_for_each(|part| grant(part * 15_000..(part + 1) * 15_000, &"x".repeat(120)));
    for (refused, limit) in [
        (too_many_prefixes, "1000 entries"),
        (too_large, "8 MiB"),
        (create(0..1), "10000 users"),
    ] {
        assert!(format!("{refused:?}").contains(limit), "{refused:?}");
    }
    assert!(may(&acl.control, "u Pub Topic:t999-a"));
    assert!(!may(&acl.control, "u Pub Topic:t1000-a"));
}

#[test]
#[ignore = "takes long without optimisation; .ci/run runs it"]
fn rights_can_be_withdrawn_from_a_file_beyond_the_limit() {
    let folder = tempdir().unwrap();
    let acl = |decision: &str, numbers: std::ops::Range<u32>| {
        let entry = |number| {
            format!(
                r#"{{"decision":"{decision}","actions":["Pub"],"resource":"Topic:{number:0>250}"}}"#
            )
        };
        let entries = numbers.map(entry).collect::<Vec<_>>().join(",");
        format!(r#"{{"subject":"User:u","policies":[{{"entries":[{entries}]}}]}}"#)
    };
    let users = r#"{"username":"u","password":"p"},{"username":"v","password":"p"}"#;
    let content = format!(
        r#"{{"users":[{users}],"acls":[{}]}}"#,
        acl("Allow", 1..27_000)
    );
    fs::write(folder.path().join(USERS_FILE), content).unwrap();
    let control = open_users(folder.path(), |_| {});
    let add = |decision| {
        control.change_users(|users| {
            users.merge_acl(&AclInfo::from_json(acl(decision, 0..1).as_bytes())?)
        })
    };
    assert!(add("Allow").unwrap_err().remark.contains("8 MiB"));
    add("Deny").unwrap();
    let disabled = UserInfo::from_json(br#"{"username":"u","userStatus":"disable"}"#).unwrap();
    control
        .change_users(|users| users.update(&disabled, BY_SUPER))
        .unwrap();
    control
        .change_users(|users| users.delete("v", BY_SUPER))
        .unwrap();
    assert!(!open_users(folder.path(), |_| {}).has_account("v"));
}
