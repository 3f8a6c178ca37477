//! The check of a request: who sends it, and whether that account has the rights.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use minimq_protocol::Command;
use minimq_protocol::acl_signature::{ACCESS_KEY, Proof, SIGNATURE};
use minimq_protocol::code::response;
use minimq_protocol::header::SdkCaller;
use minimq_protocol::internal::gateway::Source;

use super::entry::{Decision, Entry, Kind, Pattern};
use super::level::Level;
use super::needs::{Need, Resource};
use super::permission::Permission;
use super::plain::actions_of;
use super::policy::{PolicyType, Question};
use super::right::{Actions, Plain, Right, Target};
use super::rules::{Account, Rules};
use super::{AccessControl, AclError, Pass, REMARK_PREFIX, Request, TRACE_TOPIC};

/// So many characters of a name that a client has sent are repeated in a refusal.
const LONGEST_NAME: usize = 300;

/// What is known of a request before its account is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Origin {
    pub(super) code: i32,
    /// The other end of the connection.
    pub(super) peer: IpAddr,
    /// The client for which the peer says that it asks, as a proxy.
    sdk_client: Option<IpAddr>,
    /// The same, as a gateway.
    gateway_client: Option<IpAddr>,
}

impl Origin {
    fn new(code: i32, source: Source) -> Self {
        Self {
            code,
            peer: source.peer,
            sdk_client: None,
            gateway_client: source.gateway_client,
        }
    }

    /// The client behind the peer. White lists do not count for it, because its connection is the proxy's.
    pub(super) fn proxied_client(self) -> Option<IpAddr> {
        self.sdk_client.or(self.gateway_client)
    }

    fn of_sdk(code: i32, caller: &SdkCaller<'_>, peer: IpAddr) -> Self {
        let client = caller
            .peer
            .parse()
            .map_or(peer, |client: SocketAddr| client.ip());
        Self {
            code,
            peer,
            sdk_client: Some(client),
            gateway_client: None,
        }
    }
}

/// The sender of a request. It can be checked again when the rules have changed.
#[derive(Clone, PartialEq, Eq)]
pub struct Caller {
    name: Arc<str>,
    pub(super) origin: Origin,
    /// The fingerprint of the secret with which it has signed.
    pub(super) proved: Option<Proof>,
}

impl Caller {
    /// The account that it has named. A caller from a white list may name any, or none.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }
}

impl fmt::Debug for Caller {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Caller")
            .field("name", &self.name)
            .field("origin", &self.origin)
            .finish_non_exhaustive()
    }
}

/// A refusal by access control.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct Denied {
    code: i32,
    reason: String,
}

impl Denied {
    /// The result code: 16 for ACL 2.0, and 1 for `plain_acl.yml`, as in RocketMQ.
    #[must_use]
    pub fn code(&self) -> i32 {
        self.code
    }

    /// The remark of the answer; clients look for the class name.
    #[must_use]
    pub fn remark(&self) -> String {
        format!("{REMARK_PREFIX}{self}")
    }
}

/// Why a check has failed.
#[derive(Clone, Copy)]
enum Failure<'a> {
    NoAccessKey,
    UnknownAccount,
    WrongSignature,
    Disabled,
    NeedsAdmin,
    Lacks(Question<'a>),
}

impl Failure<'_> {
    /// In the words of RocketMQ 4.9.8.
    fn to_error(self, name: &str, code: i32) -> AclError {
        let access_key = shortened(name);
        match self {
            Self::NoAccessKey => AclError::NoAccessKey,
            Self::UnknownAccount | Self::Disabled => AclError::UnknownAccount(access_key),
            Self::WrongSignature => AclError::WrongSignature(access_key),
            Self::Lacks(Question {
                kind: Kind::Topic,
                name,
                ..
            }) => AclError::NoTopicPermission(shortened(name)),
            Self::Lacks(Question {
                kind: Kind::Group,
                name,
                ..
            }) => AclError::NoGroupPermission(shortened(name)),
            Self::NeedsAdmin | Self::Lacks(_) => AclError::NeedsAdmin { code, access_key },
        }
    }

    /// In the terms of ACL 2.0.
    fn to_reason(self, name: &str, code: i32) -> String {
        match self {
            Self::Disabled => format!("User:{name} is disabled"),
            Self::NeedsAdmin => {
                format!("User:{name} has no permission: request code={code} needs a Super user")
            }
            Self::Lacks(question) => {
                let actions: Vec<_> = question.actions.names().collect();
                let resource = Pattern::named(question.kind, &shortened(question.name));
                format!(
                    "User:{name} has no permission for {} on {resource}",
                    actions.join(" or ")
                )
            }
            _ => self.to_error(name, code).to_string(),
        }
    }
}

