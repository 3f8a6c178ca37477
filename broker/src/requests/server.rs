//! Connects the broker to the remoting server: checks each request's rights, and dispatches it to its handler.
//!
//! One socket read can contain many requests. For each read the server calls `begin_of_read`, then `take_frame` or
//! `request` for each frame, then `end_of_read`, and finally `answers_written`. Most requests are handled at once. The
//! connection's `Session` collects the others, and `end_of_read` serves them in this order:
//!
//! 1. `awaiting_catalog`: requests that arrive before the broker has caught up with the catalog.
//! 2. `after_sends`: *queued* requests, which must take effect after the sends before them.
//! 3. `sends`, which are appended to the log together.
//! 4. `forwarded`: requests that a slave passes on to its master.
//!
//! Before the broker serves a collected request, it calls `answers_to`, so that the latency metrics attribute the
//! answer to the right request code.

use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use minimq_common::acl::Rights;
use minimq_protocol::Command;
use minimq_protocol::code::traits::{Trait, untruncated_code};
use minimq_protocol::code::{request, response};
use minimq_protocol::header::fingerprint::FINGERPRINT_FIELD;
use minimq_protocol::header::{SDK_PASSED_ON, WATCH_RIGHTS};
use minimq_protocol::wire::command::UsualSend;
use minimq_remoting::{Answers, CloseReason, Connection, Service};

use super::clients::on_consumer_left;
use super::context::RequestContext;
use super::{
    access, admin, archive, assignment, catalog, catching_up, clients, expiry, filter_servers,
    filters, groups, heartbeat, locks, offsets, one_queue, pull, query, quotas, receive,
    received_queues, remains, replication, reset, retries, revocation, sdk, send, settings, sqs,
    statistics, timers, topics, transactions, users,
};
use crate::base::{Peer, Refusal};
use crate::requests::context::{RequestAfterSends, Session};
use crate::services::Broker;

pub(crate) struct BrokerService {
    broker: Arc<Broker>,
}

impl BrokerService {
    pub(crate) fn new(broker: Arc<Broker>) -> Self {
        Self { broker }
    }

    /// Checks the requests' rights only after the wait for the catalog, so that the check uses the catalog's users.
    async fn serve_awaiting_catalog(&self, session: &mut Session, answers: &mut Answers<'_>) {
        let awaiting = session.awaiting_catalog.take().unwrap_or_default();
        if !awaiting.is_empty() {
            self.broker
                .catalog
                .wait_until_caught_up(catching_up::CATCH_UP_WAIT)
                .await;
        }
        for command in awaiting {
            answers.answers_to(command.code);
            if catching_up::is_admitted_after_wait(&self.broker, session.source(), &command) {
                self.request(session, command, answers);
            } else {
                catching_up::refuse(&self.broker, &command, answers);
            }
        }
    }

    /// Serves each queued request after appending the sends that arrived before it. Sends that arrived after the last
    /// queued request stay in the session.
    async fn serve_queued(&self, session: &mut Session, answers: &mut Answers<'_>) {
        let mut sends = std::mem::take(&mut session.sends.requests).into_iter();
        let mut appended_sends = 0;
        for queued in std::mem::take(&mut session.after_sends) {
            if queued.sends_before > appended_sends {
                session
                    .sends
                    .requests
                    .extend(sends.by_ref().take(queued.sends_before - appended_sends));
                appended_sends = queued.sends_before;
                send::append_collected(&self.broker, session, answers).await;
            }
            answers.answers_to(queued.command.code);
            self.request(session, queued.command, answers);
        }
        session.sends.requests.extend(sends);
    }
}

impl Service for BrokerService {
    type Session = Session;

    fn open(&self, connection: &Connection) -> Session {
        Session::new(self.broker.store.clone(), connection)
    }

    fn trusts_gateway(&self, gateway: IpAddr) -> bool {
        let trusted = self.broker.config.get().trusted_proxies();
        trusted.is_ok_and(|networks| networks.iter().any(|network| network.contains(gateway)))
    }

    fn begin_of_read(&self, session: &mut Session) {
        session.timer.begin();
        if !self.broker.log.catch_up.serves() {
            session.awaiting_catalog.get_or_insert_default();
        }
    }

