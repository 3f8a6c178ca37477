//! Builds the broker's services from the lowest layer up, and gives each service its dependencies. This module opens no
//! socket and starts no task.

use std::sync::Arc;

use minimq_archive::Storage;
use minimq_common::acl::AccessControl;
use minimq_common::clock::Clock;
use minimq_common::config::Config;
use minimq_protocol::message::delay_level::DelayLevels;
use minimq_remoting::{CatalogClient, Client};
use tokio::sync::{Notify, Semaphore};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::archive_reads::ArchiveReads;
use crate::archiver::Archiver;
use crate::base::{Identity, PeerPermits, Peers, Timings, account_of};
use crate::catalog::{Catalog, KeyOverlay};
use crate::clients::{ClientRegistry, FilterServerRegistry, PendingRequests, mixed_filters_file};
use crate::config::{BrokerConfig, WhenAlone};
use crate::consume::Locking;
use crate::consume::filters::{FilterRunner, Filters};
use crate::consume::positions::Positions;
use crate::consume::pull::{HeldPulls, OldReads, Pulls};
use crate::consume::receive::ReceiveService;
use crate::consume::retries::Retries;
use crate::dedup::Dedup;
use crate::ha::{Forwarding, ReplicatedUsers, Replication, Role, RoleFiles};
use crate::log::Log;
use crate::log::slaves::Slaves;
use crate::metadata::{Metadata, Registration};
use crate::opening::Opened;
use crate::produce::Sends;
use crate::quota::Quotas;
use crate::registration::Registrar;
use crate::requests::outgoing::{ConnectedFilterServers, ConnectedProducers, RemotePeers};
use crate::retention::Retention;
use crate::services::Broker;
use crate::state::Tables;
use crate::statistics::Stats;
use crate::transaction::{Asker, Producers, Transactions};
use crate::waiting::Waiting;

/// What has to be opened or resolved before the services can be built.
pub(crate) struct Parts {
    pub(crate) config: Config<BrokerConfig>,
    pub(crate) identity: Identity,
    pub(crate) clock: Clock,
    pub(crate) timings: Timings,
    pub(crate) started_ms: i64,
    pub(crate) delay_levels: DelayLevels,
    pub(crate) opened: Opened,
    pub(crate) role_files: RoleFiles,
    pub(crate) access: Option<Arc<AccessControl>>,
    pub(crate) client: Client,
    pub(crate) archive_storage: Option<Storage>,
}

/// Test replacements for the broker's interfaces to other processes. `None` selects the network implementation.
#[derive(Default)]
pub(crate) struct RemoteOverrides {
    pub(crate) peers: Option<Arc<dyn Peers>>,
    pub(crate) producers: Option<Arc<dyn Producers>>,
    pub(crate) filter_runner: Option<Arc<dyn FilterRunner>>,
}

/// Builds a service struct in an `Arc`. Each field in `uses` is cloned from the local variable of the same name, and
/// each field in `starts_empty` gets its default.
macro_rules! service {
    ($name:ident { uses [$($part:ident),*], starts_empty [$($empty:ident),*], $($fields:tt)* }) => {
        service!($name { uses [$($part),*], $($empty: Default::default(),)* $($fields)* })
    };
    ($name:ident { uses [$($part:ident),*], $($fields:tt)* }) => {
        Arc::new($name { $($part: $part.clone(),)* $($fields)* })
    };
}