fn shortened(name: &str) -> String {
    name.chars().take(LONGEST_NAME).collect()
}

/// The rule that decides about one right of an account.
pub(super) enum Ruling<'a> {
    Admin,
    NotAdmin,
    AuthorizationOff,
    TraceTopic,
    Policies(Question<'a>, Option<(PolicyType, &'a Entry)>),
}

impl Ruling<'_> {
    pub(super) fn allows(&self) -> bool {
        match self {
            Self::Admin | Self::AuthorizationOff | Self::TraceTopic => true,
            Self::NotAdmin => false,
            Self::Policies(_, found) => {
                found.is_some_and(|(_, entry)| entry.decision == Decision::Allow)
            }
        }
    }
}

impl<'f, F, I> Request<'_, F>
where
    F: Fn() -> I,
    I: IntoIterator<Item = (&'f str, &'f str)>,
{
    fn origin(&self, gateway_client: Option<IpAddr>) -> Origin {
        Origin::new(
            self.code,
            Source {
                peer: self.peer,
                gateway_client,
            },
        )
    }

    /// The account that it names, and a test of its signature.
    fn credentials(&self) -> (&'f str, impl Fn(&Account) -> bool) {
        let mut access_key = "";
        let mut signature = "";
        for (name, value) in (self.fields)() {
            match name {
                ACCESS_KEY => access_key = value,
                SIGNATURE => signature = value,
                _ => {}
            }
        }
        (access_key, move |account: &Account| {
            account
                .signing_key
                .verify((self.fields)(), self.body, signature)
        })
    }
}

fn is_signed_by(caller: &SdkCaller<'_>, account: &Account) -> bool {
    account.signing_key.verify_date(
        caller.date.unwrap_or_default(),
        caller.signature.unwrap_or_default(),
    )
}

