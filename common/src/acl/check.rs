//! Authenticates and authorizes requests.
//!
//! `AccessControl` has three ways to check a request, which all end in its private method `evaluate`:
//!
//! - `identify` verifies the signature once, and returns a `Caller`. `require` and `allows` then check that caller's
//!   rights as often as needed. The broker does this for most requests.
//! - `authorize` verifies the signature and checks the rights in one step, without allocating. It is the broker's fast
//!   path for sends.
//! - `check` is like `authorize`, but takes `Need`s (a permission on one topic or group) instead of rights, and always
//!   uses the error texts of plain accounts. The name server uses it.
//!
//! A request arrives directly, from a proxy on behalf of an SDK client (`identify_sdk`), or through a gateway (the
//! `_via` methods).

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use minimq_protocol::Command;
use minimq_protocol::code::response;
use minimq_protocol::gateway::Source;
use minimq_protocol::header::SdkCaller;
use minimq_protocol::remark::ACL_EXCEPTION;
use minimq_protocol::wire::aws_signature;
use minimq_protocol::wire::signature::{ACCESS_KEY, Proof, SIGNATURE};

use super::entry::{Decision, Entry, ResourceKind, ResourcePattern};
use super::level::AccessLevel;
use super::needs::{Need, Resource};
use super::permission::Permission;
use super::plain::actions_of;
use super::policy::{AccessQuery, PolicyType};
use super::right::{Actions, PlainRequirement, Right, Target};
use super::rules::{Account, Rules};
use super::{AccessControl, AclError, Pass, Request, TRACE_TOPIC};

/// A client-supplied name is truncated to this length in a refusal.
const MAX_ECHOED_NAME_CHARS: usize = 300;

/// The code and the source addresses of a request, which are known before authentication.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RequestOrigin {
    pub(super) code: i32,
    /// The other end of the connection.
    pub(super) peer: IpAddr,
    /// The address of the SDK client, if the peer claims to be its proxy.
    sdk_client: Option<IpAddr>,
    /// The address of the classic client, if the peer claims to be its gateway.
    gateway_client: Option<IpAddr>,
}

impl RequestOrigin {
    fn new(code: i32, source: Source) -> Self {
        Self {
            code,
            peer: source.peer,
            sdk_client: None,
            gateway_client: source.gateway_client,
        }
    }

    /// The client behind a proxy or gateway. White lists do not apply to such a client, because the connection belongs
    /// to the proxy.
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

/// The identified sender of a request. It can be kept to check its rights again after the rules have changed.
#[derive(Clone, PartialEq, Eq)]
pub struct Caller {
    name: Arc<str>,
    pub(super) origin: RequestOrigin,
    /// The fingerprint of the secret that signed the request. Later checks do not verify the signature again, but
    /// notice a changed secret by comparing this with the account's current fingerprint. `None` if the account is
    /// unknown or the signature is invalid.
    pub(super) secret_fingerprint: Option<Proof>,
}

impl Caller {
    /// The account name in the request. A white-listed caller may give any name, or none.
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

/// The refusal of a request, with the result code and reason for its answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct Denied {
    code: i32,
    reason: String,
}

impl Denied {
    /// The result code, as in RocketMQ: NO_PERMISSION (16) for ACL 2.0, and SYSTEM_ERROR (1) for `plain_acl.yml`.
    #[must_use]
    pub fn code(&self) -> i32 {
        self.code
    }

    /// The remark of the answer. It starts with the name of a Java exception class, which clients look for.
    #[must_use]
    pub fn remark(&self) -> String {
        format!("{ACL_EXCEPTION}{self}")
    }
}

#[derive(Clone, Copy)]
enum CheckFailure<'a> {
    NoAccessKey,
    UnknownAccount,
    WrongSignature,
    Disabled,
    NeedsAdmin,
    MissingRight(AccessQuery<'a>),
}

impl CheckFailure<'_> {
    fn to_plain_error(self, name: &str, code: i32) -> AclError {
        let access_key = truncate_name(name);
        match self {
            Self::NoAccessKey => AclError::NoAccessKey,
            Self::UnknownAccount | Self::Disabled => AclError::UnknownAccount(access_key),
            Self::WrongSignature => AclError::WrongSignature(access_key),
            Self::MissingRight(AccessQuery {
                kind: ResourceKind::Topic,
                name,
                ..
            }) => AclError::NoTopicPermission(truncate_name(name)),
            Self::MissingRight(AccessQuery {
                kind: ResourceKind::Group,
                name,
                ..
            }) => AclError::NoGroupPermission(truncate_name(name)),
            Self::NeedsAdmin | Self::MissingRight(_) => AclError::NeedsAdmin { code, access_key },
        }
    }

