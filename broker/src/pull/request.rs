//! Receives a pull: checks it, and then reads and answers, or holds it until there are messages.

use std::time::{Duration, Instant};

use minimq_protocol::Command;
use minimq_protocol::code::response;
use minimq_protocol::sys_flag::pull as pull_flag;
use minimq_store::{Blocking, ReadError};

use crate::request::RequestContext;

use super::check::checked;
use super::held::Held;
use super::read::{status_name, unreadable};

/// Code 11 and 361.
pub fn pull(cx: &mut RequestContext<'_, '_>, command: Command) {
    let id = command.id();
    let config = cx.broker.config.to_arc();
    let peer = cx.answers.connection().peer();
    let checked = checked(cx.broker, &mut cx.session.gets, peer, &command, &config);
    let (plan, header) = match checked {
        Ok(checked) => checked,
        Err(refusal) => return cx.reply(id, Err(refusal)),
    };
    let commits = pull_flag::has(header.sys_flag, pull_flag::COMMIT_OFFSET) && !config.is_slave();
    if commits {
        // The group is not kept from reading by a table that is full.
        let _ = cx.broker.commit_offset(
            header.consumer_group,
            header.topic,
            header.queue_id,
            header.commit_offset,
        );
    }
    let may_wait = pull_flag::has(header.sys_flag, pull_flag::SUSPEND);
    let timeout = if config.broker.long_polling_enable {
        header.suspend_timeout_millis
    } else {
        config.broker.short_polling_time_mills
    };
    let timeout = Duration::from_millis(timeout.clamp(0, 600_000) as u64);
    match plan.read(cx.broker, Blocking::Refused) {
        Ok(got) if may_wait && plan.code_of(got.result.status) == response::PULL_NOT_FOUND => {
            let held = Held::new(plan, cx.answers.later(id).held(), Instant::now() + timeout);
            cx.broker.hold(held, &config);
        }
        Ok(got) => {
            let (code, header) = plan.answer(cx.broker, &config, &got);
            let remark = Some(status_name(got.result.status));
            cx.answers
                .answer_head(id, code, remark, Some(&header), &got.records);
        }
        Err(ReadError::WouldBlock) => {
            let responder = cx.answers.later(id);
            let broker = cx.broker.clone();
            tokio::task::spawn_blocking(move || plan.read_and_respond(&broker, responder));
        }
        Err(error) => cx.reply(id, Err(unreadable(&error))),
    }
}