    /// The fast path: collects a send in the most common encoding (`UsualSend`) without building a `Command`. If this
    /// returns false, the server parses the frame and calls `request`.
    fn take_frame(&self, session: &mut Session, frame: &Bytes) -> bool {
        if session.awaiting_catalog.is_some() {
            return false;
        }
        let send = match &self.broker.access {
            Some(control) => access::allowed_send(control, session.source(), frame),
            None => UsualSend::read(frame),
        };
        send.map(|send| session.sends.push_fast_path(send))
            .is_some()
    }

    fn request(&self, session: &mut Session, mut command: Command, answers: &mut Answers<'_>) {
        // Restore a code that the client has truncated to the 16 bits of a binary header.
        command.code = untruncated_code(&command);
        // A client asks for the fingerprint to verify that an address leads to the expected broker. This needs no
        // authentication, because the client may have reached another cluster, where it has no account.
        if command.code == request::GET_BROKER_FINGERPRINT {
            let answer = Command::response_to(&command, response::SUCCESS)
                .with_ext(FINGERPRINT_FIELD, &self.broker.identity.fingerprint);
            return answers.answer(command.id(), answer);
        }
        if let Some(awaiting) = &mut session.awaiting_catalog
            && !catching_up::is_exempt(&self.broker, &command)
        {
            return awaiting.push(command);
        }
        // These requests must take effect after the sends that were collected before them.
        if !session.sends.is_empty()
            && (command.code == request::END_TRANSACTION
                || Trait::RemovesMessages.applies_to(command.code))
        {
            let sends_before = session.sends.requests.len();
            return session.after_sends.push(RequestAfterSends {
                sends_before,
                command,
            });
        }
        let rights = match access::check(&self.broker, session.source(), &command) {
            Ok(rights) => rights,
            // Admin tools send a change of users to each member of the set. If the caller changes its own password, the
            // new one may already be in effect here, while this request is still signed with the old one. Let the
            // request through; its handler checks the rights again.
            Err(_) if users::may_be_repeat(&self.broker, &command) => Rights::UNLIMITED,
            Err(refusal) => return answers.answer(command.id(), refusal.to_answer(command.id())),
        };
        let mut cx = RequestContext {
            broker: &self.broker,
            session,
            answers,
            rights,
        };
        cx.serve(command, dispatch);
    }

    async fn end_of_read(&self, session: &mut Session, answers: &mut Answers<'_>) {
        if session.awaiting_catalog.is_some() {
            Box::pin(self.serve_awaiting_catalog(session, answers)).await;
        }
        if !session.after_sends.is_empty() {
            // Boxed, so that this rarely used future does not enlarge every connection's task.
            Box::pin(self.serve_queued(session, answers)).await;
        }
        if !session.sends.is_empty() {
            send::append_collected(&self.broker, session, answers).await;
        }
        if !session.forwarded.is_empty() {
            // Boxed for the same reason. `forward_all` returns the offset queries that the master has not answered,
            // which are served locally.
            for query in Box::pin(session.forwarded.forward_all(&self.broker, answers)).await {
                answers.answers_to(query.code);
                let mut cx = RequestContext {
                    broker: &self.broker,
                    session,
                    answers,
                    // The sender's rights were checked when the query arrived.
                    rights: Rights::UNLIMITED,
                };
                cx.serve(query, offsets::query);
            }
        }
    }

    fn answers_written(&self, session: &mut Session) {
        session.timer.written(&self.broker.stats.send);
        session.sends.dispatch_pending();
    }

    fn closed(&self, _session: Session, connection: &Connection, _reason: &CloseReason) {
        filter_servers::connection_closed(&self.broker, connection);
        self.broker.held.connection_closed(connection.id());
        let now_ms = self.broker.clock.now_ms();
        for group in self.broker.clients.connection_closed(connection, now_ms) {
            on_consumer_left(&self.broker, &group);
            self.broker.notices.add(&group);
        }
    }
}

