//! Whether servers can do their jobs, as they say it themselves.

use std::collections::BTreeMap;

use minimq_client::Error;
use minimq_protocol::Command;
use minimq_protocol::code::request;
use minimq_protocol::header::TROUBLE;

use crate::cause::is_denied;
use crate::context::Context;
use crate::report::Colour;

/// The state of a server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Health {
    Well,
    /// With the server's own reason.
    Trouble(String),
    /// It has access control, and does not tell this account.
    NeedsAccount,
    Away(String),
}

impl Health {
    /// From a broker's answer to request 28.
    pub(crate) fn of_broker(figures: &Result<BTreeMap<String, String>, Error>) -> Self {
        match figures {
            Ok(figures) => figures
                .get(TROUBLE)
                .cloned()
                .map_or(Self::Well, Self::Trouble),
            Err(error) if is_denied(error) => Self::NeedsAccount,
            Err(error) if error.code().is_some() => Self::Trouble(error.to_string()),
            Err(error) => Self::Away(error.to_string()),
        }
    }

    pub(crate) async fn of_name_server(cx: &Context, addr: &str) -> Self {
        Self::ask(cx, addr, request::GET_NAMESRV_CONFIG).await
    }

    pub(crate) async fn of_filter_server(cx: &Context, addr: &str) -> Self {
        Self::ask(cx, addr, request::GET_FILTER_STATS).await
    }

    async fn ask(cx: &Context, addr: &str, code: i32) -> Self {
        match cx.admin.raw(addr, Command::request(code)).await {
            Ok(answer) if is_denied(&refusal(addr, &answer)) => Self::NeedsAccount,
            Ok(answer) => answer
                .ext
                .get(TROUBLE)
                .map_or(Self::Well, |why| Self::Trouble(why.to_owned())),
            Err(error) => Self::Away(error.to_string()),
        }
    }

    pub(crate) fn word(&self) -> &'static str {
        match self {
            Self::Well => "OK",
            Self::Trouble(_) => "TROUBLE",
            Self::NeedsAccount => "NEEDS ACCOUNT",
            Self::Away(_) => "AWAY",
        }
    }

    pub(crate) fn colour(&self) -> Option<Colour> {
        match self {
            Self::Well => None,
            Self::NeedsAccount => Some(Colour::Yellow),
            Self::Trouble(_) | Self::Away(_) => Some(Colour::Red),
        }
    }

    pub(crate) fn reason(&self) -> Option<&str> {
        match self {
            Self::Well => None,
            Self::Trouble(why) | Self::Away(why) => Some(why),
            Self::NeedsAccount => Some(
                "it answers, but its state needs an admin account: give one with --access-key and MINIMQ_SECRET_KEY",
            ),
        }
    }

    pub(crate) fn is_away(&self) -> bool {
        matches!(self, Self::Away(_))
    }
}

fn refusal(addr: &str, answer: &Command) -> Error {
    Error::Refused {
        addr: addr.to_owned(),
        code: answer.code,
        remark: answer.remark().to_owned(),
    }
}
