//! Finds the users that a new master lacks. A slave lacks some if it is cut off from its master, or if either runs 0.1.3.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::connection::context::{Context, Place};
use crate::failure::cause::is_denied;
use crate::output::text;

/// The old master may be dead, and must not hold the election up for longer.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Most users that a warning names.
const MOST_NAMED: usize = 10;

/// The users of the members of a set. They are read before the election, because the old master restarts after it.
#[derive(Default)]
pub(super) struct UsersOfSet {
    /// The master comes first.
    members: Vec<(String, BTreeSet<String>)>,
    /// The members that refuse this account.
    refusing: Vec<String>,
}

impl UsersOfSet {
    /// `broker` is the name of the set, or the address of a member. Members that do not answer, or have no users, are left out.
    pub(super) async fn read(cx: &Context, broker: &str) -> Self {
        let places = cx.places(None).await.unwrap_or_default();
        let member = places.iter().find(|place| place.addr == broker);
        let name = member.map_or(broker, |place| &place.broker);
        let members: Vec<&Place> = places.iter().filter(|place| place.broker == name).collect();
        let admin = cx.admin.clone().timeout(TIMEOUT);
        let answers = cx
            .all(&members, |place| admin.users(&place.addr, None))
            .await;
        let mut set = Self::default();
        for (place, answer) in members.iter().zip(answers) {
            let addr = place.addr.clone();
            match answer {
                Ok(users) => {
                    let names = users.into_iter().map(|user| user.username);
                    set.members.push((addr, names.collect()));
                }
                Err(error) if is_denied(&error) => set.refusing.push(addr),
                Err(_) => {}
            }
        }
        set
    }

    /// Compares the new master with the old one, or with another member if the old one did not answer.
    pub(super) fn warning(&self, master: &str) -> Option<String> {
        let (other, expected) = self.members.iter().find(|(addr, _)| addr != master)?;
        let remedy = format!(
            "`mqadmin copyUser -f {other} -t {master}` and `mqadmin copyAcl -f {other} -t {master}`"
        );
        if self.refusing.iter().any(|addr| addr == master) {
            return Some(format!(
                "{master} refuses this account, which {other} accepts. With an account that both have, run {remedy}"
            ));
        }
        let (_, present) = self.members.iter().find(|(addr, _)| addr == master)?;
        let mut lacking: Vec<&str> = expected.difference(present).map(String::as_str).collect();
        if lacking.is_empty() {
            return None;
        }
        let users = text::count(lacking.len(), "user");
        if lacking.len() > MOST_NAMED {
            lacking.truncate(MOST_NAMED);
            lacking.push("…");
        }
        Some(format!(
            "{master} lacks {users} that {other} has ({}), and refuses those clients. Create them again, or, if {other} still has them, run {remedy}",
            lacking.join(", ")
        ))
    }
}
