//! An actor that creates and deletes users, and sends requests signed as them. A master must admit every created user
//! and refuse every deleted user. Users are numbered, and no number is reused.

use futures_util::future::join_all;
use minimq_protocol::Command;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::GetTopicConfigRequest;
use minimq_protocol::refusal::RefusalKind;

use crate::simulation::client::Client;
use crate::simulation::model::{DEDUP_TOPIC, Outcome};
use crate::simulation::scenario::{Access, PASSWORD};

/// How many of the newest users try to log in after each change.
const RECENT_USERS: usize = 4;

/// What is known about a user. `MayBe…` means that the request was sent but not acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum UserState {
    MayBeCreated,
    Created,
    MayBeDeleted,
    Deleted,
}

fn name_of(number: usize) -> String {
    format!("application{number}")
}

impl Client {
    fn user_state(&self, number: usize) -> UserState {
        self.model.get().actor_state.users[number]
    }

    fn set_user_state(&self, number: usize, state: UserState) {
        self.log_event(format!("user {number} is {state:?}"));
        self.model.get().actor_state.users[number] = state;
    }

    async fn create_user(&self) -> Option<()> {
        let number = self.model.get().actor_state.users.len();
        self.model
            .get()
            .actor_state
            .users
            .push(UserState::MayBeCreated);
        let name = name_of(number);
        let user = format!(r#"{{"username":"{name}","password":"{PASSWORD}"}}"#);
        let create = Command::request(request::AUTH_CREATE_USER).with_ext("username", &name);
        self.call(create.with_body(user.into_bytes())).await.ok()?;
        let subject = format!("User:{name}");
        let entry =
            format!(r#"{{"resource":"Topic:{DEDUP_TOPIC}","actions":["Get"],"decision":"Allow"}}"#);
        let acl = format!(r#"{{"subject":"{subject}","policies":[{{"entries":[{entry}]}}]}}"#);
        let allow = Command::request(request::AUTH_CREATE_ACL).with_ext("subject", &subject);
        self.call(allow.with_body(acl.into_bytes())).await.ok()?;
        self.set_user_state(number, UserState::Created);
        Some(())
    }

    async fn delete_user(&self, number: usize) -> Option<()> {
        let name = name_of(number);
        let _guard = self.try_lock(&name)?;
        self.set_user_state(number, UserState::MayBeDeleted);
        let delete = Command::request(request::AUTH_DELETE_USER).with_ext("username", &name);
        let outcome = self.call(delete).await.outcome();
        (outcome == Outcome::Acknowledged).then(|| self.set_user_state(number, UserState::Deleted))
    }

    /// Sends a request as this user, and checks that it is admitted or refused as expected. Returns `None` unless a
    /// master answered, since a slave may lag.
    async fn check_login(&self, number: usize) -> Option<()> {
        self.is_at_master().then_some(())?;
        let state_before = self.user_state(number);
        let header = GetTopicConfigRequest { topic: DEDUP_TOPIC };
        let request = Command::request_with(request::GET_TOPIC_CONFIG, &header);
        let answer = self.call_as(&name_of(number), request).await.0?;
        self.is_at_master().then_some(())?;
        // A master that is still loading the catalog refuses requests before it authenticates them.
        if RefusalKind::of(&answer) == Some(RefusalKind::NotMaster) {
            return None;
        }
        if answer.code == response::NO_PERMISSION {
            // A created user may be refused only if its deletion began during the call.
            assert!(
                state_before != UserState::Created || self.user_state(number) != state_before,
                "the master locks out user {number}: {}",
                answer.remark()
            );
        } else {
            assert!(
                state_before != UserState::Deleted,
                "the master admits the deleted user {number}"
            );
        }
        Some(())
    }

    async fn check_logins_from(&self, first: usize) -> Option<()> {
        let numbers = first..self.model.get().actor_state.users.len();
        join_all(numbers.map(|number| self.check_login(number)))
            .await
            .into_iter()
            .collect()
    }
}

/// Deletes a recent user or creates a new one, and then checks the logins of the recent users.
pub(super) async fn change(mut client: Client) -> Option<()> {
    (client.scenario.access == Access::Users).then_some(())?;
    let count = client.model.get().actor_state.users.len();
    let first_recent = count.saturating_sub(RECENT_USERS);
    match client.rng.choice(first_recent..count) {
        Some(number)
            if matches!(
                client.user_state(number),
                UserState::Created | UserState::MayBeDeleted
            ) =>
        {
            client.delete_user(number).await
        }
        _ => client.create_user().await,
    };
    client
        .reconnect()
        .await?
        .check_logins_from(first_recent)
        .await
}

pub(in crate::simulation) async fn log_in_all(client: Client) -> Option<()> {
    client.check_logins_from(0).await
}
