//! Whether servers can do their jobs, as they say it themselves.

use std::collections::BTreeMap;

use minimq_client::Error;
use minimq_protocol::Command;
use minimq_protocol::code::request;
use minimq_protocol::internal::health::{Impact, Problem, ProblemKind, ProblemList};

use super::answers::refusal;
use crate::connection::context::Context;
use crate::failure::cause::is_denied;
use crate::output::report::Colour;

pub(crate) const NEEDS_ACCOUNT: &str = "it answers, but its state needs an admin account: give one with --access-key and MINIMQ_SECRET_KEY";

/// The state of a server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Health {
    /// It has answered, with this list of its problems.
    Reported(ProblemList),
    /// It has access control, and does not tell this account.
    NeedsAccount,
    Away(String),
}

impl Health {
    /// From a broker's answer to request 28.
    pub(crate) fn of_broker(figures: &Result<BTreeMap<String, String>, Error>) -> Self {
        match figures {
            Ok(figures) => Self::Reported(ProblemList::from_fields(|key| {
                figures.get(key).map(String::as_str)
            })),
            Err(error) if is_denied(error) => Self::NeedsAccount,
            Err(error) if error.code().is_some() => {
                Self::Reported(ProblemList::of_trouble(Some(error.to_string())))
            }
            Err(error) => Self::Away(error.to_string()),
        }
    }

    pub(crate) async fn of_filter_server(cx: &Context, addr: &str) -> Self {
        let request = Command::request(request::GET_FILTER_STATS);
        Self::of_answer(addr, &cx.admin.raw(addr, request).await)
    }

    /// From the fields of a name server's or a filter server's answer.
    pub(super) fn of_answer(addr: &str, answer: &Result<Command, Error>) -> Self {
        match answer {
            Ok(answer) if is_denied(&refusal(addr, answer)) => Self::NeedsAccount,
            Ok(answer) => Self::Reported(ProblemList::from_fields(|name| answer.ext.get(name))),
            Err(error) => Self::Away(error.to_string()),
        }
    }

    pub(crate) fn word(&self) -> &'static str {
        match self {
            Self::Reported(_) if self.is_well() => "OK",
            Self::Reported(_) => "TROUBLE",
            Self::NeedsAccount => "NEEDS ACCOUNT",
            Self::Away(_) => "AWAY",
        }
    }

    pub(crate) fn colour(&self) -> Option<Colour> {
        match self {
            Self::Reported(_) if self.is_well() => self.warnings().next().map(|_| Colour::Yellow),
            Self::NeedsAccount => Some(Colour::Yellow),
            Self::Reported(_) | Self::Away(_) => Some(Colour::Red),
        }
    }

    /// Why it cannot do its job, or was not examined, in one line.
    pub(crate) fn reason(&self) -> Option<String> {
        match self {
            Self::Reported(list) => {
                let reasons = Vec::from_iter(list.failures().map(|problem| &*problem.reason));
                (!reasons.is_empty()).then(|| reasons.join("; "))
            }
            Self::Away(why) => Some(why.clone()),
            Self::NeedsAccount => Some(NEEDS_ACCOUNT.to_owned()),
        }
    }

    pub(crate) fn problems(&self) -> &[Problem] {
        match self {
            Self::Reported(list) => &list.problems,
            Self::NeedsAccount | Self::Away(_) => &[],
        }
    }

    /// The reason, if its disk keeps it from being ready.
    pub(crate) fn disk_failure(&self) -> Option<&str> {
        let is_it = |problem: &&Problem| {
            (problem.kind, problem.impact) == (ProblemKind::Disk, Impact::NotReady)
        };
        Some(&self.problems().iter().find(is_it)?.reason)
    }

    pub(crate) fn warnings(&self) -> impl Iterator<Item = &Problem> {
        self.problems()
            .iter()
            .filter(|problem| problem.impact == Impact::Warning)
    }

    /// Whether it does its whole job. It may have warnings.
    pub(crate) fn is_well(&self) -> bool {
        self.reason().is_none()
    }

    pub(crate) fn is_away(&self) -> bool {
        matches!(self, Self::Away(_))
    }
}
