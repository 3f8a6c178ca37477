//! Handles the requests about brokers (`RouteInfoManager` of RocketMQ 4.9.8). In a registration, the broker id 0 means
//! master, whatever `brokerId` the sender is configured with.

use minimq_common::clock::Clock;
use minimq_protocol::Command;
use minimq_protocol::body::{DataVersion, Flavour, RegisterBrokerBody};
use minimq_protocol::gateway::{ACCESS_ADDRESS, OPEN_ACCESS_FIELD, SetTopology, Topology};
use minimq_protocol::header::{
    AddWritePermOfBrokerRequest, AddWritePermOfBrokerResponse, MASTER_ADDRESS_FIELD, MASTER_EPOCH,
    NAME_SERVER_TIME, QueryDataVersionRequest, QueryDataVersionResponse, REPLACED_MASTER,
    RegisterBrokerRequest, RegisterBrokerResponse, TAKES_PARTS, UnRegisterBrokerRequest,
    WITH_ABSENT_SETS, WipeWritePermOfBrokerRequest, WipeWritePermOfBrokerResponse,
};
use minimq_protocol::message::crc::body_crc;
use minimq_remoting::Connection;

use super::{HandlerResult, LockMode, Refusal, State, log_changes, log_changes_with, success};
use crate::catalog;
use crate::registry::{MASTER_ID, Registration, Registry, Unregistration};

impl State {
    pub(super) fn register(
        &self,
        request: &Command,
        connection: &Connection,
        lock_mode: LockMode,
    ) -> HandlerResult {
        let header: RegisterBrokerRequest<'_> = request.header()?;
        self.check_registration(request, &header)?;
        let body = RegisterBrokerBody::from_registration(
            &request.body,
            header.compressed,
            request.version,
        )
        .map_err(|error| Refusal::error(format!("Failed to decode RegisterBrokerBody: {error}")))?;
        let table = &body.topic_config_serialize_wrapper;
        let registration = Registration {
            cluster: header.cluster_name,
            broker: header.broker_name,
            addr: header.broker_addr,
            ha_server_addr: header.ha_server_addr,
            id: header.broker_id,
            version: table.data_version,
            topics: &table.topic_config_table,
            filter_servers: body.filter_server_list.as_deref(),
            connection: connection.id(),
        };
        let clusters_with_catalog = self.clusters_with_catalog();
        let has_catalog = clusters_with_catalog.contains(header.cluster_name);
        let mut registry = self.registry(lock_mode)?;
        let replaced_master = self.replaced_master(&header, &registry);
        let registered = registry
            .register_in_cluster(&registration, has_catalog, self.now_ms())
            .map_err(|refused| {
                let (broker, addr) = (header.broker_name, header.broker_addr);
                tracing::warn!("registration of {broker} at {addr} refused: {refused}");
                Refusal::error(refused)
            })?;
        let is_elected_master = header.broker_id == MASTER_ID && request.ext.contains(MASTER_EPOCH);
        // Until it learned of its election, this master registered under its configured id, which may have displaced a
        // slave.
        if is_elected_master {
            registry.restore_displaced_slave(header.broker_name, header.broker_addr);
        }
        self.record_fingerprint(header.broker_addr, request, &registry);
        drop(registry);
        if header.broker_id == MASTER_ID {
            self.record_declarations(header.broker_name, request);
            self.heard_sets
                .write()
                .insert(header.broker_name.to_owned());
        }
        log_changes(&registered.changes);
        self.track_broker_connection(connection);
        let mut answer = success(request).with_header(&RegisterBrokerResponse {
            ha_server_addr: registered.ha_server_addr.as_deref(),
            master_addr: registered.master_addr.as_deref(),
        });
        // A mini-MQ broker sends `TAKES_PARTS` to ask whether partial registrations (single topics) are supported.
        // RocketMQ's brokers do not send it, and get none of the following three fields.
        if request.ext.get(TAKES_PARTS).is_some() {
            answer = answer
                .with_ext(TAKES_PARTS, "true")
                .with_ext(NAME_SERVER_TIME, &Clock::system().now_ms().to_string());
            if let Some(replaced) = replaced_master {
                answer = answer.with_ext(REPLACED_MASTER, &replaced);
            }
        }
        if self.config.get().return_order_topic_config_to_broker
            && let Some(orders) = self.orders()
        {
            answer.body = orders.to_wire().into();
        }
        Ok(catalog::with_catalog_clusters(
            answer,
            clusters_with_catalog,
        ))
    }

    fn check_registration(
        &self,
        request: &Command,
        header: &RegisterBrokerRequest<'_>,
    ) -> Result<(), Refusal> {
        let version = request.version;
        if version < 0 {
            return Err(Refusal::error(format!(
                "{version} is not a version of a broker"
            )));
        }
        if header.body_crc32 != 0 && body_crc(&request.body) != header.body_crc32 {
            return Err(Refusal::error("crc32 not match"));
        }
        // Refuse a deposed master, whose epoch is older than the last election.
        if let (MASTER_ID, Some(consensus)) = (header.broker_id, &self.consensus)
            && let Some(epoch) = request.ext.get(MASTER_EPOCH)
            && let Some(master) = consensus.newer_master(header.broker_name, epoch)
        {
            return Err(Refusal::error(format!(
                "the name servers have elected another master of {}, at {master}",
                header.broker_name
            )));
        }
        Ok(())
    }