fn right_of(need: Need<'_>) -> Right<'_> {
    Right {
        target: match need.resource {
            Resource::Topic(name) => Target::Topic(name),
            Resource::Group(name) => Target::Group(name),
        },
        actions: actions_of(need.permission),
        plain: Plain::Permission(need.permission),
    }
}

impl AccessControl {
    /// Checks a request in one step. It allocates nothing for one that passes, and writes no audit line.
    ///
    /// # Errors
    /// Why it is refused.
    pub fn authorize<'f, 'n, F, I>(
        &self,
        request: &Request<'_, F>,
        rights: impl IntoIterator<Item = Right<'n>>,
    ) -> Result<(), Denied>
    where
        F: Fn() -> I,
        I: IntoIterator<Item = (&'f str, &'f str)>,
    {
        self.authorize_via(request, None, rights)
    }

    /// Finds out who has sent a request.
    ///
    /// # Errors
    /// The account or the signature is wrong. The audit log gets a line.
    pub fn identify<'f, F, I>(&self, request: &Request<'_, F>) -> Result<Caller, Denied>
    where
        F: Fn() -> I,
        I: IntoIterator<Item = (&'f str, &'f str)>,
    {
        self.identify_via(request, None)
    }

    /// As [`AccessControl::identify`], for a request that the proxy at `peer` makes for an SDK client.
    ///
    /// # Errors
    /// As there.
    pub fn identify_sdk(
        &self,
        code: i32,
        sdk: &SdkCaller<'_>,
        peer: IpAddr,
    ) -> Result<Caller, Denied> {
        let name = sdk.access_key.unwrap_or_default();
        let caller = self.caller(Origin::of_sdk(code, sdk, peer), name, |account| {
            is_signed_by(sdk, account)
        });
        self.require(&caller, []).map(|()| caller)
    }

    /// The sender of a request, whether it may pass or not.
    #[doc(hidden)]
    #[must_use]
    pub fn sender_of(&self, command: &Command, peer: IpAddr) -> Caller {
        self.sender_via(command, peer.into())
    }

    fn caller(
        &self,
        origin: Origin,
        name: &str,
        is_signed: impl FnOnce(&Account) -> bool,
    ) -> Caller {
        match self.rules.load().accounts.get_key_value(name) {
            Some((name, account)) => Caller {
                name: name.clone(),
                origin,
                proved: is_signed(account).then_some(account.fingerprint),
            },
            None => Caller {
                name: shortened(name).into(),
                origin,
                proved: None,
            },
        }
    }

    /// Checks a caller and its rights by the rules that are in force now.
    ///
    /// # Errors
    /// It lacks a right, or would not be let in any more. The audit log gets a line.
    pub fn require<'n>(
        &self,
        caller: &Caller,
        rights: impl IntoIterator<Item = Right<'n>>,
    ) -> Result<(), Denied> {
        let rules = self.rules.load();
        self.evaluate_caller(&rules, caller, rights)
            .map(drop)
            .map_err(|failure| {
                let denied = self.denied(&caller.name, caller.origin.code, failure);
                self.refusals
                    .of_request(&caller.name, caller.origin, &denied.reason);
                denied
            })
    }

    /// As [`AccessControl::require`] for one right, without an audit line.
    #[must_use]
    pub fn allows(&self, caller: &Caller, right: Right<'_>) -> bool {
        self.evaluate_caller(&self.rules.load(), caller, [right])
            .is_ok()
    }

    /// Whether a caller would still be let in.
    #[must_use]
    pub fn is_valid(&self, caller: &Caller) -> bool {
        self.evaluate_caller(&self.rules.load(), caller, []).is_ok()
    }

    /// Whether a Super user or an admin account has signed a request. No white list or setting stands in for that.
    #[must_use]
    pub fn is_signed_by_admin(&self, request: &Command) -> bool {
        let field = |name| request.ext.get(name).unwrap_or_default();
        self.rules
            .load()
            .accounts
            .get(field(ACCESS_KEY))
            .is_some_and(|account| {
                account.admin
                    && account.is_enabled
                    && account.signing_key.verify(
                        request.ext.iter(),
                        &request.body,
                        field(SIGNATURE),
                    )
            })
    }

    /// Refuses a caller for a reason that the server has found itself, with an audit line.
    #[must_use]
    pub fn refuse(&self, caller: &Caller, reason: impl fmt::Display) -> Denied {
        let reason = reason.to_string();
        self.refusals
            .of_request(&caller.name, caller.origin, &reason);
        Denied {
            code: self.refusal_code(&caller.name),
            reason,
        }
    }

    /// Checks a request against its needs and [`AclSettings::admin_codes`](super::AclSettings::admin_codes).
    ///
    /// # Errors
    /// [`AclError`], in the order of `PlainPermissionManager`. The audit log gets a line.
    pub fn check<'f, 'n, F, I>(
        &self,
        request: &Request<'_, F>,
        needs: impl IntoIterator<Item = Need<'n>>,
    ) -> Result<Pass, AclError>
    where
        F: Fn() -> I,
        I: IntoIterator<Item = (&'f str, &'f str)>,
    {
        self.check_via(request, None, needs)
    }

    /// Checks a request that a proxy makes for an SDK client. White lists do not count, because the connection is the proxy's.
    ///
    /// # Errors
    /// [`AclError`], in the order of `PlainPermissionManager`.
    pub fn check_sdk<'n>(
        &self,
        caller: &SdkCaller<'_>,
        needs: impl IntoIterator<Item = Need<'n>>,
    ) -> Result<Pass, AclError> {
        let name = caller.access_key.unwrap_or_default();
        // Neither the request code nor the proxy's address is known here.
        let origin = Origin::of_sdk(0, caller, IpAddr::from([0; 4]));
        let is_signed = |account: &Account| is_signed_by(caller, account);
        self.evaluate(
            &self.rules.load(),
            origin,
            name,
            is_signed,
            needs.into_iter().map(right_of),
        )
        .map_err(|failure| failure.to_error(name, origin.code))
    }

    fn evaluate_caller<'a, 'n: 'a>(
        &'a self,
        rules: &'a Rules,
        caller: &Caller,
        rights: impl IntoIterator<Item = Right<'n>>,
    ) -> Result<Pass, Failure<'a>> {
        let is_signed = |account: &Account| caller.proved == Some(account.fingerprint);
        self.evaluate(rules, caller.origin, &caller.name, is_signed, rights)
    }

    /// Every check ends here.
    fn evaluate<'a, 'n: 'a>(
        &'a self,
        rules: &'a Rules,
        origin: Origin,
        name: &str,
        is_signed: impl FnOnce(&Account) -> bool,
        rights: impl IntoIterator<Item = Right<'n>>,
    ) -> Result<Pass, Failure<'a>> {
        let is_of_sdk = origin.sdk_client.is_some();
        let is_direct = origin.proxied_client().is_none();
        if is_direct && rules.white_list.matches(origin.peer) {
            return Ok(Pass::GlobalWhiteList);
        }
        let account = match rules.accounts.get(name) {
            Some(account) if is_direct && account.white_list.matches(origin.peer) => {
                return Ok(Pass::AccountWhiteList);
            }
            Some(account) if account.is_enabled => Ok(&**account),
            Some(_) => Err(Failure::Disabled),
            None if name.trim().is_empty() => Err(Failure::NoAccessKey),
            None => Err(Failure::UnknownAccount),
        };
        let settings = &self.user_settings;
        if settings
            .without_authentication
            .contains(origin.code, is_of_sdk)
        {
            if !settings.authorizes {
                return Ok(Pass::Signed);
            }
        } else if !is_signed(account?) {
            return Err(Failure::WrongSignature);
        }
        if settings
            .without_authorization
            .contains(origin.code, is_of_sdk)
        {
            return Ok(Pass::Signed);
        }
        let addresses = self.addresses_of(origin);
        for right in rights {
            let ruling = self.ruling(account?, right, &addresses);
            if ruling.allows() || right.plain == Plain::Admin && self.is_granted(origin.code, name)
            {
                continue;
            }
            return Err(match ruling {
                Ruling::Policies(question, _) => Failure::Lacks(question),
                _ => Failure::NeedsAdmin,
            });
        }
        Ok(Pass::Signed)
    }

    pub(super) fn ruling<'a>(
        &'a self,
        account: &'a Account,
        right: Right<'a>,
        addresses: &[IpAddr],
    ) -> Ruling<'a> {
        let actions = match (&account.plain, right.plain) {
            (None, _) | (Some(_), Plain::Admin) if account.admin => return Ruling::Admin,
            (None, _) if !self.user_settings.authorizes => return Ruling::AuthorizationOff,
            (None, _) if right.actions == Actions::NONE => return Ruling::NotAdmin,
            (None, _) => right.actions,
            (Some(_), Plain::Admin) => return Ruling::NotAdmin,
            // Lists of permissions limit even an admin account.
            (Some(permissions), _) if account.admin && !permissions.has_lists() => {
                return Ruling::Admin;
            }
            (Some(_), Plain::Permission(Permission::PUB))
                if right.target == Target::Topic(TRACE_TOPIC) =>
            {
                return Ruling::TraceTopic;
            }
            (Some(_), Plain::Permission(permission)) => actions_of(permission),
        };
        let (kind, name) = match right.target {
            Target::Topic(name) => (Kind::Topic, name),
            Target::Group(name) => (Kind::Group, name),
            Target::Cluster => (Kind::Cluster, &*self.user_settings.cluster),
        };
        let ruling_on = |actions| {
            let question = Question {
                kind,
                name,
                actions,
            };
            let (question, found) = account.policies.decide(question, addresses);
            Ruling::Policies(question, found)
        };
        let ruling = ruling_on(actions);
        // Routes and commits are parts of sending and consuming, so a Deny of another action must not take them away.
        let is_route_or_commit =
            actions == Level::Use.actions() || actions == Level::Commit.actions();
        if ruling.allows() || account.plain.is_some() || !is_route_or_commit {
            return ruling;
        }
        [Actions::PUB, Actions::SUB]
            .into_iter()
            .filter(|action| actions.intersects(*action))
            .map(ruling_on)
            .find(Ruling::allows)
            .unwrap_or(ruling)
    }

    /// The addresses that the client may have. Any client can pose as a proxy, and name an address that is not its own.
    fn addresses_of(&self, origin: Origin) -> [IpAddr; 2] {
        let mut trusted = self.user_settings.trusted_proxies.iter();
        match origin.proxied_client() {
            Some(client) if trusted.any(|network| network.contains(origin.peer)) => [client; 2],
            Some(client) => [client, origin.peer],
            None => [origin.peer; 2],
        }
    }

    fn is_granted(&self, code: i32, name: &str) -> bool {
        self.grants
            .iter()
            .any(|(granted, account)| *granted == code && account == name)
    }

    fn refusal_code(&self, name: &str) -> i32 {
        let rules = self.rules.load();
        let is_plain = rules
            .accounts
            .get(name)
            .is_some_and(|account| account.plain.is_some());
        if self.has_users && !is_plain {
            response::NO_PERMISSION
        } else {
            AclError::CODE
        }
    }

    #[cold]
    fn denied(&self, name: &str, request_code: i32, failure: Failure<'_>) -> Denied {
        let code = self.refusal_code(name);
        let reason = if code == AclError::CODE {
            failure.to_error(name, request_code).to_string()
        } else {
            failure.to_reason(name, request_code)
        };
        Denied { code, reason }
    }
}

