//! Tracks the filters that consumers have uploaded, by topic, group and connection, and chooses the filter for each
//! pull.
//!
//! Callers pass in the time, and no function blocks.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use minimq_filter_engine::{Filter, FilterHash};

use crate::active_filter::{ActiveFilter, FilterKey};

/// The members of a group disagree if they have uploaded different filters within this time. Consumers repeat their
/// upload every 30 s.
const RECENT_UPLOAD_WINDOW: Duration = Duration::from_secs(60);
const INSTANCE_IDLE_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug)]
struct Upload {
    filter: Arc<ActiveFilter>,
    crc: i32,
    uploaded_at: Instant,
    used_at: Instant,
}

/// All filters of a topic and group, the latest upload last.
#[derive(Debug)]
struct GroupFilters {
    uploads: Vec<Upload>,
    /// In repository mode: the registered class name.
    class_name: Option<Arc<str>>,
    /// Why the last upload failed.
    last_error: Option<String>,
    used_at: Instant,
}

#[derive(Debug)]
pub(crate) struct FilterRegistry {
    entries: HashMap<FilterKey, GroupFilters>,
    /// The filters that each connection has uploaded.
    connections: HashMap<u64, HashMap<FilterKey, Arc<ActiveFilter>>>,
    /// The maximum number of filters, over all groups.
    limit: usize,
}

#[derive(Debug, Clone)]
pub(crate) struct UploadInfo {
    pub(crate) key: FilterKey,
    pub(crate) class_name: Arc<str>,
    /// The checksum as sent; 0 if it is missing.
    pub(crate) crc: i32,
    pub(crate) hash: FilterHash,
    /// `None` if the uploader's connection has closed, or if the filter comes from the repository.
    pub(crate) connection: Option<u64>,
}

#[derive(Debug)]
pub(crate) enum FilterChoice {
    Filter(Arc<ActiveFilter>),
    /// Members of the group use different filters, and this connection has uploaded none.
    Ambiguous,
    /// There is no filter. Holds the reason if an upload has failed.
    None(Option<String>),
    /// In repository mode: the name is registered, but the module has not been fetched. Holds the reason if fetching
    /// has failed.
    NotFetched(Option<String>),
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0} filters are in use, that is the limit (maxFilters); upload again later")]
pub(crate) struct RegistryFull(usize);

impl FilterRegistry {
    pub(crate) fn new(limit: usize) -> Self {
        Self {
            entries: HashMap::new(),
            connections: HashMap::new(),
            limit,
        }
    }

    /// If the uploaded filter is already in use, makes it the group's latest. Returns `false` if the upload must be
    /// compiled and installed.
    pub(crate) fn refresh_if_known(&mut self, info: &UploadInfo, now: Instant) -> bool {
        let Some(entry) = self.entries.get_mut(&info.key) else {
            return false;
        };
        let is_same_filter = |upload: &Upload| {
            upload.filter.hash() == info.hash && upload.filter.class_name == info.class_name
        };
        let Some(at) = entry.uploads.iter().position(is_same_filter) else {
            // The module is new. As in RocketMQ, an upload without a checksum is ignored if the uploader's pulls
            // already get some filter.
            let group_has_filter = !entry.uploads.is_empty();
            let pulls_get_filter = |connection| {
                matches!(
                    self.choose(connection, &info.key, now),
                    FilterChoice::Filter(_)
                )
            };
            let lacks_checksum = info.crc == 0;
            return lacks_checksum && info.connection.map_or(group_has_filter, pulls_get_filter);
        };
        let mut upload = entry.uploads.remove(at);
        upload.uploaded_at = now;
        upload.used_at = now;
        if info.crc != 0 {
            upload.crc = info.crc;
        }
        bind_to_connection(&mut self.connections, info, &upload.filter);
        entry.uploads.push(upload);
        entry.last_error = None;
        entry.used_at = now;
        true
    }

