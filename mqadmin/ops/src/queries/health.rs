//! A server's health, as the server itself reports it in the answer to a status request.

use std::collections::BTreeMap;

use minimq_client::Error;
use minimq_protocol::Command;
use minimq_protocol::code::request;
use minimq_protocol::report::health::{Impact, Problem, ProblemKind, ProblemList};

use super::answers::refusal;
use crate::connection::context::Context;
use crate::failure::cause::is_denied;
use crate::output::report::Colour;

pub const NEEDS_ACCOUNT: &str = "it answers, but its state needs an admin account";

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Health {
    Reported(ProblemList),
    /// Access control has refused the status request.
    NeedsAccount,
    /// Holds the reason why the server did not answer.
    Unreachable(String),
}

impl Health {
    pub fn of_broker(stats: &Result<BTreeMap<String, String>, Error>) -> Self {
        match stats {
            Ok(stats) => Self::Reported(ProblemList::from_fields(|key| {
                stats.get(key).map(String::as_str)
            })),
            Err(error) if is_denied(error) => Self::NeedsAccount,
            // The broker has answered with an error code, so it is reachable.
            Err(error) if error.code().is_some() => {
                Self::Reported(ProblemList::from_reason(Some(error.to_string())))
            }
            Err(error) => Self::Unreachable(error.to_string()),
        }
    }

    pub async fn of_filter_server(cx: &Context, addr: &str) -> Self {
        let request = Command::request(request::GET_FILTER_STATS);
        Self::of_answer(addr, &cx.admin.raw(addr, request).await)
    }

    /// Reads the health from the header fields of a name server's or filter server's status answer.
    pub(super) fn of_answer(addr: &str, answer: &Result<Command, Error>) -> Self {
        match answer {
            Ok(answer) if is_denied(&refusal(addr, answer)) => Self::NeedsAccount,
            Ok(answer) => Self::Reported(ProblemList::from_fields(|name| answer.ext.get(name))),
            Err(error) => Self::Unreachable(error.to_string()),
        }
    }

    pub fn label(&self) -> &'static str {
        match self {
            Self::Reported(_) if self.is_healthy() => "OK",
            Self::Reported(_) => "TROUBLE",
            Self::NeedsAccount => "NEEDS ACCOUNT",
            Self::Unreachable(_) => "AWAY",
        }
    }

    pub fn colour(&self) -> Option<Colour> {
        match self {
            Self::Reported(_) if self.is_healthy() => {
                let has_warnings = self.warnings().next().is_some();
                has_warnings.then_some(Colour::Yellow)
            }
            Self::NeedsAccount => Some(Colour::Yellow),
            Self::Reported(_) | Self::Unreachable(_) => Some(Colour::Red),
        }
    }

    /// One line on why the server is unhealthy or was not examined. `None` if it is healthy.
    pub fn reason(&self) -> Option<String> {
        match self {
            Self::Reported(list) => {
                let reasons = Vec::from_iter(list.failures().map(|problem| &*problem.reason));
                (!reasons.is_empty()).then(|| reasons.join("; "))
            }
            Self::Unreachable(why) => Some(why.clone()),
            Self::NeedsAccount => Some(format!("{NEEDS_ACCOUNT} (--access-key, --secret-key)")),
        }
    }

    pub fn problems(&self) -> &[Problem] {
        match self {
            Self::Reported(list) => &list.problems,
            Self::NeedsAccount | Self::Unreachable(_) => &[],
        }
    }

    /// The reason, if a disk problem keeps the server from being ready.
    pub fn disk_failure(&self) -> Option<&str> {
        let is_disk_failure = |problem: &&Problem| {
            (problem.kind, problem.impact) == (ProblemKind::Disk, Impact::NotReady)
        };
        Some(&self.problems().iter().find(is_disk_failure)?.reason)
    }

    pub fn warnings(&self) -> impl Iterator<Item = &Problem> {
        self.problems()
            .iter()
            .filter(|problem| problem.impact == Impact::Warning)
    }

    /// Whether the server has answered and reports nothing worse than warnings.
    pub fn is_healthy(&self) -> bool {
        self.reason().is_none()
    }

    pub fn is_unreachable(&self) -> bool {
        matches!(self, Self::Unreachable(_))
    }
}
