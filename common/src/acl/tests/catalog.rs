//! Users as entries of a catalog.

use minimq_protocol::body::{AclInfo, UserInfo};
use minimq_protocol::catalog::content::{Content, Edits};
use minimq_protocol::catalog::map::{Entry, Opaque};

use super::BY_SUPER;
use crate::acl::{CatalogUsers, UserError, Users};

fn catalog_with(value: &str) -> Content {
    let entry = Entry::new("user/app".to_owned(), 1, Opaque(value.to_owned()));
    Content {
        entries: [(entry.key.clone(), entry)].into(),
        ..Content::default()
    }
}

fn edits_for(
    catalog: &Content,
    change: impl FnOnce(&mut Users) -> Result<(), UserError>,
) -> Result<Edits, UserError> {
    let before = CatalogUsers::of(catalog).users;
    let mut after = before.clone();
    change(&mut after)?;
    let mut edits = Edits::default();
    after.add_edits(&before, catalog, &mut edits)?;
    Ok(edits)
}

fn status(status: &str) -> UserInfo {
    UserInfo::from_json(format!(r#"{{"username":"app","userStatus":"{status}"}}"#).as_bytes())
        .unwrap()
}

fn acl(decision: &str, count: usize) -> AclInfo {
    let entries = (0..count).map(|number| {
        format!(
            r#"{{"resource":"Topic:{decision}{number}","actions":["Pub"],"decision":"{decision}"}}"#
        )
    });
    let text = format!(
        r#"{{"subject":"User:app","policies":[{{"entries":[{}]}}]}}"#,
        Vec::from_iter(entries).join(",")
    );
    AclInfo::from_json(text.as_bytes()).unwrap()
}

#[test]
fn a_change_keeps_the_fields_of_a_later_release() {
    let catalog = catalog_with(r#"{"later":1,"password":"p"}"#);
    let edits = edits_for(&catalog, |users| users.update(&status("disable"), BY_SUPER)).unwrap();
    assert_eq!(
        edits.values["user/app"].as_ref().unwrap().0,
        r#"{"disabled":true,"later":1,"password":"p"}"#
    );
}

#[test]
fn an_unreadable_user_is_refused_and_can_only_be_deleted() {
    let catalog = catalog_with(r#"{"password":"p","policies":[{"policyType":"Later"}]}"#);
    let CatalogUsers {
        users,
        decode_error,
    } = CatalogUsers::of(&catalog);
    assert!(!users.by_name["app"].is_enabled && decode_error.is_some());
    assert_eq!(Users::from_json(&users.to_json()).unwrap(), users);
    assert!(edits_for(&catalog, |users| users.update(&status("enable"), BY_SUPER)).is_err());
    let edits = edits_for(&catalog, |users| users.delete("app", BY_SUPER)).unwrap();
    assert_eq!(edits.values["user/app"], None);
}

#[test]
fn only_a_withdrawal_may_use_the_reserves_of_the_entry_and_the_catalog() {
    // A grant may fill a user's entry up to 60 KiB, which holds 630 of these policy entries but not 660.
    let granted = edits_for(&catalog_with(r#"{"password":"p"}"#), |users| {
        users.merge_acl(&acl("Allow", 630))
    })
    .unwrap();
    assert!(!granted.is_urgent);
    let catalog = catalog_with(&granted.values["user/app"].as_ref().unwrap().0);
    let refusal = edits_for(&catalog, |users| users.merge_acl(&acl("Allow", 660))).unwrap_err();
    assert!(refusal.remark.contains("60 KiB"), "{refusal}");
    assert!(
        edits_for(&catalog, |users| users.merge_acl(&acl("Deny", 30)))
            .unwrap()
            .is_urgent
    );
}

#[test]
fn the_debug_output_in_the_stored_digest_of_users_is_stable() {
    use crate::acl::entry::Decision;
    use crate::acl::network::Network;
    use crate::acl::right::Actions;

    let network = Network::parse("10.0.0.0/8").unwrap();
    let parts = (Decision::Allow, Decision::Deny, Actions::SUB, network);
    assert_eq!(
        format!("{parts:?}"),
        "(Allow, Deny, Actions(2), Network { address: 10.0.0.0, prefix_len: Some(8) })"
    );
}