    /// Puts a compiled filter in use. Batches that already run continue with their filter.
    pub(crate) fn install(
        &mut self,
        info: &UploadInfo,
        filter: &Arc<Filter>,
        now: Instant,
    ) -> Result<(), RegistryFull> {
        if self.refresh_if_known(info, now) {
            return Ok(());
        }
        // An entry without filters, which has only a class name or an error, also counts towards the limit.
        let in_use: usize = self
            .entries
            .values()
            .map(|entry| entry.uploads.len().max(1))
            .sum();
        if in_use >= self.limit {
            return Err(RegistryFull(in_use));
        }
        let filter = Arc::new(ActiveFilter::new(
            info.key.clone(),
            info.class_name.clone(),
            filter.clone(),
        ));
        bind_to_connection(&mut self.connections, info, &filter);
        let entry = self
            .entries
            .entry(info.key.clone())
            .or_insert_with(|| GroupFilters::new(now));
        entry.uploads.push(Upload {
            filter,
            crc: info.crc,
            uploaded_at: now,
            used_at: now,
        });
        entry.last_error = None;
        entry.used_at = now;
        Ok(())
    }

    /// In repository mode: puts a compiled filter in use as the only one of its topic and group.
    pub(crate) fn replace(
        &mut self,
        info: &UploadInfo,
        filter: &Arc<Filter>,
        now: Instant,
    ) -> Result<(), RegistryFull> {
        // Remove the old filters first, so that they do not count towards the limit.
        let mut old = Vec::new();
        if let Some(entry) = self.entries.get_mut(&info.key)
            && !entry
                .uploads
                .iter()
                .any(|upload| upload.filter.hash() == info.hash)
        {
            old = std::mem::take(&mut entry.uploads);
        }
        let installed = self.install(info, filter, now);
        if installed.is_err()
            && let Some(entry) = self.entries.get_mut(&info.key)
        {
            entry.uploads.append(&mut old);
        }
        installed
    }

    pub(crate) fn lacks_filter(&self, key: &FilterKey) -> bool {
        self.entries
            .get(key)
            .is_none_or(|entry| entry.uploads.is_empty())
    }

    /// Remembers why an upload failed. Filters in use stay in use.
    pub(crate) fn record_refusal(&mut self, key: &FilterKey, reason: String, now: Instant) {
        if let Some(entry) = self.entries.get_mut(key) {
            entry.last_error = Some(reason);
        } else if self.entries.len() < self.limit {
            let mut entry = GroupFilters::new(now);
            entry.last_error = Some(reason);
            self.entries.insert(key.clone(), entry);
        }
    }

    /// In repository mode: registers the class name of a group. A later name does not replace the first. Returns `true`
    /// if the group had no name yet.
    pub(crate) fn register_class(
        &mut self,
        key: &FilterKey,
        class_name: &str,
        now: Instant,
    ) -> Result<bool, RegistryFull> {
        if !self.entries.contains_key(key) && self.entries.len() >= self.limit {
            return Err(RegistryFull(self.entries.len()));
        }
        let entry = self
            .entries
            .entry(key.clone())
            .or_insert_with(|| GroupFilters::new(now));
        entry.used_at = now;
        for upload in &mut entry.uploads {
            upload.used_at = now;
        }
        let is_first_name = entry.class_name.is_none();
        entry.class_name.get_or_insert_with(|| class_name.into());
        Ok(is_first_name)
    }

    /// In repository mode: the registered class names, with the topics and groups that use them.
    pub(crate) fn classes(&self) -> HashMap<Arc<str>, Vec<FilterKey>> {
        let mut classes: HashMap<Arc<str>, Vec<FilterKey>> = HashMap::new();
        for (key, entry) in &self.entries {
            if let Some(name) = &entry.class_name {
                classes.entry(name.clone()).or_default().push(key.clone());
            }
        }
        classes
    }