    fn to_user_error_text(self, name: &str, code: i32) -> String {
        match self {
            Self::Disabled => format!("User:{name} is disabled"),
            Self::NeedsAdmin => {
                format!("User:{name} has no permission: request code={code} needs a Super user")
            }
            Self::MissingRight(query) => {
                let actions: Vec<_> = query.actions.names().collect();
                let resource = ResourcePattern::named(query.kind, &truncate_name(query.name));
                format!(
                    "User:{name} has no permission for {} on {resource}",
                    actions.join(" or ")
                )
            }
            _ => self.to_plain_error(name, code).to_string(),
        }
    }
}

fn truncate_name(name: &str) -> String {
    name.chars().take(MAX_ECHOED_NAME_CHARS).collect()
}

/// The rule that decides whether an account has a right.
pub(super) enum DecidingRule<'a> {
    /// Allowed, because the account is an administrator.
    Admin,
    /// Refused, because only administrators have this right.
    NotAdmin,
    /// Allowed, because the server does not enforce the policies of users.
    AuthorizationOff,
    /// Allowed, because every plain account may send message traces.
    TraceTopic,
    /// Decided by the policy entry that matches the query. Refused if no entry matches.
    Policies(AccessQuery<'a>, Option<(PolicyType, &'a Entry)>),
}

impl DecidingRule<'_> {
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
    fn origin(&self, gateway_client: Option<IpAddr>) -> RequestOrigin {
        RequestOrigin::new(
            self.code,
            Source {
                peer: self.peer,
                gateway_client,
            },
        )
    }

    /// Returns the request's access key, and a closure that verifies its signature against an account.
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

fn is_signed_by(caller: &SdkCaller<'_>, account: &Account, now_ms: i64) -> bool {
    let signature = caller.signature.unwrap_or_default();
    match caller.aws_text {
        Some(text) => aws_signature::verify(&account.secret.0, text, signature, now_ms),
        None => (account.signing_key).verify_date(caller.date.unwrap_or_default(), signature),
    }
}

