//! What a broker keeps of its role across restarts. `config/role.properties` has the role that `mqadmin electMaster` assigned. It
//! overrides the configured `brokerRole` and `brokerId`, until the configuration matches it.

use std::path::{Path, PathBuf};
use std::sync::Once;

use minimq_common::atomic_file;
use minimq_common::atomic_file::AtomicFileError;
use minimq_common::config::{Reading, Value};
use minimq_common::properties_file::{PropertiesFile, append_pair};

use crate::base::Mutex;
use crate::config::{BrokerConfig, BrokerRole};

use super::master::{Master, Places};

const FILE: &str = "config/role.properties";
/// The file in which a slave saves its master's `brokerRole` and address.
const MASTER_FILE: &str = "config/master.properties";
/// The `brokerName` of the set whose messages the store has. A store that was never replicated has no such file.
const SET_FILE: &str = "config/set.properties";
const HEAD: &str = "# Written by mqadmin electMaster. It counts more than brokerRole and brokerId of the configuration.
# To have those count again, delete this file while the broker is stopped.
";

/// Why a role cannot be loaded or saved.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RoleError {
    #[error("cannot read {path}: {source}")]
    Read {
        path: PathBuf,
        source: std::io::Error,
    },
    #[error(
        "{path}: {key} is missing or wrong. The file says whether this broker is a master or a slave; delete it to have \
         brokerRole and brokerId of the configuration count, if no other broker is master in its place"
    )]
    Damaged { path: PathBuf, key: &'static str },
    #[error(
        "the store belongs to the broker set {theirs}, but this broker has brokerName={own}: correct storePathRootDir or brokerName, \
         or use an empty store. To rename the whole set, delete {path} on each of its brokers"
    )]
    Foreign {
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

/// A role that `mqadmin electMaster` assigned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct AssignedRole {
    /// Time of the election, ms since 1970. Of two masters, the later one wins.
    pub(crate) elected: i64,
    pub(crate) role: BrokerRole,
    /// `brokerId`.
    pub(crate) id: i64,
    /// On a slave: the master's addresses, until name servers report others.
    pub(crate) master: Option<Places>,
    /// On a master: the old master, if it has not been notified yet.
    pub(crate) replaced: Option<Replaced>,
}