    /// Chooses the filter for a pull: the one that this connection has uploaded. If it has uploaded none, the group's
    /// latest filter is used, unless a different filter was also uploaded recently.
    pub(crate) fn choose(
        &mut self,
        connection: u64,
        key: &FilterKey,
        now: Instant,
    ) -> FilterChoice {
        let connection_upload = self
            .connections
            .get(&connection)
            .and_then(|uploads| uploads.get(key))
            .cloned();
        let Some(entry) = self.entries.get_mut(key) else {
            return FilterChoice::None(None);
        };
        entry.used_at = now;
        let chosen = match (connection_upload, entry.uploads.last()) {
            (Some(connection_upload), _) => connection_upload,
            (None, Some(newest)) => {
                let newest = newest.filter.clone();
                let recent = |upload: &&Upload| {
                    now.saturating_duration_since(upload.uploaded_at) < RECENT_UPLOAD_WINDOW
                };
                let all_agree = entry
                    .uploads
                    .iter()
                    .filter(recent)
                    .all(|upload| Arc::ptr_eq(&upload.filter, &newest));
                if !all_agree {
                    return FilterChoice::Ambiguous;
                }
                newest
            }
            (None, None) if entry.class_name.is_some() => {
                return FilterChoice::NotFetched(entry.last_error.clone());
            }
            (None, None) => return FilterChoice::None(entry.last_error.clone()),
        };
        for upload in &mut entry.uploads {
            if Arc::ptr_eq(&upload.filter, &chosen) {
                upload.used_at = now;
            }
        }
        FilterChoice::Filter(chosen)
    }

    pub(crate) fn lacks_upload(&self, connection: u64, key: &FilterKey) -> bool {
        let uploads = self.connections.get(&connection);
        uploads.is_none_or(|uploads| !uploads.contains_key(key))
    }

    pub(crate) fn connection_closed(&mut self, connection: u64) {
        self.connections.remove(&connection);
    }

    /// Removes and returns the filters that were unused for `expiry`. Also drops idle instances.
    pub(crate) fn expire(&mut self, expiry: Duration, now: Instant) -> Vec<Arc<ActiveFilter>> {
        let mut expired = Vec::new();
        for entry in self.entries.values_mut() {
            entry.uploads.retain(|upload| {
                let unused = now.saturating_duration_since(upload.used_at);
                if unused >= INSTANCE_IDLE_TIMEOUT.min(expiry) {
                    upload.filter.drop_idle_instance();
                }
                let keep = unused < expiry;
                if !keep {
                    expired.push(upload.filter.clone());
                }
                keep
            });
        }
        self.entries.retain(|_, entry| {
            !entry.uploads.is_empty() || now.saturating_duration_since(entry.used_at) < expiry
        });
        for uploads in self.connections.values_mut() {
            uploads.retain(|_, filter| {
                !expired
                    .iter()
                    .any(|expired_filter| Arc::ptr_eq(expired_filter, filter))
            });
        }
        self.connections.retain(|_, uploads| !uploads.is_empty());
        expired
    }

    /// All filters, sorted by topic and group, each with the number of connections that uploaded it.
    pub(crate) fn list(&self) -> Vec<(Arc<ActiveFilter>, usize)> {
        let mut uploaders: HashMap<*const ActiveFilter, usize> = HashMap::new();
        for filter in self.connections.values().flat_map(HashMap::values) {
            *uploaders.entry(Arc::as_ptr(filter)).or_default() += 1;
        }
        let uploads = self.entries.values().flat_map(|entry| &entry.uploads);
        let mut list: Vec<_> = uploads
            .map(|upload| {
                let uploaders = uploaders
                    .get(&Arc::as_ptr(&upload.filter))
                    .copied()
                    .unwrap_or(0);
                (upload.filter.clone(), uploaders)
            })
            .collect();
        list.sort_by(|(a, _), (b, _)| a.key.cmp(&b.key));
        list
    }

    /// The hashes of the filters recently uploaded for a topic and group. More than one means that the group's members
    /// disagree.
    pub(crate) fn recent_hashes(&self, key: &FilterKey, now: Instant) -> Vec<FilterHash> {
        let uploads = self
            .entries
            .get(key)
            .map(|entry| entry.uploads.as_slice())
            .unwrap_or_default();
        let recent = uploads.iter().filter(|upload| {
            now.saturating_duration_since(upload.uploaded_at) < RECENT_UPLOAD_WINDOW
        });
        recent.map(|upload| upload.filter.hash()).collect()
    }
}

