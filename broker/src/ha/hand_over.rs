//! A master becomes a slave, because another broker takes its place (`mqadmin electMaster`).

use std::sync::Arc;
use std::time::{Duration, Instant};

use minimq_protocol::Command;
use minimq_protocol::header::{HandOverRequest, HandOverResponse};
use minimq_store::Refusal as Shut;

use crate::broker::Broker;
use crate::config::BrokerRole;
use crate::request::{Refusal, RequestContext, success};

use super::elect::CATCH_UP;
use super::master::Places;
use super::role::AssignedRole;

/// How long sends stay paused while the master waits for a slave to take over.
const PAUSE: Duration = Duration::from_secs(CATCH_UP.as_secs() * 2);

/// Code 31024.
pub(crate) fn hand_over(cx: &mut RequestContext<'_, '_>, command: Command) {
    let responder = cx.answers.later(command.id());
    let broker = cx.broker.clone();
    tokio::spawn(async move {
        let done = match command.header::<HandOverRequest<'_>>() {
            Ok(header) => broker.change_for(&header).await,
            Err(error) => Err(error.into()),
        };
        match done {
            Ok((log_end, is_over)) => {
                responder.respond(success(&command).with_header(&HandOverResponse { log_end }));
                if is_over {
                    // The next start follows the new master.
                    broker.start_again.cancel();
                }
            }
            Err(refusal) => responder.refuse(refusal.code, &refusal.remark),
        }
    });
}

impl Broker {
    /// Runs one step of the handover. Returns the end of the log, and whether this broker must restart as a slave.
    async fn change_for(
        self: &Arc<Self>,
        header: &HandOverRequest<'_>,
    ) -> Result<(i64, bool), Refusal> {
        if header.broker_name != self.identity.name {
            return Err(Refusal::error(format!(
                "this is a broker {}, not {}",
                self.identity.name, header.broker_name
            )));
        }
        if let Some(elections) = &self.elections {
            return self.is_replaced(elections, header);
        }
        let _one_at_a_time = self.role.changing.lock().await;
        let log_store = self.store.log_store();
        if self.config.get().is_slave() {
            // This broker has already stepped down, and its answer was lost.
            return Ok((log_store.settled_end().get(), false));
        }
        match header.step {
            "pause" => {
                self.pause(header.master_addr);
                return Ok((log_store.settled_end().get(), false));
            }
            "resume" => {
                self.resume();
                return Ok((log_store.settled_end().get(), false));
            }
            "stepDown" if self.role.paused.lock().is_none() => {
                return Err(Refusal::error(format!(
                    "it has waited for {PAUSE:?}, and takes messages again"
                )));
            }
            "follow"
                if self
                    .role
                    .assigned()
                    .is_some_and(|own| own.elected >= header.elected) =>
            {
                return Err(Refusal::error("it was elected later"));
            }
            "stepDown" | "follow" => {}
            step => {
                return Err(Refusal::error(format!(
                    "step is \"{step}\", expected pause, resume, stepDown or follow"
                )));
            }
        }
        let assigned = AssignedRole {
            elected: header.elected,
            role: BrokerRole::Slave,
            id: header.broker_id,
            master: Some(Places {
                log: header.ha_server_addr.to_owned(),
                clients: header.master_addr.to_owned(),
            }),
            replaced: None,
        };
        self.shut_for(header.master_addr);
        if let Err(error) = self.role.assign(assigned, &self.config) {
            self.resume();
            return Err(Refusal::error(error.to_string()));
        }
        tracing::warn!(
            "the broker at {} is master in the place of this one, which starts again as its slave",
            header.master_addr
        );
        Ok((log_store.settled_end().get(), true))
    }

    /// Pauses sends.
    fn pause(self: &Arc<Self>, new_master: &str) {
        let until = Instant::now() + PAUSE;
        *self.role.paused.lock() = Some(until);
        self.shut_for(new_master);
        let broker = self.clone();
        self.tasks.spawn(async move {
            tokio::select! {
                () = broker.stopping.cancelled() => return,
                () = tokio::time::sleep_until(until.into()) => {}
            }
            let _one_at_a_time = broker.role.changing.lock().await;
            if *broker.role.paused.lock() == Some(until) && !broker.config.get().is_slave() {
                tracing::warn!(
                    "no slave has taken the place of this master: it takes messages again"
                );
                broker.resume();
            }
        });
    }

    fn resume(&self) {
        *self.role.paused.lock() = None;
        self.store.log_store().gate().set_slave(None);
    }

    /// Refuses sends with a code that makes producers retry.
    pub(super) fn shut_for(&self, new_master: &str) {
        self.store.log_store().gate().set_slave(Some(Shut {
            path: self.config.get().store.store_path_root_dir.clone(),
            reason: format!("the broker at {new_master} becomes master in the place of this one"),
            until_restart: false,
        }));
    }
}
