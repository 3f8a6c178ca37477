//! Warns after `mqadmin electMaster` if the new master lacks access-control users that another member of its broker set
//! has. A slave can lack users if it was disconnected from its master, or if either runs mini-MQ 0.1.3, which does not
//! replicate users.

use std::collections::BTreeSet;
use std::time::Duration;

use minimq_ops::connection::context::{BrokerAddress, Context};
use minimq_ops::failure::cause::is_denied;
use minimq_ops::output::text;

/// Short, so that a dead master does not delay the election.
const TIMEOUT: Duration = Duration::from_secs(2);
const MAX_NAMED_USERS: usize = 10;

/// The users of the members of a set. They are read before the election, because the old master restarts after it.
#[derive(Default)]
pub(super) struct UsersOfSet {
    /// The address and user names of each member, the master first.
    members: Vec<(String, BTreeSet<String>)>,
    /// The addresses of the members that deny access to mqadmin's account.
    access_denied_by: Vec<String>,
}

impl UsersOfSet {
    /// `broker` is the name of the set, or the address of a member. Errors other than denied access are ignored.
    pub(super) async fn read(cx: &Context, broker: &str) -> Self {
        let registered = cx.list_brokers(None).await.unwrap_or_default();
        let member = registered.iter().find(|address| address.addr == broker);
        let set_name = member.map_or(broker, |address| &address.broker_name);
        let members: Vec<&BrokerAddress> = registered
            .iter()
            .filter(|address| address.broker_name == set_name)
            .collect();
        let admin = cx.admin.clone().timeout(TIMEOUT);
        let answers = cx
            .map_concurrently(&members, |address| admin.users(&address.addr, None))
            .await;
        let mut set = Self::default();
        for (address, answer) in members.iter().zip(answers) {
            let addr = address.addr.clone();
            match answer {
                Ok(users) => {
                    let names = users.into_iter().map(|user| user.username);
                    set.members.push((addr, names.collect()));
                }
                Err(error) if is_denied(&error) => set.access_denied_by.push(addr),
                Err(_) => {}
            }
        }
        set
    }

    /// Returns a warning if the new master, at address `master`, lacks users or denies access to mqadmin. The new
    /// master is compared with the old one, or with another member if the old one did not answer.
    pub(super) fn warning(&self, master: &str) -> Option<String> {
        let (other, users_of_other) = self.members.iter().find(|(addr, _)| addr != master)?;
        let remedy = format!(
            "`mqadmin copyUser -f {other} -t {master}` and `mqadmin copyAcl -f {other} -t {master}`"
        );
        if self.access_denied_by.iter().any(|addr| addr == master) {
            return Some(format!(
                "{master} refuses this account, which {other} accepts. With an account that both have, run {remedy}"
            ));
        }
        let (_, users_of_master) = self.members.iter().find(|(addr, _)| addr == master)?;
        let mut lacking: Vec<&str> = users_of_other
            .difference(users_of_master)
            .map(String::as_str)
            .collect();
        if lacking.is_empty() {
            return None;
        }
        let users = text::count(lacking.len(), "user");
        if lacking.len() > MAX_NAMED_USERS {
            lacking.truncate(MAX_NAMED_USERS);
            lacking.push("…");
        }
        Some(format!(
            "{master} lacks {users} that {other} has ({}), and refuses those clients. Create them again, or, if \
             {other} still has them, run {remedy}",
            lacking.join(", ")
        ))
    }
}
