//! Plans the `filters` section, and the filters attached to groups. A module is identified by its hash, so applying a
//! file again deploys no new version.
//!
//! A group normally uses a filter's module from the `filters` section. It may instead *pin* a module of its own, or use
//! a `where` expression.

use std::collections::BTreeMap;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use minimq_protocol::body::{FilterAttachment, FilterVersion};
use minimq_protocol::filter::on_error::OnError;
use minimq_protocol::name::{
    FILTERSRV_CONSUMER_GROUP, RETRY_PREFIX, TOOLS_CONSUMER_GROUP, is_system_group,
};
use ring::digest::{SHA256, digest};
use serde_json::json;

use super::format::{Attachment, ClusterFile, Module};
use super::plan::{Plan, Request};
use super::source::SourceFile;
use super::state::SetState;
use crate::connection::context::Context;
use crate::failure::Failure;
use crate::filter_module::{check_module, read_module};
use crate::queries::body_text::to_hex;
use crate::queries::settings::Settings;
use crate::queries::where_filter::WhereFilter;
use crate::queries::where_trial::Trial;

const MAX_NAME_LEN: usize = 64;

struct Planner<'p> {
    plan: &'p mut Plan,
    sets: &'p [SetState],
    source: &'p SourceFile,
    /// The versions that every set has once the plan is carried out.
    planned: Vec<FilterVersion>,
}

pub(super) async fn plan(
    cx: &Context,
    plan: &mut Plan,
    sets: &[SetState],
    source: &SourceFile,
    file: &ClusterFile,
) {
    let mut planner = Planner {
        plan,
        sets,
        source,
        planned: Vec::new(),
    };
    let attachments = || {
        file.groups.iter().flat_map(|(group, entry)| {
            entry
                .filters
                .iter()
                .map(move |(topic, attachment)| (group, topic, attachment))
        })
    };
    // Deploy the pinned modules first, so that the module in the `filters` section gets the highest version number.
    let mut pinned = BTreeMap::new();
    for (group, topic, entry) in attachments() {
        if let (Some(name), Some(module)) = (&entry.filter, &entry.pinned) {
            pinned.insert(
                (group, topic),
                planner.plan_module_in_file(
                    &["groups", group, "filters", topic, "pinned"],
                    name,
                    module,
                ),
            );
        }
    }
    let declared = BTreeMap::from_iter(file.filters.iter().map(|(name, module)| {
        (
            name,
            planner.plan_module_in_file(&["filters", name], name, module),
        )
    }));
    for (group, topic, entry) in attachments() {
        let path = ["groups", group, "filters", topic];
        planner.check_group_and_topic(&path, file, group, topic);
        let Some(from_file) = planner.new_attachment(&path, group, topic, entry) else {
            continue;
        };
        let mut desired = with_current_settings(sets, group, topic, &from_file);
        // An expression has no module or version, and is stored in the attachment's parameters. Validate it only if it
        // is new.
        if let Some(expression) = from_file.expression() {
            let mut existing = sets.iter().filter_map(|set| set.attachment(group, topic));
            if !existing.any(|before| before.expression() == Some(expression)) {
                planner.plan.ok_or_add_error(
                    &[&path[..], &["where"]].concat(),
                    WhereFilter::parse(expression),
                );
                try_on_recent_messages(cx, expression, group, topic).await;
            }
            desired.parameters = from_file.parameters;
            planner.plan_attach(&path, desired, entry, FilterVersion::default());
            continue;
        }
        // `version` is `None` if an error was added to the plan.
        let version = match pinned.get(&(group, topic)).or(declared.get(&desired.name)) {
            Some(version) => version.clone(),
            // The file has no module for this filter. Download the version that the group uses now (for a new
            // attachment, the newest), so that it can be copied to the sets that lack it.
            None => {
                let deployed = planner.plan.ok_or_add_error(
                    &path,
                    cx.admin.filter_module(&desired.name, desired.version).await,
                );
                deployed.map(|(_, module)| planner.plan_deploy(&desired.name, &module))
            }
        };
        if let Some(version) = version {
            planner.plan_attach(&path, desired, entry, version);
        }
    }
}