/// The checks for a peer that may have introduced a client, as its gateway.
pub trait ViaGateway {
    /// As [`AccessControl::authorize`].
    fn authorize_via<'f, 'n, F, I>(
        &self,
        request: &Request<'_, F>,
        gateway_client: Option<IpAddr>,
        rights: impl IntoIterator<Item = Right<'n>>,
    ) -> Result<(), Denied>
    where
        F: Fn() -> I,
        I: IntoIterator<Item = (&'f str, &'f str)>;

    /// As [`AccessControl::identify`].
    fn identify_via<'f, F, I>(
        &self,
        request: &Request<'_, F>,
        gateway_client: Option<IpAddr>,
    ) -> Result<Caller, Denied>
    where
        F: Fn() -> I,
        I: IntoIterator<Item = (&'f str, &'f str)>;

    /// As [`AccessControl::check`].
    fn check_via<'f, 'n, F, I>(
        &self,
        request: &Request<'_, F>,
        gateway_client: Option<IpAddr>,
        needs: impl IntoIterator<Item = Need<'n>>,
    ) -> Result<Pass, AclError>
    where
        F: Fn() -> I,
        I: IntoIterator<Item = (&'f str, &'f str)>;

    /// The sender of a request, whether it may pass or not.
    fn sender_via(&self, command: &Command, source: Source) -> Caller;
}