fn right_of(need: Need<'_>) -> Right<'_> {
    Right {
        target: match need.resource {
            Resource::Topic(name) => Target::Topic(name),
            Resource::Group(name) => Target::Group(name),
        },
        actions: actions_of(need.permission),
        plain: PlainRequirement::Permission(need.permission),
    }
}

impl AccessControl {
    /// Authenticates and authorizes a request in one step. Does not allocate on success, and writes no audit line.
    ///
    /// # Errors
    /// The reason why the request is refused.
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
    /// The account or the signature is wrong. The audit log gets a line.
    pub fn identify_sdk(
        &self,
        code: i32,
        sdk: &SdkCaller<'_>,
        peer: IpAddr,
        now_ms: i64,
    ) -> Result<Caller, Denied> {
        let name = sdk.access_key.unwrap_or_default();
        let caller = self.resolve_caller(RequestOrigin::of_sdk(code, sdk, peer), name, |account| {
            is_signed_by(sdk, account, now_ms)
        });
        // With no rights to check, `require` only authenticates.
        self.require(&caller, []).map(|()| caller)
    }

    fn resolve_caller(
        &self,
        origin: RequestOrigin,
        name: &str,
        is_signed: impl FnOnce(&Account) -> bool,
    ) -> Caller {
        match self.rules.load().accounts.get_key_value(name) {
            Some((name, account)) => Caller {
                name: name.clone(),
                origin,
                secret_fingerprint: is_signed(account).then_some(account.fingerprint),
            },
            None => Caller {
                name: truncate_name(name).into(),
                origin,
                secret_fingerprint: None,
            },
        }
    }

    /// Checks a caller and its rights by the rules that are in force now.
    ///
    /// # Errors
    /// The caller lacks a right, or its credentials are no longer valid. The audit log gets a line.
    pub fn require<'n>(
        &self,
        caller: &Caller,
        rights: impl IntoIterator<Item = Right<'n>>,
    ) -> Result<(), Denied> {
        let rules = self.rules.load();
        self.evaluate_caller(&rules, caller, rights)
            .map(drop)
            .map_err(|failure| {
                let denied = self.build_denial(&caller.name, caller.origin.code, failure);
                self.refusals
                    .log_request(&caller.name, caller.origin, &denied.reason);
                denied
            })
    }

    /// As [`AccessControl::require`] for one right, without an audit line.
    #[must_use]
    pub fn allows(&self, caller: &Caller, right: Right<'_>) -> bool {
        self.evaluate_caller(&self.rules.load(), caller, [right])
            .is_ok()
    }

    /// Whether the caller still passes authentication under the current rules.
    #[must_use]
    pub fn is_valid(&self, caller: &Caller) -> bool {
        self.evaluate_caller(&self.rules.load(), caller, []).is_ok()
    }

    /// Whether a Super user or an admin account has signed the request. A white-listed address or an exempted request
    /// code does not replace the signature.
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

    /// Refuses a caller for a reason that the server has found outside these checks, and writes an audit line.
    #[must_use]
    pub fn refuse(&self, caller: &Caller, reason: impl fmt::Display) -> Denied {
        let reason = reason.to_string();
        self.refusals
            .log_request(&caller.name, caller.origin, &reason);
        Denied {
            code: self.refusal_code(&caller.name),
            reason,
        }
    }

    /// Checks a request against its needs and [`AclSettings::admin_codes`](super::AclSettings::admin_codes).
    ///
    /// # Errors
    /// The first [`AclError`], checking in the same order as RocketMQ's `PlainPermissionManager`. The audit log gets a
    /// line.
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

    fn evaluate_caller<'a, 'n: 'a>(
        &'a self,
        rules: &'a Rules,
        caller: &Caller,
        rights: impl IntoIterator<Item = Right<'n>>,
    ) -> Result<Pass, CheckFailure<'a>> {
        let is_signed = |account: &Account| caller.secret_fingerprint == Some(account.fingerprint);
        self.evaluate(rules, caller.origin, &caller.name, is_signed, rights)
    }

    /// Checks the white lists first, then the signature, then each required right.
    fn evaluate<'a, 'n: 'a>(
        &'a self,
        rules: &'a Rules,
        origin: RequestOrigin,
        name: &str,
        is_signed: impl FnOnce(&Account) -> bool,
        rights: impl IntoIterator<Item = Right<'n>>,
    ) -> Result<Pass, CheckFailure<'a>> {
        let is_from_sdk = origin.sdk_client.is_some();
        let is_direct = origin.proxied_client().is_none();
        if is_direct && rules.white_list.matches(origin.peer) {
            return Ok(Pass::GlobalWhiteList);
        }
        // The configuration may exempt the request from authentication or authorization. So a missing or disabled
        // account is refused only where a check needs the account (`account?`).
        let account = match rules.accounts.get(name) {
            Some(account) if is_direct && account.white_list.matches(origin.peer) => {
                return Ok(Pass::AccountWhiteList);
            }
            Some(account) if account.is_enabled => Ok(&**account),
            Some(_) => Err(CheckFailure::Disabled),
            None if name.trim().is_empty() => Err(CheckFailure::NoAccessKey),
            None => Err(CheckFailure::UnknownAccount),
        };
        let settings = &self.user_settings;
        if settings
            .without_authentication
            .contains(origin.code, is_from_sdk)
        {
            if !settings.authorizes {
                // Neither the signature nor the policies are checked.
                return Ok(Pass::Signed);
            }
        } else if !is_signed(account?) {
            return Err(CheckFailure::WrongSignature);
        }
        if settings
            .without_authorization
            .contains(origin.code, is_from_sdk)
        {
            return Ok(Pass::Signed);
        }
        let addresses = self.possible_client_addresses(origin);
        for right in rights {
            let rule = self.deciding_rule(account?, right, &addresses);
            if rule.allows()
                || right.plain == PlainRequirement::Admin
                    && self.is_admin_code_granted(origin.code, name)
            {
                continue;
            }
            return Err(match rule {
                DecidingRule::Policies(query, _) => CheckFailure::MissingRight(query),
                _ => CheckFailure::NeedsAdmin,
            });
        }
        Ok(Pass::Signed)
    }

    /// `addresses` are the possible addresses of the client.
    pub(super) fn deciding_rule<'a>(
        &'a self,
        account: &'a Account,
        right: Right<'a>,
        addresses: &[IpAddr],
    ) -> DecidingRule<'a> {
        // `account.plain` is `None` for a user.
        let actions = match (&account.plain, right.plain) {
            (None, _) | (Some(_), PlainRequirement::Admin) if account.admin => {
                return DecidingRule::Admin;
            }
            (None, _) if !self.user_settings.authorizes => return DecidingRule::AuthorizationOff,
            // A right without actions is reserved for administrators.
            (None, _) if right.actions == Actions::NONE => return DecidingRule::NotAdmin,
            (None, _) => right.actions,
            (Some(_), PlainRequirement::Admin) => return DecidingRule::NotAdmin,
            // A plain admin account is unrestricted only if it lists no `topicPerms` or `groupPerms`.
            (Some(permissions), _) if account.admin && !permissions.has_named_permissions() => {
                return DecidingRule::Admin;
            }
            (Some(_), PlainRequirement::Permission(Permission::PUB))
                if right.target == Target::Topic(TRACE_TOPIC) =>
            {
                return DecidingRule::TraceTopic;
            }
            (Some(_), PlainRequirement::Permission(permission)) => actions_of(permission),
        };
        let (kind, name) = match right.target {
            Target::Topic(name) => (ResourceKind::Topic, name),
            Target::Group(name) => (ResourceKind::Group, name),
            Target::Cluster => (ResourceKind::Cluster, &*self.user_settings.cluster),
        };
        let rule_for = |actions| {
            let query = AccessQuery {
                kind,
                name,
                actions,
            };
            let (query, found) = account.policies.decide(query, addresses);
            DecidingRule::Policies(query, found)
        };
        let rule = rule_for(actions);
        // Any one of a right's actions suffices, but `rule_for` may refuse because of a Deny on just one of them. A
        // consumer who is denied only Pub could then not query the topic's route. So for a user, a route query (`Use`:
        // Pub or Sub) is tried again with each action alone, and an offset commit (Sub or Update) with Sub alone.
        let is_route_or_commit =
            actions == AccessLevel::Use.actions() || actions == AccessLevel::Commit.actions();
        if rule.allows() || account.plain.is_some() || !is_route_or_commit {
            return rule;
        }
        [Actions::PUB, Actions::SUB]
            .into_iter()
            .filter(|action| actions.intersects(*action))
            .map(rule_for)
            .find(DecidingRule::allows)
            .unwrap_or(rule)
    }

    /// The addresses to match policies against. Any client can pose as a proxy and claim a false address, so the peer's
    /// address is included unless the peer is a trusted proxy. A single address is returned twice.
    fn possible_client_addresses(&self, origin: RequestOrigin) -> [IpAddr; 2] {
        let mut trusted = self.user_settings.trusted_proxies.iter();
        match origin.proxied_client() {
            Some(client) if trusted.any(|network| network.contains(origin.peer)) => [client; 2],
            Some(client) => [client, origin.peer],
            None => [origin.peer; 2],
        }
    }

    fn is_admin_code_granted(&self, code: i32, name: &str) -> bool {
        self.grants
            .iter()
            .any(|(granted_code, account)| *granted_code == code && account == name)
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
    fn build_denial(&self, name: &str, request_code: i32, failure: CheckFailure<'_>) -> Denied {
        let code = self.refusal_code(name);
        let reason = if code == AclError::CODE {
            failure.to_plain_error(name, request_code).to_string()
        } else {
            failure.to_user_error_text(name, request_code)
        };
        Denied { code, reason }
    }
}

/// Variants of the checks for a request that a gateway may have relayed. `gateway_client` is the client address that
/// the gateway reported.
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

    /// Identifies the sender of a request, without refusing an unknown account or a wrong signature.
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
            .map_err(|failure| self.build_denial(name, request.code, failure))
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
        let caller = self.resolve_caller(request.origin(gateway_client), name, is_signed);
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
        let admin_right_if_needed = self
            .admin_codes
            .binary_search(&request.code)
            .map(|_| Right::ADMIN);
        let rights = admin_right_if_needed
            .into_iter()
            .chain(needs.into_iter().map(right_of));
        self.evaluate(&self.rules.load(), origin, name, is_signed, rights)
            .map_err(|failure| failure.to_plain_error(name, request.code))
            .inspect_err(|error| self.refusals.log_request(name, origin, &error.to_string()))
    }

    fn sender_via(&self, command: &Command, source: Source) -> Caller {
        let request = Request {
            code: command.code,
            fields: || command.ext.iter(),
            body: &command.body,
            peer: source.peer,
        };
        let (name, is_signed) = request.credentials();
        self.resolve_caller(RequestOrigin::new(command.code, source), name, is_signed)
    }
}
