//! Receives a pull: checks it, and then reads and answers, or holds it until there are messages.

use std::time::{Duration, Instant};

use minimq_protocol::Command;
use minimq_protocol::code::response;
use minimq_protocol::sys_flag::pull as pull_flag;
use minimq_store::{Blocking, ReadError};

use crate::offset::Reader;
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
    let (mut plan, mut header) = match checked {
        Ok(checked) => checked,
        Err(refusal) => return cx.reply(id, Err(refusal)),
    };
    plan.connection = cx.answers.connection().id();
    if cx.broker.new_queues.is_stale(
        (&plan.group, plan.connection),
        &plan.topic,
        plan.queue_id,
        plan.offset,
    ) {
        header.commit_offset = 0;
    }
    let commits = pull_flag::has(header.sys_flag, pull_flag::COMMIT_OFFSET);
    let may_wait = pull_flag::has(header.sys_flag, pull_flag::SUSPEND);
    // Tools neither commit nor wait, and must get the offset that they ask for.
    if commits || may_wait {
        let (group, topic, queue_id) = (header.consumer_group, header.topic, header.queue_id);
        let (rewinds, connection) = (&cx.broker.rewinds, plan.connection);
        let reader = Reader {
            group,
            connection: (!commits).then_some(connection),
            topic,
            queue_id,
        };
        plan.offset = rewinds.checked(reader, plan.offset);
        header.commit_offset = rewinds.checked(reader, header.commit_offset);
        rewinds.informs(group, connection, topic, queue_id);
    }
    if commits && !config.is_slave() {
        // The group is not kept from reading by a table that is full.
        let _ = cx.broker.commit_offset(
            header.consumer_group,
            header.topic,
            header.queue_id,
            header.commit_offset,
        );
    }
    let timeout = if config.broker.long_polling_enable {
        header.suspend_timeout_millis
    } else {
        config.broker.short_polling_time_mills
    };
    let timeout = Duration::from_millis(timeout.clamp(0, 600_000) as u64);
    if plan.takes_turns(cx.broker, &config) {
        tokio::spawn(plan.read_in_turn(cx.broker.clone(), cx.answers.later(id)));
        return;
    }
    match plan.read(cx.broker, Blocking::Refused) {
        Ok(got) if may_wait && plan.code_of(got.result.status) == response::PULL_NOT_FOUND => {
            let held = Held::new(plan, cx.answers.later(id).held(), Instant::now() + timeout);
            cx.broker.hold(held, &config);
        }
        Ok(got) if plan.needs_verdicts(cx.broker, &got) => {
            plan.respond(cx.broker, cx.answers.later(id), got)
        }
        Ok(got) => {
            let (code, header) = plan.answer(cx.broker, &config, &got);
            let remark = Some(status_name(got.result.status));
            cx.answers
                .answer_head(id, code, remark, Some(&header), &got.records);
        }
        needs_disk @ Err(ReadError::WouldBlock) => {
            plan.respond_or_read_from_disk(cx.broker, cx.answers.later(id), needs_disk)
        }
        Err(error) => cx.reply(id, Err(unreadable(&error))),
    }
}