impl ViaGateway for AccessControl {
    fn authorize_via<'f, 'n, F, I>(
        &self,
        request: &Request<'_, F>,
        gateway_client: Option<IpAddr>,
        rights: impl IntoIterator<Item = Right<'n>>,
    ) -> Result<(), Denied>
    where
        F: Fn() -> I,
        I: IntoIterator<Item = (&'f str, &'f str)>,
    {
        let rules = self.rules.load();
        let (name, is_signed) = request.credentials();
        let origin = request.origin(gateway_client);
        let passed = self.evaluate(&rules, origin, name, is_signed, rights);
        passed
            .map(drop)
            .map_err(|failure| self.denied(name, request.code, failure))
    }

    fn identify_via<'f, F, I>(
        &self,
        request: &Request<'_, F>,
        gateway_client: Option<IpAddr>,
    ) -> Result<Caller, Denied>
    where
        F: Fn() -> I,
        I: IntoIterator<Item = (&'f str, &'f str)>,
    {
        let (name, is_signed) = request.credentials();
        let caller = self.caller(request.origin(gateway_client), name, is_signed);
        self.require(&caller, []).map(|()| caller)
    }

    fn check_via<'f, 'n, F, I>(
        &self,
        request: &Request<'_, F>,
        gateway_client: Option<IpAddr>,
        needs: impl IntoIterator<Item = Need<'n>>,
    ) -> Result<Pass, AclError>
    where
        F: Fn() -> I,
        I: IntoIterator<Item = (&'f str, &'f str)>,
    {
        let (name, is_signed) = request.credentials();
        let origin = request.origin(gateway_client);
        let admin = self
            .admin_codes
            .binary_search(&request.code)
            .map(|_| Right::ADMIN);
        let rights = admin.into_iter().chain(needs.into_iter().map(right_of));
        self.evaluate(&self.rules.load(), origin, name, is_signed, rights)
            .map_err(|failure| failure.to_error(name, request.code))
            .inspect_err(|error| self.refusals.of_request(name, origin, &error.to_string()))
    }

    fn sender_via(&self, command: &Command, source: Source) -> Caller {
        let request = Request {
            code: command.code,
            fields: || command.ext.iter(),
            body: &command.body,
            peer: source.peer,
        };
        let (name, is_signed) = request.credentials();
        self.caller(Origin::new(command.code, source), name, is_signed)
    }
}