fn dispatch(cx: &mut RequestContext<'_, '_>, command: Command) -> Result<(), Refusal> {
    match command.code {
        request::SEND_MESSAGE | request::SEND_MESSAGE_V2 | request::SEND_BATCH_MESSAGE => {
            cx.session.sends.push(command);
            Ok(())
        }
        // An `END_TRANSACTION` that neither commits nor rolls back gets no answer, so a slave that forwarded it would
        // wait in vain.
        request::END_TRANSACTION if !transactions::is_commit_or_rollback(&command) => {
            transactions::end(cx, &command)
        }
        code if Trait::Forwarded.applies_to(code)
            && cx.session.forwarded.should_forward(cx.broker) =>
        {
            let command = offsets::mark_consumer_commit(cx, command);
            cx.session.forwarded.push(command);
            Ok(())
        }
        // As in RocketMQ, the second client port (the "VIP port") serves no pulls.
        request::PULL_MESSAGE | request::LITE_PULL_MESSAGE if !cx.session.vip => {
            pull::pull(cx, command)
        }
        request::POP_MESSAGE => receive::receive(cx, &command),
        request::ACK_MESSAGE => receive::acknowledge(cx, &command),
        request::BATCH_ACK_MESSAGE => receive::acknowledge_batch(cx, &command),
        request::CHANGE_MESSAGE_INVISIBLETIME if command.ext.contains(SDK_PASSED_ON) => {
            cx.run_inline(&command, receive::confirm_delivery)
        }
        request::CHANGE_MESSAGE_INVISIBLETIME => receive::change_invisible_time(cx, &command),
        request::DESCRIBE_FOR_SDK => sdk::serve(cx, command),
        request::QUERY_ASSIGNMENT => assignment::query_assignment(cx, command),
        request::SET_MESSAGE_REQUEST_MODE => {
            settings::serve(cx, command, assignment::parse_set_mode)
        }
        request::GET_RECEIVED_QUEUES => {
            cx.run_blocking_with_rights(command, received_queues::received_queues)
        }
        request::GET_GROUP_BACKLOG => cx.run_blocking(command, received_queues::group_backlog),
        request::SQS_DESCRIBE_QUEUE => cx.run_blocking(command, sqs::describe),
        request::SQS_LIST_QUEUES => cx.run_blocking_with_rights(command, sqs::list),
        request::SQS_CREATE_QUEUE => cx.run_blocking_with_rights(command, sqs::create),
        request::SQS_ALTER_QUEUE => cx.run_blocking_with_rights(command, sqs::alter),
        request::SQS_PURGE_QUEUE => cx.run_blocking(command, sqs::purge),
        request::SQS_DELETE_QUEUE => cx.run_blocking_with_rights(command, sqs::delete),
        request::QUERY_CONSUMER_OFFSET => offsets::query(cx, command),
        request::UPDATE_CONSUMER_OFFSET => offsets::update(cx, &command),
        request::GET_MAX_OFFSET => offsets::max_offset(cx, &command),
        request::GET_MIN_OFFSET => offsets::min_offset(cx, &command),
        request::SEARCH_OFFSET_BY_TIMESTAMP => offsets::search(cx, command),
        request::GET_EARLIEST_MSG_STORETIME => {
            cx.run_blocking(command, offsets::earliest_store_time)
        }
        request::INVOKE_BROKER_TO_RESET_OFFSET => cx.run_blocking(command, reset::reset),
        request::INVOKE_BROKER_TO_GET_CONSUMER_STATUS => {
            cx.run_blocking(command, reset::consumer_status)
        }
        request::GET_DEAD_LETTERS => cx.run_blocking(command, retries::dead_letters),
        request::HANDLE_DEAD_LETTERS => {
            cx.run_blocking_with_rights(command, retries::handle_dead_letters)
        }
        request::MOVE_QUEUE_OFFSET => cx.run_blocking(command, one_queue::move_queue_offset),
        request::CLONE_GROUP_OFFSET => cx.run_blocking(command, offsets::clone_group),
        request::HEART_BEAT if command.ext.contains(WATCH_RIGHTS) => {
            revocation::watch_rights(cx, &command)
        }
        request::HEART_BEAT => cx.run_inline(&command, heartbeat::heartbeat),
        request::UNREGISTER_CLIENT => cx.run_inline(&command, clients::unregister),
        request::CHECK_CLIENT_CONFIG => cx.run_blocking(command, clients::check_client),
        request::GET_CONSUMER_LIST_BY_GROUP => cx.run_blocking(command, clients::consumer_ids),
        request::GET_CONSUMER_CONNECTION_LIST => {
            cx.run_blocking_with_rights(command, clients::consumer_connections)
        }
        request::GET_PRODUCER_CONNECTION_LIST => {
            cx.run_blocking_with_rights(command, clients::producer_connections)
        }
        request::GET_ALL_PRODUCER_INFO => {
            cx.run_blocking_with_rights(command, clients::all_producers)
        }
        request::QUERY_TOPIC_CONSUME_BY_WHO => {
            cx.run_blocking_with_rights(command, clients::topic_consumed_by)
        }
        request::LOCK_BATCH_MQ => cx.run_inline(&command, locks::lock),
        request::UNLOCK_BATCH_MQ => cx.run_inline(&command, locks::unlock),
        request::CONSUMER_SEND_MSG_BACK => cx.run_blocking(command, retries::send_back),
        request::RECALL_MESSAGE => cx.run_blocking(command, timers::recall),
        request::GET_WAITING_MESSAGES => cx.run_blocking_with_rights(command, timers::list),
        request::UPDATE_AND_CREATE_TOPIC => settings::serve(cx, command, topics::parse_upsert),
        request::UPDATE_AND_CREATE_TOPIC_LIST => {
            settings::serve(cx, command, topics::parse_upsert_list)
        }
        request::DELETE_TOPIC_IN_BROKER => cx.run_blocking_with_rights(command, topics::delete),
        request::PREVIEW_EXPIRY => cx.run_blocking_with_rights(command, expiry::preview),
        request::PURGE_TOPIC => cx.run_blocking(command, topics::purge),
        request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP => {
            settings::serve(cx, command, groups::parse_update)
        }
        request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST => {
            settings::serve(cx, command, groups::parse_update_list)
        }
        request::GET_ALL_SUBSCRIPTIONGROUP_CONFIG => {
            cx.run_blocking_with_rights(command, groups::get_all)
        }
        request::DELETE_SUBSCRIPTIONGROUP => settings::serve(cx, command, groups::parse_delete),
        request::SEND_REPLY_MESSAGE | request::SEND_REPLY_MESSAGE_V2 => send::reply(cx, command),
        request::END_TRANSACTION => transactions::end(cx, &command),
        request::RESUME_CHECK_HALF_MESSAGE => cx.run_blocking(command, transactions::resume),
        request::QUERY_MESSAGE => cx.run_blocking_with_rights(command, query::by_key),
        request::LOCATE_MESSAGES => cx.run_blocking_with_rights(command, query::locate),
        request::VIEW_MESSAGE_BY_ID => cx.run_blocking(command, query::view),
        request::QUERY_CONSUME_QUEUE => cx.run_blocking(command, query::consume_queue),
        request::GET_ALL_TOPIC_CONFIG => cx.run_blocking_with_rights(command, admin::all_topics),
        request::GET_ALL_CONSUMER_OFFSET => {
            cx.run_blocking_with_rights(command, admin::all_offsets)
        }
        request::GET_ALL_DELAY_OFFSET => cx.run_blocking(command, admin::all_delay_offsets),
        request::GET_SYSTEM_TOPIC_LIST_FROM_BROKER => {
            cx.run_blocking(command, admin::system_topics)
        }
        request::UPDATE_BROKER_CONFIG => cx.run_blocking_with_rights(command, admin::update_config),
        request::GET_BROKER_CONFIG => cx.run_blocking(command, admin::get_config),
        request::GET_BROKER_RUNTIME_INFO => cx.run_blocking(command, admin::runtime_info),
        request::VIEW_BROKER_STATS_DATA => {
            cx.run_blocking_with_rights(command, statistics::view_with_rights)
        }
        request::GET_TOPIC_STATS_INFO => cx.run_blocking(command, admin::topic_stats),
        request::GET_CONSUME_STATS => cx.run_blocking_with_rights(command, admin::consume_stats),
        request::GET_BROKER_CONSUME_STATS => {
            cx.run_blocking_with_rights(command, admin::stats_of_all_groups)
        }
        request::QUERY_CONSUME_TIME_SPAN => cx.run_blocking(command, admin::time_span),
        request::QUERY_CORRECTION_OFFSET => {
            cx.run_blocking_with_rights(command, admin::correction_offsets)
        }
        request::CLEAN_EXPIRED_CONSUMEQUEUE => {
            cx.run_blocking(command, admin::clean_expired_queues)
        }
        request::CLEAN_UNUSED_TOPIC => cx.run_blocking(command, admin::clean_unused_topics),
        request::DELETE_EXPIRED_COMMITLOG => {
            cx.run_blocking(command, admin::delete_expired_commit_log)
        }
        request::GET_CONSUMER_RUNNING_INFO => admin::running_info(cx, command),
        request::CONSUME_MESSAGE_DIRECTLY => admin::consume_directly(cx, command),
        request::UPDATE_AND_CREATE_ACL_CONFIG => cx.run_blocking(command, access::update_account),
        request::DELETE_ACL_CONFIG => cx.run_blocking(command, access::delete_account),
        request::UPDATE_GLOBAL_WHITE_ADDRS_CONFIG => {
            cx.run_blocking(command, access::update_white_list)
        }
        request::GET_BROKER_CLUSTER_ACL_INFO => cx.run_blocking(command, access::get_acl_versions),
        request::AUTH_CREATE_USER
        | request::AUTH_UPDATE_USER
        | request::AUTH_DELETE_USER
        | request::AUTH_CREATE_ACL
        | request::AUTH_UPDATE_ACL
        | request::AUTH_DELETE_ACL
        | request::COPY_USERS
        | request::COPY_ACLS => users::change(cx, command),
        request::FORWARD_USER_CHANGE => cx.run_blocking(command, users::change_for_slave),
        request::AUTH_GET_USER => cx.run_blocking(command, users::get),
        request::AUTH_LIST_USER => cx.run_blocking(command, users::list),
        request::AUTH_GET_ACL => cx.run_blocking(command, users::get_acl),
        request::AUTH_LIST_ACL => cx.run_blocking(command, users::list_acls),
        request::CHECK_ACCESS => cx.run_blocking(command, users::check_access),
        request::UPDATE_ACCOUNT_QUOTA => settings::serve(cx, command, quotas::update_account),
        request::GET_QUOTAS => cx.run_blocking_with_rights(command, quotas::list),
        request::GET_TOPIC_CONFIG => cx.run_blocking(command, topics::get),
        request::GET_SUBSCRIPTIONGROUP_CONFIG => cx.run_blocking(command, groups::get),
        request::GET_BROKER_HA_STATUS => cx.run_blocking(command, replication::status),
        request::GET_DAMAGED_RECORDS => {
            cx.run_blocking_with_rights(command, admin::damaged_records)
        }
        request::GET_MIXED_SUBSCRIPTIONS => {
            cx.run_blocking_with_rights(command, admin::mixed_subscriptions)
        }
        request::BEGIN_BACKUP => cx.run_blocking(command, admin::backup::begin),
        request::READ_LOG => cx.run_blocking(command, admin::backup::read_log),
        request::FOLLOW_LOG => cx.run_blocking(command, admin::backup::follow),
        request::BACK_UP_USERS => cx.run_blocking(command, admin::backup::users),
        request::GET_ARCHIVE_STATUS => cx.run_blocking_with_rights(command, archive::status),
        request::VERIFY_ARCHIVE => cx.run_blocking(command, archive::verify),
        request::ADOPT_ARCHIVE => {
            cx.run_awaiting_peer(Peer::Archive, command, |broker, request| {
                Box::pin(archive::adopt(broker, request))
            })
        }
        request::FIND_ARCHIVE_ORPHANS => cx.run_blocking(command, archive::orphans),
        request::RECOVER_EXPIRED_MESSAGES => {
            cx.run_awaiting_peer(Peer::Archive, command, |broker, request| {
                Box::pin(archive::recover(broker, request))
            })
        }
        request::GET_CATALOG_STANDING => cx.run_blocking_with_rights(command, catalog::membership),
        request::GET_SET_SETTINGS => cx.run_blocking(command, catalog::settings),
        request::JOIN_CATALOG => cx.run_blocking(command, catalog::join),
        request::COUNT_REMAINS => cx.run_blocking(command, remains::count),
        request::GET_HELD_PULLS => cx.run_blocking_with_rights(command, admin::held_pulls),
        request::GET_GROUP_LAGS => cx.run_blocking_with_rights(command, admin::group_lags),
        request::GET_CLIENTS => cx.run_blocking_with_rights(command, clients::all_clients),
        request::GET_TOPIC_USAGE => cx.run_blocking_with_rights(command, admin::topic_usage),
        request::GET_QUEUE_LOCKS => cx.run_blocking_with_rights(command, admin::queue_locks),
        request::ELECT_MASTER => replication::elect_master(cx, command),
        request::HAND_OVER => replication::hand_over(cx, command),
        request::REGISTER_FILTER_SERVER => cx.run_inline(&command, filter_servers::register),
        request::DEPLOY_FILTER
        | request::DELETE_FILTER
        | request::ATTACH_FILTER
        | request::DETACH_FILTER => settings::serve(cx, command, filters::parse_change),
        request::GET_DEPLOYED_FILTERS => filters::query(cx, command),
        request::GET_FILTER_MODULE => {
            cx.run_blocking_with_rights(command, filters::download_module)
        }
        code => Err(access::not_supported(code)),
    }
}
