//! The files that persist a broker's role, its last master, and the name of its set. `config/role.properties` has the
//! role that `mqadmin electMaster` assigned. That role overrides the configured `brokerRole` and `brokerId`, until the
//! configuration matches it.

use std::path::{Path, PathBuf};
use std::sync::Once;

use minimq_common::atomic_file;
use minimq_common::atomic_file::AtomicFileError;
use minimq_common::config::{Reading, Value};
use minimq_common::properties_file::{PropertiesFile, append_pair};

use crate::base::Mutex;
use crate::config::{BrokerConfig, BrokerRole};

use super::master::{Master, MasterAddresses};

const ROLE_FILE: &str = "config/role.properties";
/// The file in which a slave saves its master's `brokerRole` and address.
const MASTER_FILE: &str = "config/master.properties";
/// The `brokerName` of the set whose messages the store has. A store that was never replicated has no such file.
const SET_FILE: &str = "config/set.properties";
const ROLE_FILE_HEADER: &str = "\
# Written by mqadmin electMaster. It counts more than brokerRole and brokerId of the configuration.
# To have those count again, delete this file while the broker is stopped.
";

#[derive(Debug, thiserror::Error)]
pub(crate) enum RoleError {
    #[error("cannot read {path}: {source}")]
    Read {
        path: PathBuf,
        source: std::io::Error,
    },
    #[error(
        "{path}: {key} is missing or wrong. The file says whether this broker is a master or a slave; delete it to \
         have brokerRole and brokerId of the configuration count, if no other broker is master in its place"
    )]
    Damaged { path: PathBuf, key: &'static str },
    #[error(
        "the store belongs to the broker set {theirs}, but this broker has brokerName={own}: correct storePathRootDir \
         or brokerName, or use an empty store. To rename the whole set, delete {path} on each of its brokers"
    )]
    WrongBrokerSet {
        path: PathBuf,
        theirs: String,
        own: String,
    },
    #[error(transparent)]
    Write(#[from] AtomicFileError),
    #[error("cannot remove {path}: {source}")]
    Remove {
        path: PathBuf,
        source: std::io::Error,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct AssignedRole {
    /// Time of the promotion, ms since 1970. Of two masters, the one promoted later wins.
    pub(crate) elected_at_ms: i64,
    pub(crate) role: BrokerRole,
    pub(crate) id: i64,
    /// On a slave: the master's addresses, until name servers report others.
    pub(crate) master: Option<MasterAddresses>,
    /// On a master: the old master, if it has yet to learn that it was replaced.
    pub(crate) replaced: Option<ReplacedMaster>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ReplacedMaster {
    /// Its address for clients.
    pub(super) address: String,
    /// Its `brokerId` as a slave.
    pub(super) id: i64,
}

impl AssignedRole {
    /// The error is the name of a missing or invalid key.
    fn parse(file: &PropertiesFile) -> Result<Self, &'static str> {
        let text = |key: &'static str| file.get(key).map(|text| text.trim().to_owned());
        let number = |key| text(key).and_then(|text| text.parse().ok()).ok_or(key);
        let replaced = match text("replaced") {
            Some(address) => Some(ReplacedMaster {
                address,
                id: number("replacedId")?,
            }),
            None => None,
        };
        let master = text("masterLogAddr").zip(text("masterAddr"));
        Ok(Self {
            elected_at_ms: number("elected")?,
            role: parse_broker_role(file).ok_or("brokerRole")?,
            id: number("brokerId")?,
            master: master.map(|(log, clients)| MasterAddresses { log, clients }),
            replaced,
        })
    }

    fn to_text(&self) -> String {
        let mut text = ROLE_FILE_HEADER.to_owned();
        let mut pair = |key: &str, value: &str| append_pair(&mut text, key, value);
        pair("brokerRole", self.role.text());
        pair("brokerId", &self.id.to_string());
        pair("elected", &self.elected_at_ms.to_string());
        if let Some(MasterAddresses { log, clients }) = &self.master {
            pair("masterLogAddr", log);
            pair("masterAddr", clients);
        }
        if let Some(ReplacedMaster { address, id }) = &self.replaced {
            pair("replaced", address);
            pair("replacedId", &id.to_string());
        }
        text
    }
}

fn remove(path: &Path) -> Result<(), RoleError> {
    match std::fs::remove_file(path) {
        Err(source) if source.kind() != std::io::ErrorKind::NotFound => Err(RoleError::Remove {
            path: path.into(),
            source,
        }),
        _ => Ok(()),
    }
}

pub(super) fn parse_broker_role(file: &PropertiesFile) -> Option<BrokerRole> {
    BrokerRole::parse(file.get("brokerRole")?.trim(), Reading::Start).ok()
}

/// Refuses a store that belongs to another broker set. Its messages would reach this set's consumers, and on a master
/// its metadata tables would replace the slaves' tables.
fn check_store_belongs_to_set(root: &Path, broker_name: &str) -> Result<(), RoleError> {
    let path = root.join(SET_FILE);
    match read_set_name(&path) {
        Some(theirs) if theirs != broker_name => {
            let own = broker_name.to_owned();
            Err(RoleError::WrongBrokerSet { path, theirs, own })
        }
        _ => Ok(()),
    }
}

fn read_set_name(path: &Path) -> Option<String> {
    let file = PropertiesFile::parse(&std::fs::read(path).ok()?).ok()?;
    file.get("brokerName").map(str::to_owned)
}

#[derive(Debug, PartialEq, Eq)]
struct LastMaster {
    /// The slave inherits this `brokerRole` when it is promoted.
    role: Option<BrokerRole>,
    /// The master's address for clients.
    address: Option<String>,
}

impl LastMaster {
    fn read(path: &Path) -> Self {
        let saved = std::fs::read(path).unwrap_or_default();
        let saved = PropertiesFile::parse(&saved).unwrap_or_default();
        Self {
            role: parse_broker_role(&saved),
            address: saved.get("masterAddr").map(str::to_owned),
        }
    }
}

#[derive(Debug)]
pub(crate) struct RoleFiles {
    role_path: PathBuf,
    /// `brokerRole` and `brokerId` of the configuration.
    configured: (BrokerRole, i64),
    assigned: Mutex<Option<AssignedRole>>,
    last_master: Mutex<LastMaster>,
    master_path: PathBuf,
    set_path: PathBuf,
    /// The file at `set_path` is written at most once after a start.
    set_name_saved: Once,
}

impl RoleFiles {
    /// Loads the assigned role, if any. The role file is deleted if the name servers elect the master, or if `config`
    /// already has that role.
    ///
    /// Call this before the assigned role is applied to `config`, or it deletes a file that is still needed.
    ///
    /// # Errors
    /// When the file is unreadable or invalid, or the store belongs to another set.
    pub(crate) fn open(config: &BrokerConfig) -> Result<Self, RoleError> {
        check_store_belongs_to_set(
            &config.store.store_path_root_dir,
            &config.broker.broker_name,
        )?;
        let role_path = config.store.store_path_root_dir.join(ROLE_FILE);
        let configured = (config.store.broker_role, config.broker.broker_id);
        if config.store.enable_controller_mode {
            remove(&role_path)?;
        }
        let assigned = match std::fs::read(&role_path) {
            Ok(bytes) => {
                let file = PropertiesFile::parse(&bytes).unwrap_or_default();
                let assigned = AssignedRole::parse(&file).map_err(|key| {
                    let path = role_path.clone();
                    RoleError::Damaged { path, key }
                })?;
                Some(assigned)
            }
            Err(source) if source.kind() == std::io::ErrorKind::NotFound => None,
            Err(source) => {
                return Err(RoleError::Read {
                    path: role_path,
                    source,
                });
            }
        };
        let master_path = config.store.store_path_root_dir.join(MASTER_FILE);
        let files = Self {
            last_master: Mutex::new(LastMaster::read(&master_path)),
            master_path,
            set_path: config.store.store_path_root_dir.join(SET_FILE),
            set_name_saved: Once::new(),
            role_path,
            configured,
            assigned: Mutex::default(),
        };
        if let Some(assigned) = assigned {
            if files.needs_role_file(&assigned) {
                tracing::warn!(
                    "by `mqadmin broker elect` this broker has brokerRole={} and brokerId={}, not what its \
                     configuration says: see {}",
                    assigned.role.text(),
                    assigned.id,
                    files.role_path.display()
                );
            }
            // Saving the role again caches it, and removes the file if the configuration now matches.
            files.assign(assigned)?;
        }
        Ok(files)
    }

    /// Whether this broker, as master, gets short leases and may be replaced as soon as it is suspected of failing.
    ///
    /// That is safe only for a `SYNC_MASTER` with `minInSyncReplicas` above 1. Wrongly replacing an `ASYNC_MASTER`
    /// would lose messages. And with a minimum of 1, quickly dropping a slave could leave a single copy of the log.
    pub(crate) fn fails_over_quickly(&self, config: &BrokerConfig) -> bool {
        config.fails_over_quickly_as(self.role_as_master())
    }

    fn needs_role_file(&self, assigned: &AssignedRole) -> bool {
        (assigned.role, assigned.id) != self.configured || assigned.replaced.is_some()
    }

    /// Saves a role.
    ///
    /// # Errors
    /// When the file cannot be written. The role is then unchanged.
    pub(super) fn assign(&self, assigned: AssignedRole) -> Result<(), RoleError> {
        self.save(&mut self.assigned.lock(), assigned)
    }

    /// Records that the old master now follows this broker. `elected_at_ms` is the time of this broker's promotion.
    pub(super) fn clear_replaced_master(&self, elected_at_ms: i64) -> Result<(), RoleError> {
        let mut current = self.assigned.lock();
        match current
            .clone()
            .filter(|role| role.elected_at_ms == elected_at_ms)
        {
            Some(role) => self.save(
                &mut current,
                AssignedRole {
                    replaced: None,
                    ..role
                },
            ),
            None => Ok(()),
        }
    }

    fn save(
        &self,
        current: &mut Option<AssignedRole>,
        mut assigned: AssignedRole,
    ) -> Result<(), RoleError> {
        if assigned.role != BrokerRole::Slave {
            assigned.role = self.configured_master_role_or(Some(assigned.role));
        }
        if self.needs_role_file(&assigned) {
            atomic_file::write_with_backup(&self.role_path, assigned.to_text().as_bytes())?;
        } else {
            remove(&self.role_path)?;
        }
        *current = Some(assigned);
        Ok(())
    }

    pub(crate) fn master(&self, configured_address: Option<String>) -> Master {
        let assigned_master = self.assigned().and_then(|assigned| assigned.master);
        assigned_master.map_or_else(|| Master::new(configured_address), Master::with_addresses)
    }

    /// Records that the store has the messages of the broker set `name`. From now on, no broker of another set starts
    /// with this store.
    pub(super) fn save_set_name(&self, name: &str) {
        self.set_name_saved.call_once(|| {
            if read_set_name(&self.set_path).is_some() {
                return;
            }
            let mut text = String::new();
            append_pair(&mut text, "brokerName", name);
            if let Err(error) = atomic_file::write_with_backup(&self.set_path, text.as_bytes()) {
                tracing::warn!(%error, "cannot note to which broker set the store belongs");
            }
        });
    }

    pub(super) fn save_last_master(&self, address: &str, role: Option<BrokerRole>) {
        let Some(role) = role.filter(|role| *role != BrokerRole::Slave) else {
            return;
        };
        let master = LastMaster {
            role: Some(role),
            address: Some(address.to_owned()),
        };
        let mut current = self.last_master.lock();
        if *current == master {
            return;
        }
        let mut text = String::new();
        append_pair(&mut text, "brokerRole", role.text());
        append_pair(&mut text, "masterAddr", address);
        match atomic_file::write_with_backup(&self.master_path, text.as_bytes()) {
            Ok(()) => *current = master,
            Err(error) => tracing::warn!(%error, "cannot save the master's role and address"),
        }
    }

    /// The address of the master that this slave copied last. Name servers forget it when that master is lost.
    pub(crate) fn last_master(&self) -> Option<String> {
        self.last_master.lock().address.clone()
    }

    /// As [`Self::last_master`], for the store in `root`. Changes no file.
    pub(crate) fn last_master_in(root: &Path) -> Option<String> {
        LastMaster::read(&root.join(MASTER_FILE)).address
    }

    /// The `brokerRole` after a promotion. It is the first of these that is not `SLAVE`: the configured role, the
    /// assigned role, the last master's role, and `ASYNC_MASTER`.
    pub(super) fn role_as_master(&self) -> BrokerRole {
        let assigned = self
            .assigned()
            .map(|assigned| assigned.role)
            .filter(|role| *role != BrokerRole::Slave);
        self.configured_master_role_or(assigned.or(self.last_master.lock().role))
    }

    fn configured_master_role_or(&self, fallback: Option<BrokerRole>) -> BrokerRole {
        let (configured_role, _) = self.configured;
        let candidates = [Some(configured_role), fallback];
        let mut candidates = candidates.into_iter().flatten();
        let master = candidates.find(|role| *role != BrokerRole::Slave);
        master.unwrap_or(BrokerRole::AsyncMaster)
    }

    pub(super) fn is_electable(&self) -> bool {
        let (configured_role, _) = self.configured;
        configured_role != BrokerRole::Slave
    }

    pub(super) fn assigned(&self) -> Option<AssignedRole> {
        self.assigned.lock().clone()
    }
}

#[cfg(test)]
mod tests {
    use minimq_common::config::{Config, Sources};

    use super::super::Role;
    use super::*;

    fn open_as_at_start(config: &Config<BrokerConfig>) -> Result<RoleFiles, RoleError> {
        let files = RoleFiles::open(&config.to_arc())?;
        Role::apply_initial_role(&files, config);
        Ok(files)
    }

    fn config(folder: &Path, settings: &[&str]) -> Config<BrokerConfig> {
        let mut sources = Sources::default();
        sources.set_key("storePathRootDir", &folder.display().to_string());
        for pair in settings {
            sources.set(pair).unwrap();
        }
        Config::load(&sources).unwrap()
    }

    fn role(config: &Config<BrokerConfig>) -> (BrokerRole, i64) {
        let config = config.get();
        (config.store.broker_role, config.broker.broker_id)
    }

    fn promoted_role() -> AssignedRole {
        AssignedRole {
            elected_at_ms: 7,
            role: BrokerRole::SyncMaster,
            id: 0,
            master: None,
            replaced: Some(ReplacedMaster {
                address: "a:1".into(),
                id: 3,
            }),
        }
    }

    #[test]
    fn an_assigned_role_is_kept_until_the_configuration_matches_it() {
        let folder = tempfile::tempdir().unwrap();
        let slave = ["brokerRole=SLAVE", "brokerId=3"];
        let first = config(folder.path(), &slave);
        let before = open_as_at_start(&first).unwrap();
        assert_eq!(before.assigned(), None);
        before.assign(promoted_role()).unwrap();

        let again = config(folder.path(), &slave);
        let after = open_as_at_start(&again).unwrap();
        assert_eq!(role(&again), (BrokerRole::SyncMaster, 0));
        assert_eq!(after.assigned(), Some(promoted_role()));

        let changed = config(folder.path(), &["brokerRole=ASYNC_MASTER"]);
        let after = open_as_at_start(&changed).unwrap();
        after
            .clear_replaced_master(promoted_role().elected_at_ms)
            .unwrap();
        assert_eq!(
            role(&changed),
            (BrokerRole::AsyncMaster, 0),
            "the configured kind of master wins"
        );
        let back = config(folder.path(), &slave);
        open_as_at_start(&back).unwrap();
        assert_eq!(role(&back), (BrokerRole::Slave, 3), "the role file is gone");
    }

    #[test]
    fn a_slave_remembers_its_masters_role_across_restarts() {
        let folder = tempfile::tempdir().unwrap();
        let config = config(folder.path(), &["brokerRole=SLAVE", "brokerId=3"]);
        let before = open_as_at_start(&config).unwrap();
        assert_eq!(
            before.role_as_master(),
            BrokerRole::AsyncMaster,
            "the default while no master is known"
        );
        // The last two are not roles of a master, and must be ignored.
        for reported_role in ["SYNC_MASTER", "SLAVE", "?"] {
            let settings = format!("brokerRole={reported_role}\n");
            before.save_last_master(
                "m:1",
                parse_broker_role(&PropertiesFile::parse(settings.as_bytes()).unwrap()),
            );
        }
        let after = open_as_at_start(&config).unwrap();
        assert_eq!(after.role_as_master(), BrokerRole::SyncMaster);
    }

    #[test]
    fn a_damaged_role_file_prevents_the_start() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join(ROLE_FILE);
        std::fs::create_dir(path.parent().unwrap()).unwrap();
        for (text, key) in [
            ("", "elected"),
            ("elected=1\nbrokerRole=KING\nbrokerId=0\n", "brokerRole"),
            ("elected=1\nbrokerRole=SLAVE\nbrokerId=one\n", "brokerId"),
        ] {
            std::fs::write(&path, text).unwrap();
            let error = open_as_at_start(&config(folder.path(), &[]))
                .unwrap_err()
                .to_string();
            assert!(
                error.contains(key) && error.contains("role.properties"),
                "{error}"
            );
        }
    }
}
