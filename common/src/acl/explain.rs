//! The server side of `mqadmin user check`: reports whether an account may perform an action, and which rule decides
//! that.

use std::net::IpAddr;

use minimq_protocol::body::AccessVerdict;
use minimq_protocol::header::CheckAccessRequest;

use super::AccessControl;
use super::check::DecidingRule;
use super::entry::{ResourceKind, ResourcePattern, keyword_of, parse_keyword};
use super::level::is_internal_topic;
use super::permission::Permission;
use super::policy::POLICY_TYPES;
use super::right::{Actions, PlainRequirement, Right, Target};
use super::rules::Account;

impl AccessControl {
    /// Evaluates an action as if the account had signed a request for it.
    ///
    /// # Errors
    /// The action, resource or address is invalid.
    pub fn explain(&self, request: &CheckAccessRequest<'_>) -> Result<AccessVerdict, String> {
        let pattern = ResourcePattern::parse(request.resource)?;
        let right = self.right_for(
            parse_keyword("action", request.action, &Actions::NAMED)?,
            &pattern,
        )?;
        let address = request.source_ip.map(str::parse::<IpAddr>).transpose();
        let address = address.map_err(|_| "sourceIp is wrong: expected one IP address")?;
        let rules = self.rules.load();
        if address.is_some_and(|address| rules.white_list.matches(address)) {
            return Ok(verdict(
                true,
                "the address is in globalWhiteRemoteAddresses",
            ));
        }
        let name = request.username;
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
        let deciding_rule = self.deciding_rule(account, right, address.as_slice());
        let mut rule = describe(account, &deciding_rule);
        // Without a source address, entries that are limited to certain networks cannot match. Tell the operator if
        // such an entry covers the resource.
        if let DecidingRule::Policies(query, _) = deciding_rule
            && address.is_none()
            && account.policies.entries().any(|entry| {
                !entry.networks.is_empty() && entry.pattern.covers(query.kind, query.name)
            })
        {
            rule.push_str("; entries with addresses count only if you give --sourceIp");
        }
        Ok(verdict(deciding_rule.allows(), &rule))
    }

    /// The right that `actions` need on the resource. `pattern` must name exactly one resource, so a prefix is an
    /// error.
    fn right_for<'p>(
        &self,
        actions: Actions,
        pattern: &'p ResourcePattern,
    ) -> Result<Right<'p>, String> {
        let cluster = &self.user_settings.cluster;
        let target = match pattern.kind.filter(|_| !pattern.is_prefix) {
            Some(ResourceKind::Topic) if is_internal_topic(&pattern.name) => {
                return Ok(Right::ADMIN);
            }
            Some(ResourceKind::Topic) => Target::Topic(&pattern.name),
            Some(ResourceKind::Group) => Target::Group(&pattern.name),
            // The server's cluster name is a setting of ACL 2.0. If ACL 2.0 is off, any name is accepted.
            Some(ResourceKind::Cluster) if !self.has_users || *pattern.name == **cluster => {
                Target::Cluster
            }
            Some(ResourceKind::Cluster) => {
                return Err(format!("this broker belongs to Cluster:{cluster}"));
            }
            _ => {
                return Err(format!(
                    "{pattern} is not one topic, group or cluster: name one, as in Topic:Orders"
                ));
            }
        };
        let plain = match (target, actions) {
            (Target::Cluster, _) => PlainRequirement::Admin,
            (_, Actions::PUB) => PlainRequirement::Permission(Permission::PUB),
            (Target::Topic(_), Actions::GET | Actions::LIST) => {
                PlainRequirement::Permission(Permission::ANY)
            }
            (_, Actions::SUB | Actions::GET | Actions::LIST) => {
                PlainRequirement::Permission(Permission::SUB)
            }
            _ => PlainRequirement::Admin,
        };
        Ok(Right {
            target,
            actions,
            plain,
        })
    }
}

fn describe(account: &Account, deciding_rule: &DecidingRule<'_>) -> String {
    let is_plain = account.plain.is_some();
    match deciding_rule {
        DecidingRule::Admin if is_plain => "it is an admin account".to_owned(),
        DecidingRule::Admin => "it is a Super user".to_owned(),
        DecidingRule::NotAdmin if is_plain => "this needs an admin account".to_owned(),
        DecidingRule::NotAdmin => "this needs a Super user".to_owned(),
        DecidingRule::AuthorizationOff => "authorizationEnabled=false".to_owned(),
        DecidingRule::TraceTopic => "every account may send traces".to_owned(),
        DecidingRule::Policies(query, found) => match (&account.plain, found) {
            (Some(permissions), _) => permissions.line_for(query.kind, query.name),
            (None, Some((policy, entry))) => {
                format!("{} entry: {entry}", keyword_of(policy, &POLICY_TYPES))
            }
            (None, None) => format!(
                "no entry fits {}",
                ResourcePattern::named(query.kind, query.name)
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