pub(crate) fn assemble(parts: Parts, overrides: RemoteOverrides) -> Arc<Broker> {
    let Parts {
        config,
        identity,
        clock,
        timings,
        started_ms,
        delay_levels,
        opened: Opened { store, journal },
        role_files,
        access,
        client,
        archive_storage,
    } = parts;
    let config = Arc::new(config);
    let settings_changed = Arc::new(Notify::new());
    let key_overlay = KeyOverlay::open(
        config.clone(),
        store.clone(),
        journal.tables().catalog.clone(),
        settings_changed.clone(),
    );
    let config_snapshot = config.to_arc();
    let identity = Arc::new(identity);
    let account = account_of(&config_snapshot);
    let stopping = CancellationToken::new();
    let start_again = CancellationToken::new();
    let tasks = TaskTracker::new();
    let stats = Arc::new(Stats::new(
        &config_snapshot.broker.broker_cluster_name,
        &delay_levels,
        started_ms,
    ));

    // The replication role and the log, through which every change goes.
    let newest_epoch = store
        .log_store()
        .epochs()
        .map_or(0, |epochs| epochs.newest_seen);
    let master = Arc::new(role_files.master(config_snapshot.store.ha_master_address.clone()));
    let role = Arc::new(Role::new(
        role_files,
        &config_snapshot,
        newest_epoch,
        timings.lease,
    ));
    let lease = if role.quick_failover {
        timings.short_lease
    } else {
        timings.lease
    };
    let slaves = Arc::new(Slaves::new(
        &store,
        &config_snapshot,
        WhenAlone::of(&config),
        lease,
    ));
    let log = Arc::new(Log::new(
        config.clone(),
        clock.clone(),
        store.clone(),
        slaves.clone(),
        journal,
    ));
    let tables = log.tables();
    let Tables {
        topics,
        groups,
        offsets,
        delay,
        locks,
        low_watermarks,
        deployed,
        archived,
        ..
    } = tables;
    // In-memory state that several services share.
    let forwarding = Arc::new(Forwarding::default());
    let registration = Arc::new(Registration::default());
    let clients = Arc::new(ClientRegistry::default());
    let mixed_filters = mixed_filters_file(&config_snapshot.store.store_path_root_dir);
    clients.load_mixed_filters(&mixed_filters, clock.now_ms());
    let filter_servers = Arc::new(FilterServerRegistry::default());
    let asker = Arc::new(Asker::default());
    let held = Arc::new(HeldPulls::default());
    let quotas = Arc::new(Quotas::new(log.clone(), store.clone()));
    let pending_requests = Arc::new(PendingRequests::default());
    let old_reads = Arc::new(OldReads::default());

    // Interfaces to other processes.
    let peers = overrides
        .peers
        .unwrap_or_else(|| Arc::new(RemotePeers(client.clone())));
    let producers = overrides.producers.unwrap_or_else(|| {
        service!(ConnectedProducers {
            uses [identity, clients, asker],
        })
    });
    let runner = overrides.filter_runner.unwrap_or_else(|| {
        service!(ConnectedFilterServers {
            uses [filter_servers, stopping],
        })
    });

    // Services that store and deliver messages.
    let archive_reads = Arc::new(ArchiveReads::new(
        archive_storage.clone(),
        &config_snapshot,
        Arc::downgrade(&store),
        tables,
        stopping.clone(),
    ));
    store.attach_archive(archive_reads.clone());
    let metadata = service!(Metadata {
        uses [config, identity, clock, log, topics, groups, stats, registration],
        starts_empty [lacks_system_items, group_deleted_ms, inherited_end],
        has_archive: archive_storage.is_some(),
    });
    let waiting = service!(Waiting {
        uses [config, identity, clock, store, log, topics, delay, delay_levels, stats, metadata,
            stopping],
        starts_empty [timers, state],
    });
    let dedup = service!(Dedup {
        uses [clock, store, log, slaves, waiting],
        starts_empty [hasher, windows, rebuild],
    });
    let transactions = service!(Transactions {
        uses [config, identity, clock, store, log, offsets, delay_levels, stats, metadata, waiting,
            stopping],
        starts_empty [stuck],
        started_ms,
        producers,
        repeats: dedup.clone(),
    });
    let sends = service!(Sends {
        uses [identity, clock, store, log, topics, delay_levels, stats, metadata, waiting],
        dedup,
    });
    let locking = service!(Locking {
        uses [identity, metadata, config, clock, log, locks],
    });
    let positions = service!(Positions {
        uses [config, clock, store, log, topics, groups, offsets, clients, stats],
        starts_empty [new_sets, losses, lag_history],
        is_master_away: master.watch_unreachable(),
    });
    let retention = service!(Retention {
        uses [clock, store, log, topics, low_watermarks, metadata, positions, stopping],
        starts_empty [rounds],
    });
    let retries = service!(Retries {
        uses [config, identity, store, log, archive_reads, topics, groups, offsets, delay_levels,
            clients, stats, metadata],
        starts_empty [dead_letter_lock, is_replaying, recent_letters],
    });
    let filters = service!(Filters {
        uses [config, clock, store, log, topics, deployed, retries],
        starts_empty [late_calls, missing],
        runner,
    });
    let pulls = service!(Pulls {
        uses [config, identity, clock, store, log, archive_reads, offsets, clients, stats, metadata,
            positions, filters, held, quotas, pending_requests, old_reads, stopping, tasks],
        starts_empty [waiting_for_archive, waiting_for_quota, journal_applied],
        registered_filters: tables.filters.clone(),
    });
    let receives = service!(ReceiveService {
        uses [config, clock, store, log, archive_reads, topics, groups, offsets, delay_levels,
            clients, stats, metadata, positions, retries, filters, stopping, quotas],
        starts_empty [workers],
    });
    let archiver = service!(Archiver {
        uses [config, clock, store, log, archived, stopping],
        starts_empty [write_lock, manifests, state],
        storage: archive_storage,
        reads: archive_reads.clone(),
    });
    // Services that coordinate with other brokers and with the name servers.
    let replication = service!(Replication {
        uses [config, identity, clock, store, log, topics, groups, offsets, delay, slaves, master,
            role, forwarding, registration, metadata, waiting, positions, peers, account, access,
            stopping, start_again, tasks],
        starts_empty [machine_health, repair_problem, restore_offers],
        timings,
        users: ReplicatedUsers::open(access.as_ref(), &log, &config_snapshot),
    });
    let registrar = service!(Registrar {
        uses [config, identity, clock, log, topics, filter_servers, registration, role, master,
            peers, client, settings_changed, stopping, tasks],
        starts_empty [registering],
        started_ms,
        timings,
    });
    let name_servers = CatalogClient::new(peers.name_servers(config.clone()), &identity.cluster)
        .needs_access_control(access.is_some());
    let catalog = service!(Catalog {
        uses [config, identity, clock, store, log, metadata, positions, pulls, filters, quotas,
            replication, peers, access, stopping],
        starts_empty [sync, view, rounds],
        keys: key_overlay,
        name_servers,
    });

    service!(Broker {
        uses [topics, groups, offsets, locks, delay, deployed, pending_requests, config, clock,
            store, forwarding, clients, held, old_reads, delay_levels, stats, access,
            filter_servers, slaves, master, role, registration, account, client, settings_changed,
            stopping, start_again, tasks, log, metadata, waiting, transactions, sends, quotas,
            locking, positions, retention, archiver, archive_reads, retries, filters, pulls,
            receives, replication, registrar, catalog],
        starts_empty [notices, has_worked, scrub],
        identity: Identity::clone(&identity),
        registered_filters: tables.filters.clone(),
        admin_permits: Arc::new(Semaphore::new(config_snapshot.admin_concurrency)),
        peer_permits: PeerPermits::new(config_snapshot.admin_concurrency),
        node_problems: std::sync::OnceLock::new(),
        proxy: std::sync::OnceLock::new(),
        timings,
        started_ms,
    })
}
