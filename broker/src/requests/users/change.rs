//! Handles requests that change users and their access policies (RocketMQ's ACL 2.0).
//!
//! Only a master makes such a change, in the catalog if the cluster has one, and otherwise in its own user table.
//!
//! Admin tools send the same request to each member of the set. A slave forwards it to the master, which therefore
//! sees *repeats* of one request; these must be harmless.
//!
//! The forwarding request, or *envelope* (code 31051), has the client's whole frame as its body. The master authorises
//! that client against its own users, since the slave's may be outdated.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use minimq_common::acl::{UserError, Users};
use minimq_protocol::Command;
use minimq_protocol::code::{request, response};
use minimq_protocol::gateway::Source;
use minimq_protocol::header::ForwardUserChangeRequest;
use minimq_protocol::refusal::RefusalKind;
use minimq_protocol::wire::frame;
use minimq_protocol::wire::signature::{ACCESS_KEY, SigningKey};

use super::access_control;
use super::edit::Edit;
use crate::base::{Peer, Refusal, may_block};
use crate::ha::RequestHash;
use crate::log::PendingChange;
use crate::requests::access;
use crate::requests::context::{Handled, PendingResponse, RequestContext, success};
use crate::services::Broker;

/// Field of the master's answer to an envelope: the revision of the user table that includes the change. Absent if the
/// master has ACL 2.0 off.
const REVISION_FIELD: &str = "usersRevision";
/// How long a slave waits for the answer to an envelope. The master answers only once its disk and its slaves have the
/// change.
const MASTER_TIMEOUT: Duration = Duration::from_secs(15);
/// How long the change may take to reach this slave after the master's answer.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) fn change(cx: &mut RequestContext<'_, '_>, command: Command) -> Result<(), Refusal> {
    let address = cx.session.source();
    if cx.broker.config.get().is_slave() {
        // The slave waits for its master, but that wait shares the concurrency limit of `Peer::Slaves`.
        return cx.run_awaiting_peer(Peer::Slaves, command, move |broker, request| {
            let change = ClientChange {
                broker,
                request,
                address,
            };
            Box::pin(change.apply_as_slave())
        });
    }
    cx.run_blocking(command, move |broker, request| {
        let change = ClientChange {
            broker,
            request,
            address,
        };
        change.apply_as_master(request, |_| ())
    })
}

/// Handles an envelope on the master.
pub(crate) fn change_for_slave(
    broker: &Arc<Broker>,
    envelope: &Command,
) -> Result<PendingResponse, Refusal> {
    let header: ForwardUserChangeRequest<'_> = envelope.header()?;
    let address = header
        .client_addr
        .parse::<IpAddr>()
        .ok()
        .map(|client| Source::from_forwarded(envelope, client));
    let request = frame::parse(envelope.body.clone()).ok();
    let Some((address, request)) = address.zip(request.as_ref()) else {
        return Err(Refusal::error(
            "clientAddr must be an IP address, and the body a frame",
        ));
    };
    // If this master has ACL 2.0 off, answer without `REVISION_FIELD`. The slave then applies the change itself.
    let Some(users) = broker.replication.users.clone() else {
        return Ok(success(envelope).into());
    };
    // Only an admin is trusted to report the client's address.
    if !access_control(broker)?.is_signed_by_admin(envelope) {
        return Err(UserError::from("only a Super user may forward a change".to_owned()).into());
    }
    let change = ClientChange {
        broker,
        request,
        address,
    };
    change.apply_as_master(envelope, move |answer| {
        let revision = may_block(|| users.snapshot()).revision;
        answer.ext.push(REVISION_FIELD, &revision.to_string());
    })
}

/// A change can lock out its own sender: a tool that has changed its password at one member still signs with the old
/// password at the next. So a possible repeat is passed to [`change`] even if access control refuses it, and is checked
/// again there.
pub(crate) fn may_be_repeat(broker: &Broker, request: &Command) -> bool {
    let users = broker.replication.users.as_ref();
    users.is_some_and(|users| repeat_hash(request).is_some_and(|hash| users.was_changed_by(hash)))
}