impl GroupFilters {
    fn new(now: Instant) -> Self {
        Self {
            uploads: Vec::new(),
            class_name: None,
            last_error: None,
            used_at: now,
        }
    }
}

fn bind_to_connection(
    connections: &mut HashMap<u64, HashMap<FilterKey, Arc<ActiveFilter>>>,
    info: &UploadInfo,
    filter: &Arc<ActiveFilter>,
) {
    if let Some(connection) = info.connection {
        connections
            .entry(connection)
            .or_default()
            .insert(info.key.clone(), filter.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use minimq_filter_engine::{Engine, EngineConfig};

    struct Fixture {
        engine: Engine,
        registry: FilterRegistry,
        now: Instant,
        held: Vec<Arc<Filter>>,
    }

    fn module(n: u32) -> String {
        format!(
            "(module (memory (export \"memory\") 1) (func (export \"minimq_filter_abi_1\"))
               (func (export \"filter\") (result i32) i32.const {n}))"
        )
    }

    impl Fixture {
        fn new(limit: usize) -> Self {
            Self {
                engine: Engine::new(EngineConfig::default()).unwrap(),
                registry: FilterRegistry::new(limit),
                now: Instant::now(),
                held: Vec::new(),
            }
        }

        fn info(connection: u64, n: u32, crc: i32) -> UploadInfo {
            UploadInfo {
                key: key(),
                class_name: "C".into(),
                crc,
                hash: FilterHash::of(module(n).as_bytes()),
                connection: Some(connection),
            }
        }

        /// Uploads `module(n)`. Returns whether it had to be compiled.
        fn upload(&mut self, connection: u64, n: u32, crc: i32) -> bool {
            let info = Self::info(connection, n, crc);
            if self.registry.refresh_if_known(&info, self.now) {
                return false;
            }
            let filter = self.engine.compile(module(n).as_bytes()).unwrap();
            self.registry.install(&info, &filter, self.now).unwrap();
            self.held.push(filter);
            true
        }

        /// The `n` of the module that this connection's pulls get.
        fn chosen(&mut self, connection: u64) -> Result<u32, FilterChoice> {
            match self.registry.choose(connection, &key(), self.now) {
                FilterChoice::Filter(filter) => Ok((0..9)
                    .find(|n| FilterHash::of(module(*n).as_bytes()) == filter.hash())
                    .unwrap()),
                other => Err(other),
            }
        }

        fn wait(&mut self, seconds: u64) {
            self.now += Duration::from_secs(seconds);
        }
    }

    fn key() -> FilterKey {
        FilterKey {
            topic: "T".into(),
            group: "G".into(),
        }
    }

    const EXPIRY: Duration = Duration::from_secs(600);

    #[test]
    fn each_connection_has_the_filter_it_uploaded() {
        let mut fixture = Fixture::new(10);
        assert!(matches!(fixture.chosen(1), Err(FilterChoice::None(None))));
        assert!(fixture.upload(1, 1, 11));
        assert_eq!(
            fixture.chosen(2).unwrap(),
            1,
            "a connection without an upload gets the group's only filter"
        );
        assert!(fixture.upload(2, 2, 12));
        assert_eq!(
            (fixture.chosen(1).unwrap(), fixture.chosen(2).unwrap()),
            (1, 2)
        );
        assert!(matches!(fixture.chosen(3), Err(FilterChoice::Ambiguous)));
        assert_eq!(fixture.registry.recent_hashes(&key(), fixture.now).len(), 2);
        // Alternating between known filters compiles nothing.
        for _ in 0..3 {
            assert!(!fixture.upload(1, 1, 11));
            assert!(!fixture.upload(2, 2, 12));
        }
        // A minute after the last upload of module 2, a connection without an upload gets module 1.
        fixture.registry.connection_closed(2);
        fixture.wait(59);
        assert!(!fixture.upload(1, 1, 11));
        assert!(matches!(fixture.chosen(3), Err(FilterChoice::Ambiguous)));
        fixture.wait(1);
        assert_eq!(fixture.chosen(3).unwrap(), 1);
    }

    #[test]
    fn checksum_zero_never_replaces() {
        let mut fixture = Fixture::new(10);
        assert!(
            fixture.upload(1, 1, 0),
            "a group's first filter needs no checksum"
        );
        assert!(!fixture.upload(1, 2, 0));
        assert_eq!(fixture.chosen(1).unwrap(), 1);
        assert!(fixture.upload(1, 2, 5));
        assert_eq!(fixture.chosen(1).unwrap(), 2);
        // Connection 3 gets no filter, so its upload without a checksum replaces nothing, and is accepted.
        assert!(matches!(fixture.chosen(3), Err(FilterChoice::Ambiguous)));
        assert!(fixture.upload(3, 3, 0));
        assert_eq!(
            (fixture.chosen(1).unwrap(), fixture.chosen(3).unwrap()),
            (2, 3)
        );
    }

    #[test]
    fn filters_expire_after_their_last_use_or_upload() {
        let mut fixture = Fixture::new(10);
        fixture.upload(1, 1, 1);
        fixture.wait(599);
        assert!(fixture.registry.expire(EXPIRY, fixture.now).is_empty());
        fixture.chosen(1).unwrap();
        fixture.wait(599);
        assert!(fixture.registry.expire(EXPIRY, fixture.now).is_empty());
        fixture.wait(1);
        assert_eq!(fixture.registry.expire(EXPIRY, fixture.now).len(), 1);
        assert!(matches!(fixture.chosen(1), Err(FilterChoice::None(None))));
        assert!(fixture.registry.connections.is_empty() && fixture.registry.entries.is_empty());
    }

    #[test]
    fn the_number_of_filters_is_bounded() {
        let mut fixture = Fixture::new(2);
        fixture.upload(1, 1, 1);
        fixture.upload(1, 2, 2);
        let filter = fixture.engine.compile(module(3).as_bytes()).unwrap();
        let refused = fixture
            .registry
            .install(&Fixture::info(1, 3, 3), &filter, fixture.now);
        assert_eq!(refused, Err(RegistryFull(2)));
        assert_eq!(fixture.chosen(1).unwrap(), 2);
    }

    #[test]
    fn a_failed_upload_is_remembered_and_replaces_nothing() {
        let mut fixture = Fixture::new(10);
        fixture
            .registry
            .record_refusal(&key(), "bad".into(), fixture.now);
        assert!(
            matches!(fixture.chosen(1), Err(FilterChoice::None(Some(reason))) if reason == "bad")
        );
        fixture.upload(1, 1, 1);
        fixture
            .registry
            .record_refusal(&key(), "bad".into(), fixture.now);
        assert_eq!(fixture.chosen(1).unwrap(), 1);
    }

    #[test]
    fn in_repository_mode_the_first_name_counts() {
        let mut fixture = Fixture::new(10);
        assert_eq!(
            fixture.registry.register_class(&key(), "a.B", fixture.now),
            Ok(true)
        );
        assert_eq!(
            fixture.registry.register_class(&key(), "c.D", fixture.now),
            Ok(false)
        );
        assert!(matches!(
            fixture.chosen(1),
            Err(FilterChoice::NotFetched(None))
        ));
        let classes = fixture.registry.classes();
        assert_eq!(
            classes.keys().map(|name| &**name).collect::<Vec<_>>(),
            ["a.B"]
        );
        let filter = fixture.engine.compile(module(4).as_bytes()).unwrap();
        let info = UploadInfo {
            connection: None,
            ..Fixture::info(1, 4, 0)
        };
        fixture
            .registry
            .install(&info, &filter, fixture.now)
            .unwrap();
        assert_eq!(fixture.chosen(9).unwrap(), 4);
    }
}
