//! Requests about roles and replication: promoting a slave, handing over the master's role, and the replication status.
//!
//! An operator sends `elect_master` to a slave. That slave, the successor, then sends `hand_over` requests to the old
//! master, each with one step:
//!
//! 1. `pause`: the master stops accepting sends, and answers with the end of its log. The successor copies the log up
//!    to there.
//! 2. `stepDown`: the master becomes the successor's slave. If the successor cannot catch up, it sends `resume`
//!    instead, which ends the pause.
//!
//! Two other steps tell a master that it has already been replaced, and must become a slave: `follow` after an
//! operator's promotion without a handover, and `elected` after an election by the name servers.

use std::sync::Arc;
use std::time::Duration;

use minimq_protocol::Command;
use minimq_protocol::header::{
    ElectMasterRequest, ElectMasterResponse, HandOverRequest, HandOverResponse,
};

use crate::base::{Refusal, spawn};
use crate::config::BrokerRole;
use crate::ha::{AssignedRole, CATCH_UP_TIMEOUT, Event, MasterAddresses};
use crate::services::Broker;

use super::context::{Handled, RequestContext, success};

/// The longest pause of sends during a handover: twice the time that the successor gets for catching up.
const HANDOVER_PAUSE: Duration = Duration::from_secs(CATCH_UP_TIMEOUT.as_secs() * 2);

pub(crate) fn hand_over(cx: &mut RequestContext<'_, '_>, command: Command) -> Result<(), Refusal> {
    let responder = cx.audited_responder(&command);
    let broker = cx.broker.clone();
    spawn(async move {
        let handled = apply_handover_step(&broker, &command).await;
        responder.respond(handled);
    });
    Ok(())
}

/// Runs on the old master. Applies the role change that the step asks for, and answers with the end offset of the log.
pub(crate) async fn apply_handover_step(broker: &Arc<Broker>, command: &Command) -> Handled {
    let header: HandOverRequest<'_> = command.header()?;
    if header.broker_name != broker.identity.name {
        return Err(Refusal::error(format!(
            "this is a broker {}, not {}",
            broker.identity.name, header.broker_name
        )));
    }
    let master = MasterAddresses {
        log: header.ha_server_addr.to_owned(),
        clients: header.master_addr.to_owned(),
    };
    // `header.elected` is the new master's epoch in the step "elected", and the time of the promotion in the other
    // steps.
    let event = match header.step {
        "pause" => Event::Pause {
            time: HANDOVER_PAUSE,
            successor_address: master.clients,
        },
        "resume" => Event::Resume,
        "stepDown" | "follow" => Event::Yield {
            role: AssignedRole {
                elected_at_ms: header.elected,
                role: BrokerRole::Slave,
                id: header.broker_id,
                master: Some(master),
                replaced: None,
            },
            after_pause: header.step == "stepDown",
        },
        "elected" => Event::Replaced {
            epoch: header.elected,
            id: header.broker_id,
            master,
        },
        step => {
            return Err(Refusal::error(format!(
                "step is \"{step}\", expected pause, resume, stepDown, follow or elected"
            )));
        }
    };
    broker.replication.change_role(event).await?;
    let log_end = broker.store.log_store().settled_end().get();
    Ok(success(command).with_header(&HandOverResponse { log_end }))
}

pub(crate) fn elect_master(
    cx: &mut RequestContext<'_, '_>,
    command: Command,
) -> Result<(), Refusal> {
    let force = command.header::<ElectMasterRequest>()?.force;
    let responder = cx.audited_responder(&command);
    let broker = cx.broker.clone();
    // The promotion continues even if the caller disconnects.
    spawn(async move {
        match broker.replication.become_master(force).await {
            Ok(elected) => {
                let header = ElectMasterResponse {
                    broker_role: elected.role.text(),
                    log_end: elected.log_end,
                    old_master: elected.old_master.as_deref(),
                    handed_over: elected.handed_over,
                };
                responder.respond(Ok(success(&command).with_header(&header)));
            }
            Err(refusal) => {
                tracing::warn!("this broker does not become master: {}", refusal.remark);
                responder.respond(Err(Refusal::new(refusal.code, refusal.remark)));
            }
        }
    });
    Ok(())
}

pub(super) fn status(broker: &Arc<Broker>, request: &Command) -> Handled {
    Ok(success(request).with_body(broker.replication.status().to_wire()))
}