/// A master that an election has replaced.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Replaced {
    /// Where clients reach it.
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
            Some(address) => Some(Replaced {
                address,
                id: number("replacedId")?,
            }),
            None => None,
        };
        let master = text("masterLogAddr").zip(text("masterAddr"));
        Ok(Self {
            elected: number("elected")?,
            role: role_in(file).ok_or("brokerRole")?,
            id: number("brokerId")?,
            master: master.map(|(log, clients)| Places { log, clients }),
            replaced,
        })
    }

    fn to_text(&self) -> String {
        let mut text = HEAD.to_owned();
        let mut pair = |key: &str, value: &str| append_pair(&mut text, key, value);
        pair("brokerRole", self.role.text());
        pair("brokerId", &self.id.to_string());
        pair("elected", &self.elected.to_string());
        if let Some(Places { log, clients }) = &self.master {
            pair("masterLogAddr", log);
            pair("masterAddr", clients);
        }
        if let Some(Replaced { address, id }) = &self.replaced {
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

pub(super) fn role_in(file: &PropertiesFile) -> Option<BrokerRole> {
    BrokerRole::parse(file.get("brokerRole")?.trim(), Reading::Start).ok()
}

/// Refuses the store of another broker set. Its messages would reach the consumers of this one, and the tables of the master would
/// replace those of the slaves.
fn check_set(root: &Path, own: &str) -> Result<(), RoleError> {
    let path = root.join(SET_FILE);
    match set_in(&path) {
        Some(theirs) if theirs != own => {
            let own = own.to_owned();
            Err(RoleError::Foreign { path, theirs, own })
        }
        _ => Ok(()),
    }
}

fn set_in(path: &Path) -> Option<String> {
    let file = PropertiesFile::parse(&std::fs::read(path).ok()?).ok()?;
    file.get("brokerName").map(str::to_owned)
}

/// The master that a slave copied last.
#[derive(Debug, PartialEq, Eq)]
struct LastMaster {
    /// The slave inherits this `brokerRole` when it is promoted.
    role: Option<BrokerRole>,
    /// Where clients reach it.
    address: Option<String>,
}

impl LastMaster {
    fn read(path: &Path) -> Self {
        let saved = std::fs::read(path).unwrap_or_default();
        let saved = PropertiesFile::parse(&saved).unwrap_or_default();
        Self {
            role: role_in(&saved),
            address: saved.get("masterAddr").map(str::to_owned),
        }
    }
}

/// The files, and their content.
#[derive(Debug)]
pub(crate) struct RoleFiles {
    path: PathBuf,
    /// `brokerRole` and `brokerId` of the configuration.
    configured: (BrokerRole, i64),
    assigned: Mutex<Option<AssignedRole>>,
    /// `master_path` keeps it across restarts.
    last_master: Mutex<LastMaster>,
    master_path: PathBuf,
    /// The file that names the store's broker set. It is written at most once after a start.
    set_path: PathBuf,
    set_noted: Once,
}

impl RoleFiles {
    /// Loads the assigned role, if any. A member of a set that elects its master discards it.
    /// `keys` must still have the configured role, because the file is removed if it says the same.
    ///
    /// # Errors
    /// When the file is unreadable or invalid, or the store belongs to another set.
    pub(crate) fn open(keys: &BrokerConfig) -> Result<Self, RoleError> {
        check_set(&keys.store.store_path_root_dir, &keys.broker.broker_name)?;
        let path = keys.store.store_path_root_dir.join(FILE);
        let configured = (keys.store.broker_role, keys.broker.broker_id);
        if keys.store.enable_controller_mode {
            remove(&path)?;
        }
        let assigned = match std::fs::read(&path) {
            Ok(bytes) => {
                let file = PropertiesFile::parse(&bytes).unwrap_or_default();
                let assigned = AssignedRole::parse(&file).map_err(|key| {
                    let path = path.clone();
                    RoleError::Damaged { path, key }
                })?;
                Some(assigned)
            }
            Err(source) if source.kind() == std::io::ErrorKind::NotFound => None,
            Err(source) => return Err(RoleError::Read { path, source }),
        };
        let master_path = keys.store.store_path_root_dir.join(MASTER_FILE);
        let role = Self {
            last_master: Mutex::new(LastMaster::read(&master_path)),
            master_path,
            set_path: keys.store.store_path_root_dir.join(SET_FILE),
            set_noted: Once::new(),
            path,
            configured,
            assigned: Mutex::default(),
        };
        if let Some(assigned) = assigned {
            if role.is_needed(&assigned) {
                tracing::warn!(
                    "by `mqadmin broker elect` this broker has brokerRole={} and brokerId={}, not what its configuration says: \
                     see {}",
                    assigned.role.text(),
                    assigned.id,
                    role.path.display()
                );
            }
            role.assign(assigned)?;
        }
        Ok(role)
    }

    /// Whether this broker, as master, has the short lease and may be replaced on a suspicion. A wrong one would cost an `ASYNC_MASTER`
    /// messages, and without a minimum a dropped slave could leave one copy.
    pub(crate) fn fails_over_quickly(&self, keys: &BrokerConfig) -> bool {
        keys.fails_over_quickly_as(self.own_kind())
    }

    /// Whether the file is needed: the role differs from the configuration, or the old master must still be notified.
    fn is_needed(&self, assigned: &AssignedRole) -> bool {
        (assigned.role, assigned.id) != self.configured || assigned.replaced.is_some()
    }

    /// Saves a role.
    ///
    /// # Errors
    /// When the file cannot be written; then nothing has changed.
    pub(super) fn assign(&self, assigned: AssignedRole) -> Result<(), RoleError> {
        self.save(&mut self.assigned.lock(), assigned)
    }

    /// The master that was replaced at the time `elected` follows this one, and need not be told again.
    pub(super) fn replaced_follows(&self, elected: i64) -> Result<(), RoleError> {
        let mut known = self.assigned.lock();
        match known.clone().filter(|role| role.elected == elected) {
            Some(role) => self.save(
                &mut known,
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
        known: &mut Option<AssignedRole>,
        mut assigned: AssignedRole,
    ) -> Result<(), RoleError> {
        if assigned.role != BrokerRole::Slave {
            assigned.role = self.as_master(Some(assigned.role));
        }
        if self.is_needed(&assigned) {
            atomic_file::write_with_backup(&self.path, assigned.to_text().as_bytes())?;
        } else {
            remove(&self.path)?;
        }
        *known = Some(assigned);
        Ok(())
    }

    /// A slave's master: the assigned one, or else the configured one.
    pub(crate) fn master(&self, configured: Option<String>) -> Master {
        let told = self.assigned().and_then(|assigned| assigned.master);
        told.map_or_else(|| Master::new(configured), Master::with_addresses)
    }

    /// Notes that the store has the messages of the broker set `name`. No broker of another set starts with it from now on.
    pub(super) fn belongs_to(&self, name: &str) {
        self.set_noted.call_once(|| {
            if set_in(&self.set_path).is_some() {
                return;
            }
            let mut text = String::new();
            append_pair(&mut text, "brokerName", name);
            if let Err(error) = atomic_file::write_with_backup(&self.set_path, text.as_bytes()) {
                tracing::warn!(%error, "cannot note to which broker set the store belongs");
            }
        });
    }

    /// Saves the master's address and its `brokerRole`.
    pub(super) fn master_is(&self, address: &str, role: Option<BrokerRole>) {
        let Some(role) = role.filter(|role| *role != BrokerRole::Slave) else {
            return;
        };
        let master = LastMaster {
            role: Some(role),
            address: Some(address.to_owned()),
        };
        let mut known = self.last_master.lock();
        if *known == master {
            return;
        }
        let mut text = String::new();
        append_pair(&mut text, "brokerRole", role.text());
        append_pair(&mut text, "masterAddr", address);
        match atomic_file::write_with_backup(&self.master_path, text.as_bytes()) {
            Ok(()) => *known = master,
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

    /// The `brokerRole` after a promotion: the configured one, or else that of the last master.
    pub(super) fn own_kind(&self) -> BrokerRole {
        let assigned = self
            .assigned()
            .map(|assigned| assigned.role)
            .filter(|role| *role != BrokerRole::Slave);
        self.as_master(assigned.or(self.last_master.lock().role))
    }

    fn as_master(&self, before: Option<BrokerRole>) -> BrokerRole {
        let known = [Some(self.configured.0), before];
        let mut known = known.into_iter().flatten();
        let master = known.find(|role| *role != BrokerRole::Slave);
        master.unwrap_or(BrokerRole::AsyncMaster)
    }

    /// Whether the configuration lets this broker be elected.
    pub(super) fn is_electable(&self) -> bool {
        self.configured.0 != BrokerRole::Slave
    }

    /// The assigned role, if any.
    pub(super) fn assigned(&self) -> Option<AssignedRole> {
        self.assigned.lock().clone()
    }
}

#[cfg(test)]
mod tests {
    use minimq_common::config::{Config, Sources};

    use super::super::Role;
    use super::*;

    /// As a start does.
    fn take_up(config: &Config<BrokerConfig>) -> Result<RoleFiles, RoleError> {
        let files = RoleFiles::open(&config.to_arc())?;
        Role::apply_first(&files, config);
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
        let keys = config.get();
        (keys.store.broker_role, keys.broker.broker_id)
    }

    fn master() -> AssignedRole {
        AssignedRole {
            elected: 7,
            role: BrokerRole::SyncMaster,
            id: 0,
            master: None,
            replaced: Some(Replaced {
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
        let before = take_up(&first).unwrap();
        assert_eq!(before.assigned(), None);
        before.assign(master()).unwrap();

        let again = config(folder.path(), &slave);
        let after = take_up(&again).unwrap();
        assert_eq!(role(&again), (BrokerRole::SyncMaster, 0));
        assert_eq!(after.assigned(), Some(master()));

        let changed = config(folder.path(), &["brokerRole=ASYNC_MASTER"]);
        let after = take_up(&changed).unwrap();
        after.replaced_follows(7).unwrap();
        assert_eq!(role(&changed), (BrokerRole::AsyncMaster, 0), "its own kind");
        let back = config(folder.path(), &slave);
        take_up(&back).unwrap();
        assert_eq!(role(&back), (BrokerRole::Slave, 3), "nothing was kept");
    }

    #[test]
    fn a_slave_remembers_its_masters_role_across_restarts() {
        let folder = tempfile::tempdir().unwrap();
        let config = config(folder.path(), &["brokerRole=SLAVE", "brokerId=3"]);
        let before = take_up(&config).unwrap();
        assert_eq!(before.own_kind(), BrokerRole::AsyncMaster, "not known");
        for told in ["SYNC_MASTER", "SLAVE", "?"] {
            let settings = format!("brokerRole={told}\n");
            before.master_is(
                "m:1",
                role_in(&PropertiesFile::parse(settings.as_bytes()).unwrap()),
            );
        }
        let after = take_up(&config).unwrap();
        assert_eq!(after.own_kind(), BrokerRole::SyncMaster);
    }

    #[test]
    fn a_damaged_role_file_prevents_the_start() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join(FILE);
        std::fs::create_dir(path.parent().unwrap()).unwrap();
        for (text, key) in [
            ("", "elected"),
            ("elected=1\nbrokerRole=KING\nbrokerId=0\n", "brokerRole"),
            ("elected=1\nbrokerRole=SLAVE\nbrokerId=one\n", "brokerId"),
        ] {
            std::fs::write(&path, text).unwrap();
            let error = take_up(&config(folder.path(), &[]))
                .unwrap_err()
                .to_string();
            assert!(
                error.contains(key) && error.contains("role.properties"),
                "{error}"
            );
        }
    }
}
