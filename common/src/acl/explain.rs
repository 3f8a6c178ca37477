//! `mqadmin aclCheck`: whether an account may do something, and by which rule.

use std::net::IpAddr;

use minimq_protocol::body::AccessVerdict;
use minimq_protocol::header::CheckAccessRequest;

use super::AccessControl;
use super::check::Ruling;
use super::entry::{Kind, Pattern, name_of, one_of};
use super::level::is_internal_topic;
use super::permission::Permission;
use super::policy::POLICY_TYPES;
use super::right::{Actions, Plain, Right, Target};
use super::rules::Account;

impl AccessControl {
    /// Judges an action as if the account had signed a request for it.
    ///
    /// # Errors
    /// The action, resource or address cannot be read.
    pub fn explain(&self, asked: &CheckAccessRequest<'_>) -> Result<AccessVerdict, String> {
        let pattern = Pattern::parse(asked.resource)?;
        let right = self.right_for(one_of("action", asked.action, &Actions::NAMED)?, &pattern)?;
        let address = asked.source_ip.map(str::parse::<IpAddr>).transpose();
        let address = address.map_err(|_| "sourceIp is wrong: expected one IP address")?;
        let rules = self.rules.load();
        if address.is_some_and(|address| rules.white_list.matches(address)) {
            return Ok(verdict(
                true,
                "the address is in globalWhiteRemoteAddresses",
            ));
        }
        let name = asked.username;
        let account = rules
            .accounts
            .get(name)
            .or_else(|| rules.accounts.get(name.strip_prefix("User:")?));
        let Some(account) = account else {
            return Ok(verdict(false, "there is no such user"));
        };
        if !account.is_enabled {
            return Ok(verdict(false, "the user is disabled"));
        }
        if address.is_some_and(|address| account.white_list.matches(address)) {
            return Ok(verdict(
                true,
                "the address is in the account's whiteRemoteAddress",
            ));
        }
        let ruling = self.ruling(account, right, address.as_slice());
        let mut rule = describe(account, &ruling);
        if let Ruling::Policies(question, _) = ruling
            && address.is_none()
            && account.policies.entries().any(|entry| {
                !entry.networks.is_empty() && entry.pattern.covers(question.kind, question.name)
            })
        {
            rule.push_str("; entries with addresses count only if you give --sourceIp");
        }
        Ok(verdict(ruling.allows(), &rule))
    }

    fn right_for<'p>(&self, actions: Actions, pattern: &'p Pattern) -> Result<Right<'p>, String> {
        let cluster = &self.user_settings.cluster;
        let target = match pattern.kind.filter(|_| !pattern.is_prefix) {
            Some(Kind::Topic) if is_internal_topic(&pattern.name) => return Ok(Right::ADMIN),
            Some(Kind::Topic) => Target::Topic(&pattern.name),
            Some(Kind::Group) => Target::Group(&pattern.name),
            Some(Kind::Cluster) if !self.has_users || *pattern.name == **cluster => Target::Cluster,
            Some(Kind::Cluster) => return Err(format!("this broker belongs to Cluster:{cluster}")),
            _ => {
                return Err(format!(
                    "{pattern} is not one topic, group or cluster: name one, as in Topic:Orders"
                ));
            }
        };
        let plain = match (target, actions) {
            (Target::Cluster, _) => Plain::Admin,
            (_, Actions::PUB) => Plain::Permission(Permission::PUB),
            (Target::Topic(_), Actions::GET | Actions::LIST) => Plain::Permission(Permission::ANY),
            (_, Actions::SUB | Actions::GET | Actions::LIST) => Plain::Permission(Permission::SUB),
            _ => Plain::Admin,
        };
        Ok(Right {
            target,
            actions,
            plain,
        })
    }
}

fn describe(account: &Account, ruling: &Ruling<'_>) -> String {
    let is_plain = account.plain.is_some();
    match ruling {
        Ruling::Admin if is_plain => "it is an admin account".to_owned(),
        Ruling::Admin => "it is a Super user".to_owned(),
        Ruling::NotAdmin if is_plain => "this needs an admin account".to_owned(),
        Ruling::NotAdmin => "this needs a Super user".to_owned(),
        Ruling::AuthorizationOff => "authorizationEnabled=false".to_owned(),
        Ruling::TraceTopic => "every account may send traces".to_owned(),
        Ruling::Policies(question, found) => match (&account.plain, found) {
            (Some(permissions), _) => permissions.line_for(question.kind, question.name),
            (None, Some((policy, entry))) => {
                format!("{} entry: {entry}", name_of(policy, &POLICY_TYPES))
            }
            (None, None) => format!(
                "no entry fits {}",
                Pattern::named(question.kind, question.name)
            ),
        },
    }
}

fn verdict(allowed: bool, rule: &str) -> AccessVerdict {
    let mut verdict = AccessVerdict::default();
    verdict.allowed = allowed;
    verdict.rule = rule.to_owned();
    verdict
}