/// The hash that identifies a repeat. A request needs one only if tools send it to each member, and it can revoke its
/// sender's own rights.
fn repeat_hash(request: &Command) -> Option<RequestHash> {
    if !matches!(
        request.code,
        request::AUTH_UPDATE_USER
            | request::AUTH_DELETE_USER
            | request::AUTH_CREATE_ACL
            | request::AUTH_UPDATE_ACL
            | request::AUTH_DELETE_ACL
    ) {
        return None;
    }
    let mut fields: Vec<_> = request.ext.iter().collect();
    fields.sort_unstable();
    // The signature function serves as a hash of code, fields and body.
    let hash = SigningKey::new(&format!("{} {fields:?}", request.code)).prove(&request.body);
    Some(RequestHash(i64::from_be_bytes(*hash.first_chunk()?)))
}

struct ClientChange<'a> {
    broker: &'a Arc<Broker>,
    request: &'a Command,
    /// The client's address, also if a slave has forwarded the request.
    address: Source,
}

impl ClientChange<'_> {
    /// Applies the change on a master, and answers `outer_request`: the client's request or the slave's envelope.
    /// `finish_answer` may add fields to the answer once the change is made.
    fn apply_as_master(
        &self,
        outer_request: &Command,
        finish_answer: impl FnOnce(&mut Command) + Send + 'static,
    ) -> Result<PendingResponse, Refusal> {
        let mut answer = success(outer_request);
        if !self.broker.catalog.is_enabled() {
            let pending = self.apply_to_local_users(&mut answer)?;
            finish_answer(&mut answer);
            return Ok(PendingResponse::after(pending, answer));
        }
        let (broker, request, address) = (self.broker.clone(), self.request.clone(), self.address);
        Ok(PendingResponse::deferred(outer_request, async move {
            let change = ClientChange {
                broker: &broker,
                request: &request,
                address,
            };
            let pending = change.apply_in_catalog(&mut answer).await?;
            finish_answer(&mut answer);
            Ok(PendingResponse::after(pending, answer))
        }))
    }

    /// Changes this master's own users. A request with the hash of the last change is not applied again.
    fn apply_to_local_users(&self, answer: &mut Command) -> Result<PendingChange, Refusal> {
        let edit = self.prepare_edit()?;
        let hash = repeat_hash(self.request).filter(|_| edit.allows_repeat);
        self.broker
            .replication
            .change_users(hash, |users| self.authorize_and_apply(&edit, users, answer))
    }

    async fn apply_in_catalog(&self, answer: &mut Command) -> Result<PendingChange, Refusal> {
        let Broker {
            replication,
            catalog,
            log,
            ..
        } = &**self.broker;
        let local_users = replication
            .users
            .as_ref()
            .ok_or_else(UserError::switched_off)?;
        let hash = repeat_hash(self.request);
        // The name servers make the change durable, so no slave is required. The answer waits only for the slaves that
        // are connected.
        let durability = log.capture_durability().allow_without_slave();
        // The closure returns whether it has applied the request.
        let changed = catalog.change_users(|users, broker_accounts| {
            // The first request may have revoked its sender's access. Its repeat then succeeds without being applied.
            // Any other repeat is applied again, because a change made through another broker set may have undone the
            // first request.
            if local_users.is_repeat(hash)
                && access::check(self.broker, self.address, self.request).is_err()
            {
                return Ok(false);
            }
            let edit = Edit {
                allows_repeat: true,
                broker_accounts,
                ..self.prepare_edit()?
            };
            self.authorize_and_apply(&edit, users, answer)?;
            // Record the hash now. Once the change has taken effect, access control may refuse a repeat, and
            // `may_be_repeat` must recognise it.
            local_users.begin_change(hash);
            Ok(true)
        });
        if changed.await? {
            local_users.end_change(hash);
        }
        Ok(durability.for_change_ending_at(log.end()))
    }

    fn prepare_edit(&self) -> Result<Edit<'_>, UserError> {
        Ok(Edit {
            control: access_control(self.broker)?,
            request: self.request,
            // Repeats are expected only if the set has other members.
            allows_repeat: self.broker.replication.has_other_members(),
            broker_accounts: self.broker.replication.member_accounts(),
        })
    }

    fn authorize_and_apply(
        &self,
        edit: &Edit<'_>,
        users: &mut Users,
        answer: &mut Command,
    ) -> Result<(), Refusal> {
        access::check(self.broker, self.address, self.request)?;
        answer.body = edit.apply(users)?.into();
        Ok(())
    }

    /// Forwards the change to the master, and waits until it has been replicated to this slave.
    async fn apply_as_slave(self) -> Handled {
        let replication = &self.broker.replication;
        let users = replication
            .users
            .as_ref()
            .ok_or_else(UserError::switched_off)?;
        let mut answer = success(self.request);
        let master_answer = self.forward().await?;
        let Some(revision) = master_answer
            .ext
            .get(REVISION_FIELD)
            .and_then(|text| text.parse().ok())
        else {
            // The master is RocketMQ's, or has ACL 2.0 off. It replicates no users, so change them locally.
            let edit = self.prepare_edit()?;
            may_block(|| {
                replication.change_local_users(repeat_hash(self.request), |users| {
                    self.authorize_and_apply(&edit, users, &mut answer)
                })
            })?;
            return Ok(answer);
        };
        let arrival = tokio::time::timeout(REPLICATION_TIMEOUT, users.wait_for_revision(revision));
        match self.broker.stopping.run_until_cancelled(arrival).await {
            Some(Ok(())) => Ok(answer.with_body(master_answer.body)),
            _ => Err(Refusal::unavailable(
                RefusalKind::Unconfirmed,
                "The master has made the change, but it has not reached this slave: see mqadmin broker replicas",
            )),
        }
    }

    async fn forward(&self) -> Handled {
        let no_master = |cause: &str| {
            let why = format!(
                "Users are changed by the master, and {cause}: try again when the set has a master"
            );
            Refusal::unavailable(RefusalKind::NotMaster, why)
        };
        let master_addresses = self
            .broker
            .master
            .places()
            .ok_or_else(|| no_master("this slave knows none"))?;
        let field = |name| self.request.ext.get(name);
        let address = self.address.client().to_string();
        let mut header = ForwardUserChangeRequest::default();
        header.client_addr = &address;
        header.client = field(ACCESS_KEY);
        header.change = request::name(self.request.code);
        header.target = field("username").or_else(|| field("subject"));
        let mut envelope = Command::request_with(request::FORWARD_USER_CHANGE, &header)
            .with_body(self.request.to_frame());
        self.address.add_gateway_field(&mut envelope);
        let answer = self
            .broker
            .client
            .call(&master_addresses.clients, envelope, MASTER_TIMEOUT)
            .await;
        let answer = answer.map_err(|error| {
            if error.never_sent() {
                return no_master(&format!("it does not answer this slave ({error})"));
            }
            Refusal::error(format!(
                "The change was passed on to the master, which did not answer ({error}). It may have been made: look \
                 at the user, and repeat the change if necessary"
            ))
        })?;
        match answer.code {
            // RocketMQ's master does not know the request code. The caller then finds no `REVISION_FIELD` in the
            // answer.
            response::SUCCESS | response::REQUEST_CODE_NOT_SUPPORTED => Ok(answer),
            code => Err(Refusal {
                kind: RefusalKind::of(&answer),
                ..Refusal::new(code, answer.remark().to_owned())
            }),
        }
    }
}
