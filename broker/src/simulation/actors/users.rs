//! An operator who creates and deletes users, and the applications that sign as them. No name is used twice.

use futures_util::future::join_all;
use minimq_protocol::Command;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::GetTopicConfigRequest;
use minimq_protocol::refusal::RefusalKind;

use crate::simulation::client::Client;
use crate::simulation::model::{KEPT, Outcome};
use crate::simulation::scenario::{Access, PASSWORD};

/// After each change, so many of the last users log in.
const RECENT: usize = 4;

/// What the operator knows of a user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum User {
    MayBeCreated,
    Created,
    MayBeDeleted,
    Deleted,
}

fn name_of(number: usize) -> String {
    format!("application{number}")
}

impl Client {
    fn user(&self, number: usize) -> User {
        self.model.get().notes.users[number]
    }

    fn set_user(&self, number: usize, user: User) {
        self.note(format!("user {number} is {user:?}"));
        self.model.get().notes.users[number] = user;
    }

    async fn create_user(&self) -> Option<()> {
        let number = self.model.get().notes.users.len();
        self.model.get().notes.users.push(User::MayBeCreated);
        let name = name_of(number);
        let user = format!(r#"{{"username":"{name}","password":"{PASSWORD}"}}"#);
        let create = Command::request(request::AUTH_CREATE_USER).with_ext("username", &name);
        self.call(create.with_body(user.into_bytes())).await.ok()?;
        let subject = format!("User:{name}");
        let entry =
            format!(r#"{{"resource":"Topic:{KEPT}","actions":["Get"],"decision":"Allow"}}"#);
        let acl = format!(r#"{{"subject":"{subject}","policies":[{{"entries":[{entry}]}}]}}"#);
        let allow = Command::request(request::AUTH_CREATE_ACL).with_ext("subject", &subject);
        self.call(allow.with_body(acl.into_bytes())).await.ok()?;
        self.set_user(number, User::Created);
        Some(())
    }

    async fn delete_user(&self, number: usize) -> Option<()> {
        let name = name_of(number);
        let _turn = self.take_turn(&name)?;
        self.set_user(number, User::MayBeDeleted);
        let delete = Command::request(request::AUTH_DELETE_USER).with_ext("username", &name);
        let outcome = self.call(delete).await.outcome();
        (outcome == Outcome::Acknowledged).then(|| self.set_user(number, User::Deleted))
    }

    /// `None` unless a master has answered. A slave may lag.
    async fn log_in(&self, number: usize) -> Option<()> {
        self.is_at_master().then_some(())?;
        let user = self.user(number);
        let header = GetTopicConfigRequest { topic: KEPT };
        let request = Command::request_with(request::GET_TOPIC_CONFIG, &header);
        let answer = self.call_as(&name_of(number), request).await.0?;
        self.is_at_master().then_some(())?;
        // A master that catches up with the catalog refuses everybody, before it looks at the user.
        if RefusalKind::of(&answer) == Some(RefusalKind::NotMaster) {
            return None;
        }
        if answer.code == response::NO_PERMISSION {
            assert!(
                user != User::Created || self.user(number) != user,
                "the master locks out user {number}: {}",
                answer.remark()
            );
        } else {
            assert!(
                user != User::Deleted,
                "the master admits the deleted user {number}"
            );
        }
        Some(())
    }

    async fn log_in_from(&self, first: usize) -> Option<()> {
        let numbers = first..self.model.get().notes.users.len();
        join_all(numbers.map(|number| self.log_in(number)))
            .await
            .into_iter()
            .collect()
    }
}

pub(super) async fn change(mut client: Client) -> Option<()> {
    (client.scenario.access == Access::Users).then_some(())?;
    let count = client.model.get().notes.users.len();
    let first = count.saturating_sub(RECENT);
    match client.rng.choice(first..count) {
        Some(number) if matches!(client.user(number), User::Created | User::MayBeDeleted) => {
            client.delete_user(number).await
        }
        _ => client.create_user().await,
    };
    client.reconnect().await?.log_in_from(first).await
}

pub(in crate::simulation) async fn log_in_all(client: Client) -> Option<()> {
    client.log_in_from(0).await
}
