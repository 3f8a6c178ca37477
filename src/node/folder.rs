//! The data folder of a node. A plain `minimq` uses the same layout, so its folder can be taken over by a cluster's
//! first node. `node.properties` records which node owns the folder.

use std::cell::Cell;
use std::path::{Path, PathBuf};

use minimq_broker::USERS_REVISION_FILE;
use minimq_common::acl::USERS_FILE;
use minimq_common::private_folder::create_private_folder;
use minimq_common::properties_file::{PropertiesFile, append_pair};

use super::files::{Readers, replace_file};
use super::options::Options;
use super::peers::NodeTopology;
use crate::data::{ARCHIVE_FOLDER, DataFolder};
use crate::roles::name_servers;

const NODE_FILE: &str = "node.properties";
/// The subfolder by which a broker's store is recognized.
const LOG_FOLDER: &str = "commitlog";
const FILE_HEADER: &str =
    "# Written by minimq node: whose folder this is, and on how many disks a message must be.\n";

/// Keeps a plain `minimq` from opening a node's folder, where it would accept messages without replication or access
/// control.
pub(crate) fn refuse_folder_of_node(folder: &Path) -> Result<(), String> {
    match folder.join(NODE_FILE).exists() {
        true => Err(format!(
            "{} belongs to a node: start it with `minimq node`, or choose another folder with --data",
            folder.display()
        )),
        false => Ok(()),
    }
}

/// The content of `node.properties`.
#[derive(Clone, Debug, PartialEq, Eq)]
struct NodeRecord {
    set: String,
    /// The node's position in `--peers`, from 0.
    slot: usize,
    /// How many nodes must have each message.
    copies: usize,
}

impl NodeRecord {
    fn read(folder: &Path) -> Result<Option<Self>, String> {
        let path = folder.join(NODE_FILE);
        let record = match std::fs::read(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            read => read
                .map_err(|error| error.to_string())
                .and_then(|bytes| Self::parse(&bytes)),
        };
        record.map(Some).map_err(|why| {
            format!(
                "cannot read {}: {why}. Correct it, or start this node with an empty folder",
                path.display()
            )
        })
    }

    fn parse(bytes: &[u8]) -> Result<Self, String> {
        let file = PropertiesFile::parse(bytes).map_err(|error| error.to_string())?;
        let text = |key: &str| {
            file.get(key)
                .map(str::trim)
                .ok_or_else(|| format!("{key} is missing"))
        };
        let number = |key: &str| {
            text(key)?
                .parse()
                .map_err(|_| format!("{key} is no number"))
        };
        Ok(Self {
            set: text("brokerName")?.to_owned(),
            slot: number("slot")?,
            copies: number("copies")?,
        })
    }

    fn write(&self, folder: &Path) -> Result<(), String> {
        let mut text = FILE_HEADER.to_owned();
        append_pair(&mut text, "brokerName", &self.set);
        append_pair(&mut text, "slot", &self.slot.to_string());
        append_pair(&mut text, "copies", &self.copies.to_string());
        replace_file(&folder.join(NODE_FILE), &text, Readers::All)
            .map_err(|error| error.to_string())
    }

    /// Refuses options that would give the folder to a different node, or that list fewer peers than the required
    /// number of copies.
    fn check(&self, folder: &Path, topology: &NodeTopology) -> Result<(), String> {
        let folder = folder.display();
        if self.set != topology.set {
            return Err(format!(
                "{folder} belongs to the broker set {}, but these options make this node a member of {}: give it its \
                 earlier --peers and --join, or an empty folder. If the first machine of its set has a new name, add \
                 --set brokerName={0} on all of them",
                self.set, topology.set
            ));
        }
        if self.slot != topology.slot {
            return Err(format!(
                "{folder} belongs to machine number {} in --peers, but this one is number {} now: keep the order of \
                 the list, and add machines at its end. If the list is unchanged, check which names DNS and /etc/hosts \
                 give this machine. If this node has never been ready, remove the folder instead",
                self.slot + 1,
                topology.slot + 1
            ));
        }
        if self.copies > topology.peers.len() {
            return Err(format!(
                "{folder} belongs to a set that keeps {} copies of each message, and this --peers is too short for \
                 that: list all machines, even those that are down. To shrink the set, see \"Shrink\" in \
                 docs/reference/nodes.md. If the folder has no messages yet, remove it",
                self.copies
            ));
        }
        Ok(())
    }
}

pub(super) struct NodeFolder {
    path: PathBuf,
    set: String,
    slot: usize,
    copies: Cell<usize>,
}