/// Returns the group's newest attachment of the same filter at any set, or `from_file` if there is none. Planning
/// starts from the result, so settings that the file omits keep their values.
fn with_current_settings(
    sets: &[SetState],
    group: &str,
    topic: &str,
    from_file: &FilterAttachment,
) -> FilterAttachment {
    let existing = || sets.iter().filter_map(|set| set.attachment(group, topic));
    let of_same_filter = existing().filter(|attachment| attachment.name == from_file.name);
    let latest_of_same_filter =
        of_same_filter.max_by_key(|attachment| attachment.attached_timestamp);
    let mut desired = latest_of_same_filter.unwrap_or(from_file).clone();
    // The error policy is kept even when the group switches to another filter.
    if let Some(before) = existing().max_by_key(|attachment| attachment.attached_timestamp) {
        desired.on_error.clone_from(&before.on_error);
    }
    desired
}

/// Warns of likely mistakes in the expression.
async fn try_on_recent_messages(cx: &Context, expression: &str, group: &str, topic: &str) {
    let Ok(condition) = expression.parse() else {
        return;
    };
    for hint in Trial::run(cx, &condition, topic).await.hints() {
        cx.reach
            .warn(format!("filter of {group} for {topic}: {hint}"));
    }
}

impl Planner<'_> {
    fn check_group_and_topic(
        &mut self,
        path: &[&str],
        file: &ClusterFile,
        group: &str,
        topic: &str,
    ) {
        let is_known = file.topics.contains_key(topic)
            || self.sets.iter().any(|set| {
                set.topics.contains_key(topic) || set.attachment(group, topic).is_some()
            });
        if !is_known || topic.starts_with(RETRY_PREFIX) {
            self.plan.add_error(
                path,
                "must be a topic of the file or of the cluster, and no retry topic",
            );
        }
        if is_system_group(group)
            || [TOOLS_CONSUMER_GROUP, FILTERSRV_CONSUMER_GROUP].contains(&group)
        {
            self.plan.add_error(
                path,
                "tools and servers read as this group: use one of your own",
            );
        }
    }

    fn new_attachment(
        &mut self,
        path: &[&str],
        group: &str,
        topic: &str,
        entry: &Attachment,
    ) -> Option<FilterAttachment> {
        match (&entry.filter, &entry.expression) {
            (Some(name), None) => Some(FilterAttachment::new(name, group, topic)),
            (None, Some(expression)) if entry.pinned.is_none() && entry.parameters.is_none() => {
                Some(FilterAttachment::of_expression(expression, group, topic))
            }
            _ => {
                self.plan.add_error(
                    path,
                    "give either filter or where. Only a filter has parameters, or is pinned",
                );
                None
            }
        }
    }

    /// Returns `None`, with an error in the plan, if the module cannot be loaded or is invalid.
    fn plan_module_in_file(
        &mut self,
        path: &[&str],
        name: &str,
        entry: &Module,
    ) -> Option<FilterVersion> {
        if !(1..=MAX_NAME_LEN).contains(&name.len())
            || !name
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "-_".contains(c))
        {
            self.plan.add_error(
                path,
                format!("a filter's name has up to {MAX_NAME_LEN} letters, digits, - and _"),
            );
        }
        let module = self
            .plan
            .ok_or_add_error(path, load_module(self.source, entry))?;
        let changes_before = self.plan.changes.len();
        let version = self.plan_deploy(name, &module);
        // A module that all sets already have needs no validation.
        if self.plan.changes.len() > changes_before {
            self.plan
                .ok_or_add_error(path, check_module(name, &module))?;
        }
        Some(version)
    }

    fn plan_deploy(&mut self, name: &str, module: &Bytes) -> FilterVersion {
        let mut desired = FilterVersion::default();
        name.clone_into(&mut desired.name);
        desired.hash = to_hex(digest(&SHA256, module).as_ref());
        desired.version = self.version_number_for(name, &desired.hash);
        if self.planned.contains(&desired) {
            return desired;
        }
        let version = desired.version;
        for set in self.sets {
            if !set
                .filters
                .versions
                .iter()
                .any(|known| known.name == name && known.version == version)
            {
                let request = Request::DeployFilter {
                    name: name.to_owned(),
                    version,
                    module: module.clone(),
                };
                self.plan.add_change(
                    Some(set),
                    format!("filter {name}@{version}"),
                    None,
                    &Settings::new(),
                    request,
                );
            }
        }
        self.planned.push(desired.clone());
        desired
    }

    /// Returns the highest version number under which this module is deployed or planned, and which no set uses for
    /// another module. If there is none, returns the next unused number.
    fn version_number_for(&self, name: &str, hash: &str) -> i32 {
        let all = self
            .sets
            .iter()
            .flat_map(|set| &set.filters.versions)
            .chain(&self.planned);
        let versions = Vec::from_iter(all.filter(|known| known.name == name));
        let numbers = || versions.iter().map(|known| known.version);
        let is_this_module = |number: &i32| {
            versions
                .iter()
                .all(|known| known.version != *number || known.hash == hash)
        };
        numbers()
            .filter(is_this_module)
            .max()
            .unwrap_or_else(|| numbers().max().unwrap_or(0).saturating_add(1))
    }

    /// Completes the attachment `after` with the settings in `entry` and with `version`, and plans it at each set.
    /// `version` is empty for an expression. A change that may drop more messages needs `--allow-loss`.
    fn plan_attach(
        &mut self,
        path: &[&str],
        mut after: FilterAttachment,
        entry: &Attachment,
        version: FilterVersion,
    ) {
        // One module may be deployed under several version numbers, say 2 and 5, and `version` is then 5. A group that
        // uses 2 at every set already has the right module, so it stays at 2.
        let is_current = |set: &SetState| {
            set.attachment(&after.group, &after.topic)
                .is_some_and(|attached| {
                    attached.filter() == after.filter() && attached.hash == version.hash
                })
        };
        if !self.sets.iter().all(is_current) {
            after.version = version.version;
        }
        after.hash = version.hash;
        after.parameters = entry.parameters.clone().unwrap_or(after.parameters);
        after.on_error = entry.on_error.clone().unwrap_or(after.on_error);
        if !FilterAttachment::ON_ERROR.contains(&&*after.on_error) {
            self.plan.add_error(
                &[path, &["onError"]].concat(),
                format!("must be one of {}", FilterAttachment::ON_ERROR.join(", ")),
            );
        }
        let FilterAttachment { group, topic, .. } = &after;
        for set in self.sets {
            let before = set.attachment(group, topic);
            if set.topics.contains_key(topic)
                && before.is_none_or(|before| may_drop_more(before, &after))
            {
                self.plan.add_loss(
                    path,
                    "the filter may drop messages that the group would get now",
                );
            }
            self.plan.add_change(
                Some(set),
                format!("filter of {group} for {topic}"),
                before.map(settings),
                &settings(&after),
                Request::AttachFilter(after.clone()),
            );
        }
    }
}

fn may_drop_more(before: &FilterAttachment, after: &FilterAttachment) -> bool {
    before.hash != after.hash
        || before.parameters != after.parameters
        || OnError::parse(&after.on_error) == OnError::Drop && before.on_error != after.on_error
}

fn settings(attachment: &FilterAttachment) -> Settings {
    let mut settings = match attachment.expression() {
        Some(expression) => Settings::from([("where".to_owned(), json!(expression))]),
        None => Settings::from([
            ("filter".to_owned(), json!(attachment.filter())),
            ("parameters".to_owned(), json!(attachment.parameters)),
        ]),
    };
    settings.insert("onError".to_owned(), json!(attachment.on_error));
    settings
}

fn load_module(source: &SourceFile, entry: &Module) -> Result<Bytes, Failure> {
    match (&entry.module, &entry.base64) {
        (Some(path), None) => read_module(&source.resolve(path).to_string_lossy()),
        (None, Some(text)) => BASE64_STANDARD
            .decode(String::from_iter(text.split_whitespace()))
            .map(Bytes::from)
            .map_err(|error| Failure::Refused(format!("base64: {error}"))),
        _ => Err(Failure::Refused("give either module or base64".to_owned())),
    }
}
