//! The configuration that the seed chooses for each broker set.

use fastrand::Rng;

use super::filter_server::FilterModule;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Topology {
    /// Three brokers, of which the name servers elect one as master.
    Elected,
    SyncMasterAndSlave,
    AsyncMasterAndSlave,
    LoneMaster,
}

impl Topology {
    pub(super) fn members(self) -> usize {
        match self {
            Self::Elected => 3,
            Self::SyncMasterAndSlave | Self::AsyncMasterAndSlave => 2,
            Self::LoneMaster => 1,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    Open,
    /// Clients and brokers are admitted by IP address.
    WhiteList,
    /// Clients sign as [`ACCOUNT`], and brokers as [`INNER_ACCOUNT`].
    Users,
}

pub(super) const ACCOUNT: &str = "a-tenant";
pub(super) const INNER_ACCOUNT: &str = "the-brokers";
/// The password of all accounts and users.
pub(super) const PASSWORD: &str = "the-secret";

/// A subscription filter. Each message has a tag and a property `kind`, both derived from the message's number.
#[derive(Clone, Copy, Debug)]
pub(super) enum Selector {
    All,
    Tags,
    Sql,
}

impl Selector {
    pub(super) fn kind_of(number: usize) -> usize {
        number % 4
    }

    pub(super) fn language(self) -> &'static str {
        match self {
            Self::All | Self::Tags => "TAG",
            Self::Sql => "SQL92",
        }
    }

    pub(super) fn expression(self) -> &'static str {
        match self {
            Self::All => "*",
            Self::Tags => "T0 || T3",
            Self::Sql => "kind > 1 OR TAGS = 'T0'",
        }
    }

    pub(super) fn matches(self, number: usize) -> bool {
        match self {
            Self::All => true,
            Self::Tags => [0, 3].contains(&Self::kind_of(number)),
            Self::Sql => Self::kind_of(number) != 1,
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Scenario {
    pub(super) name: &'static str,
    /// Whether this set gets the topics only after groups have begun to consume them on the other set.
    pub(super) joins_later: bool,
    /// The index, in the simulated network, of this set's first broker.
    pub(super) first_node: usize,
    pub(super) topology: Topology,
    pub(super) uses_sync_flush: bool,
    pub(super) access: Access,
    pub(super) uses_archive: bool,
    pub(super) has_catalog: bool,
    /// Whether brokers wait indefinitely for the catalog before they serve (`catalogWaitMillis=-1`).
    pub(super) waits_for_catalog: bool,
    /// Random bits. Each start of a broker takes one of them as its `quickFailover` setting.
    pub(super) quick_failover_bits: u16,
    /// Whether `RECREATED_TOPIC` is a FIFO topic, and `ORDERED_GROUP` has the default retries.
    pub(super) orders_by_default: bool,
    pub(super) initial_queues: i32,
    pub(super) max_queues: i32,
    pub(super) pull_selector: Selector,
    /// The filter of the consumers that use POP.
    pub(super) receive_selector: Selector,
    pub(super) filter: FilterModule,
}

impl Scenario {
    /// Chooses one set, or two sets of which at least one is a `LoneMaster`.
    pub(super) fn choose_all(rng: &mut Rng) -> Vec<Self> {
        let mut topologies = vec![match rng.u8(..8) {
            0 => Topology::SyncMasterAndSlave,
            1 => Topology::AsyncMasterAndSlave,
            2 | 3 => Topology::LoneMaster,
            _ => Topology::Elected,
        }];
        if rng.u8(..3) == 0 {
            topologies.insert(rng.usize(..2), Topology::LoneMaster);
        }
        let mut selector = || {
            rng.choice([Selector::All, Selector::Tags, Selector::Sql])
                .unwrap()
        };
        let (pull_selector, receive_selector) = (selector(), selector());
        let filter = FilterModule::random(rng);
        let choose = |index: usize| {
            let max_queues = rng.choice([1, 2, 4, 8]).unwrap();
            Self {
                name: ["a", "b"][index],
                joins_later: index > 0,
                first_node: index * topologies[0].members(),
                topology: topologies[index],
                uses_sync_flush: rng.bool(),
                access: rng
                    .choice([Access::WhiteList, Access::Users, Access::Open])
                    .unwrap(),
                uses_archive: rng.bool(),
                // A set can get a catalog only if it is the only set, because the simulated clients assume that sets do
                // not share settings.
                has_catalog: topologies.len() == 1 && rng.clone().fork().u8(..3) == 0,
                waits_for_catalog: false,
                quick_failover_bits: {
                    // Cloning leaves the main random sequence unchanged. The OR sets three quarters of the bits.
                    let mut rng = rng.clone().fork();
                    rng.u16(..) | rng.u16(..)
                },
                initial_queues: rng.i32(1..=max_queues),
                orders_by_default: rng.clone().fork().bool(),
                max_queues,
                pull_selector,
                receive_selector,
                filter,
            }
        };
        (0..topologies.len()).map(choose).collect()
    }

    /// Chooses a set for a scripted test: three brokers with elections and synchronous flush.
    pub(super) fn three_nodes(rng: &mut Rng) -> Self {
        Self {
            topology: Topology::Elected,
            uses_sync_flush: true,
            // A bit mask: every start of a broker has `quickFailover` on.
            quick_failover_bits: u16::MAX,
            access: Access::Open,
            uses_archive: false,
            has_catalog: false,
            orders_by_default: false,
            ..Self::choose_all(rng)[0]
        }
    }

    /// Chooses two sets that can share a catalog.
    pub(super) fn choose_cluster(rng: &mut Rng) -> Vec<Self> {
        let access = if rng.u8(..3) == 0 {
            Access::Open
        } else {
            Access::Users
        };
        let mut sets = std::iter::repeat_with(|| Self::choose_all(rng))
            .find(|sets| sets.len() == 2)
            .unwrap();
        for set in &mut sets {
            set.access = access;
            set.uses_archive = false;
            set.orders_by_default = false;
            set.has_catalog = true;
            set.waits_for_catalog = rng.u8(..4) == 0;
        }
        sets
    }

    /// Whether acknowledged messages survive a power cut through synchronous flush alone, without replicas.
    pub(super) fn relies_on_flush(&self) -> bool {
        self.topology == Topology::LoneMaster && self.uses_sync_flush
    }
}