impl NodeFolder {
    pub(super) fn open(options: &Options, topology: &NodeTopology) -> Result<Self, String> {
        if topology.set.is_empty() || topology.set.starts_with('.') || topology.set.contains('/') {
            return Err(format!(
                "brokerName={} cannot name a folder: choose a name such as broker-b",
                topology.set
            ));
        }
        if options.data.join(LOG_FOLDER).exists() {
            let data = options.data.display();
            return Err(format!(
                "{data} is the store of a broker, and a node keeps that one level down: move its content to {data}/{}",
                topology.set
            ));
        }
        let path = DataFolder::claim_for_node(&options.data, &topology.set)
            .map_err(|error| error.to_string())?;
        let stored = NodeRecord::read(&path)?;
        let is_new = stored.is_none();
        let record = match stored {
            Some(stored) => stored,
            None => first_record(&path, topology)?,
        };
        record.check(&path, topology)?;
        let folder = Self {
            path,
            set: record.set.clone(),
            slot: record.slot,
            copies: Cell::new(record.copies),
        };
        if topology.peers.len() > 1
            && options.setting("archiveLocation").is_none()
            && let Some(archive) = folder.local_archive()
        {
            return Err(format!(
                "{} has archived messages, which the other nodes could not read. Copy it to S3 or to a shared folder, \
                 and name that place on all nodes with --set archiveLocation=…",
                archive.display()
            ));
        }
        for needed in [folder.users_folder(), folder.tls_folder()] {
            create_private_folder(&needed)
                .map_err(|error| format!("cannot create {}: {error}", needed.display()))?;
        }
        if is_new {
            record.write(&folder.path)?;
        }
        // A broker that has replicated its set's users keeps their revision in `USERS_REVISION_FILE`. If it later finds
        // that file but no users file, it concludes that its users are lost.
        //
        // A new node has no users until the setup adds one, so it gets an empty users file to prevent a false alarm.
        // If the revision file exists already, the users really are lost, and an empty file would hide that.
        let users_file = folder.users_folder().join(USERS_FILE);
        if options.key.is_some()
            && !users_file.exists()
            && !folder.users_folder().join(USERS_REVISION_FILE).exists()
        {
            replace_file(&users_file, "{ \"users\": [] }\n", Readers::Owner)
                .map_err(|error| error.to_string())?;
        }
        Ok(folder)
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn store(&self) -> PathBuf {
        self.path.join(&self.set)
    }

    pub(super) fn users_folder(&self) -> PathBuf {
        self.store().join("config")
    }

    fn tls_folder(&self) -> PathBuf {
        self.path.join("tls")
    }

    /// This node's certificate with its private key.
    pub(super) fn certificate(&self) -> PathBuf {
        self.tls_folder().join("node.pem")
    }

    pub(super) fn ca_certificates(&self) -> PathBuf {
        self.tls_folder().join("ca.pem")
    }

    /// The folder in which a plain `minimq` has archived old messages. `None` if that folder has no files.
    pub(super) fn local_archive(&self) -> Option<PathBuf> {
        Some(self.path.join(ARCHIVE_FOLDER)).filter(|archive| has_files(archive))
    }

    pub(super) fn copies(&self) -> usize {
        self.copies.get()
    }

    pub(super) fn set_copies(&self, copies: usize) -> Result<(), String> {
        NodeRecord {
            set: self.set.clone(),
            slot: self.slot,
            copies,
        }
        .write(&self.path)?;
        self.copies.set(copies);
        Ok(())
    }
}

/// Builds the record for a folder without `node.properties`. Such a folder is empty, comes from a plain `minimq`, or
/// has a restored store.
fn first_record(folder: &Path, topology: &NodeTopology) -> Result<NodeRecord, String> {
    let entries = std::fs::read_dir(folder)
        .map_err(|error| format!("cannot read {}: {error}", folder.display()))?;
    let is_store = |name: &String| folder.join(name).join(LOG_FOLDER).exists();
    let names = entries
        .flatten()
        .map(|entry| entry.file_name().to_string_lossy().into_owned());
    let stores: Vec<String> = names.filter(is_store).collect();
    if stores.iter().any(|store| *store != topology.set)
        || name_servers::count_raft_members(folder) > 1
    {
        return Err(format!(
            "{} has the files of other servers than one member of {}. Only the folder of a plain `minimq` can become a \
             node: start with an empty folder, and restore a backup into it",
            folder.display(),
            topology.set
        ));
    }
    let has_messages = !stores.is_empty();
    if has_messages && topology.slot != 0 {
        return Err(format!(
            "{} has messages, so this machine must be the first one in --peers: change the order on all machines, or \
             choose an empty folder with --data",
            folder.display()
        ));
    }
    Ok(NodeRecord {
        set: topology.set.clone(),
        slot: topology.slot,
        // A node with an existing store requires only one copy at first, so that it accepts messages while the other
        // nodes are still copying the store.
        copies: if has_messages { 1 } else { topology.majority() },
    })
}

fn has_files(folder: &Path) -> bool {
    let mut entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    entries.any(|entry| !entry.path().is_dir() || has_files(&entry.path()))
}