    /// The address of the master that the sender replaces, if the sender registers as master while another master of
    /// its set is still registered.
    fn replaced_master(
        &self,
        header: &RegisterBrokerRequest<'_>,
        registry: &Registry,
    ) -> Option<String> {
        // `data` returns a copy, so `remove` does not change the registry.
        let previous_master = self
            .view
            .directory()
            .brokers
            .get(header.broker_name)
            .and_then(|broker| broker.data().broker_addrs.remove(&MASTER_ID));
        previous_master.filter(|addr| {
            header.broker_id == MASTER_ID && addr != header.broker_addr && registry.is_live(addr)
        })
    }

    /// Records what a registering master declares: whether its set admits clients without an account, and the addresses
    /// of the set's load balancer and gateway.
    fn record_declarations(&self, set: &str, request: &Command) {
        if request.ext.contains(OPEN_ACCESS_FIELD) {
            self.open_sets.write().insert(set.to_owned());
        } else {
            self.open_sets.write().remove(set);
        }
        for (addresses, field) in [
            (&self.master_addresses, MASTER_ADDRESS_FIELD),
            (&self.access_addresses, ACCESS_ADDRESS),
        ] {
            let mut addresses = addresses.write();
            match request.ext.get(field) {
                Some(address) => addresses.insert(set.to_owned(), address.to_owned()),
                None => addresses.remove(set),
            };
        }
    }

    fn track_broker_connection(&self, connection: &Connection) {
        self.broker_connections
            .insert(connection.id(), connection.clone());
        if connection.is_closed() {
            // The connection may have ended before it was added to `broker_connections`. Then nothing else would remove
            // the broker.
            self.broker_connections.remove(&connection.id());
            self.connection_closed(connection.id());
        }
    }

    pub(super) fn unregister(
        &self,
        request: &Command,
        connection: &Connection,
        lock_mode: LockMode,
    ) -> HandlerResult {
        let header: UnRegisterBrokerRequest<'_> = request.header()?;
        let changes = self.registry(lock_mode)?.unregister(&Unregistration {
            addr: header.broker_addr,
            connection: connection.id(),
        });
        tracing::info!(
            "broker {} at {} unregisters{}",
            header.broker_name,
            header.broker_addr,
            if changes.is_empty() {
                ", it was not registered"
            } else {
                ""
            }
        );
        // A planned stop causes no warning, even if the set loses its last broker.
        let is_planned_stop = true;
        log_changes_with(&changes, is_planned_stop);
        Ok(success(request))
    }

    pub(super) fn query_data_version(
        &self,
        request: &Command,
        lock_mode: LockMode,
    ) -> HandlerResult {
        let header: QueryDataVersionRequest<'_> = request.header()?;
        let version = DataVersion::from_json(&request.body)
            .map_err(|error| Refusal::error(format!("the body is not a data version: {error}")))?;
        let now_ms = self.now_ms();
        let (changed, stored) =
            self.registry(lock_mode)?
                .query_data_version(header.broker_addr, version, now_ms);
        let answer = success(request).with_header(&QueryDataVersionResponse { changed });
        Ok(match stored {
            Some(stored) => answer.with_body(stored.to_wire()),
            None => answer,
        })
    }

    pub(super) fn cluster_info(&self, request: &Command) -> Command {
        // As in RocketMQ, the client's version does not affect the JSON dialect of this answer.
        let flavour = if self.config.get().standard_json_for_all {
            Flavour::Standard
        } else {
            Flavour::Fastjson
        };
        let info = if request.ext.get(WITH_ABSENT_SETS).is_some() {
            self.view.cluster_info_with_absent_sets()
        } else {
            self.view.cluster_info()
        };
        self.add_fingerprints(request, success(request).with_body(info.to_json(flavour)))
    }

    pub(super) fn topology(&self) -> Topology {
        let sets = self.view.cluster_info().broker_addr_table;
        let mut topology = Topology::default();
        topology.is_in_doubt = self.is_warming_up()
            || self
                .consensus
                .as_ref()
                .is_some_and(|consensus| consensus.has_sets_in_doubt());
        for (name, data) in sets {
            let members = self
                .view
                .directory()
                .brokers
                .get(name.as_str())
                .map(|set| set.members())
                .unwrap_or_default();
            let mut set = SetTopology::default();
            set.advertised = self.access_addresses.read().get(&name).cloned();
            set.cluster = data.cluster;
            for (broker, servers) in members.filter_servers.iter() {
                set.filter_servers
                    .insert(broker.to_string(), servers.to_vec());
            }
            for (id, address) in members.addrs.iter() {
                set.members.insert(*id, address.to_string());
            }
            topology.sets.insert(name, set);
        }
        topology
    }

    pub(super) fn wipe_write_permission(
        &self,
        request: &Command,
        lock_mode: LockMode,
    ) -> HandlerResult {
        let header: WipeWritePermOfBrokerRequest<'_> = request.header()?;
        let (topic_count, changes) = self
            .registry(lock_mode)?
            .wipe_write_permission(header.broker_name);
        log_changes(&changes);
        Ok(
            success(request).with_header(&WipeWritePermOfBrokerResponse {
                wipe_topic_count: saturating_i32(topic_count),
            }),
        )
    }

    pub(super) fn add_write_permission(
        &self,
        request: &Command,
        lock_mode: LockMode,
    ) -> HandlerResult {
        let header: AddWritePermOfBrokerRequest<'_> = request.header()?;
        let (topic_count, changes) = self
            .registry(lock_mode)?
            .add_write_permission(header.broker_name);
        log_changes(&changes);
        Ok(success(request).with_header(&AddWritePermOfBrokerResponse {
            add_topic_count: saturating_i32(topic_count),
        }))
    }
}

fn saturating_i32(count: usize) -> i32 {
    i32::try_from(count).unwrap_or(i32::MAX)
}
