//! Expands `~` and variables in configured paths, and finds the ACL file when the key `aclFile` is not set.

use std::path::{Path, PathBuf};

use super::{Key, Value};

/// Limits recursion: a variable may name a key whose value has variables too.
const MAX_EXPANSION_DEPTH: usize = 8;
const DEFAULT_ACL_FILE: &str = "conf/plain_acl.yml";

/// Whether the key's value is a path, or a list of paths.
pub(super) fn is_path(key: &Key) -> bool {
    key.ignored.is_none() && (key.expected == PathBuf::EXPECTED || key.name.contains("Path"))
}

/// Expands `~`, `${NAME}` and `$NAME` in each path of a comma-separated list. `NAME` is a configuration key,
/// `user.home` or an environment variable. The error text completes the phrase "expected …".
pub(super) fn expand(
    list: &str,
    lookup_key: &dyn Fn(&str) -> Option<String>,
) -> Result<String, String> {
    let paths = list
        .split(',')
        .map(|path| expand_one(path, lookup_key, MAX_EXPANSION_DEPTH));
    Ok(paths.collect::<Result<Vec<_>, _>>()?.join(","))
}

fn expand_one(
    path: &str,
    lookup_key: &dyn Fn(&str) -> Option<String>,
    remaining_depth: usize,
) -> Result<String, String> {
    let resolve = |name: &str| match (name, lookup_key(name)) {
        _ if remaining_depth == 0 => {
            Err("a path whose variables do not name each other".to_owned())
        }
        (_, Some(value)) => expand_one(value.trim(), lookup_key, remaining_depth - 1),
        ("user.home", _) => {
            let home = std::env::home_dir().map(|home| home.display().to_string());
            home.ok_or_else(|| "a whole path: this user has no home folder".to_owned())
        }
        _ => std::env::var(name)
            .ok()
            .filter(|value| !value.is_empty())
            .ok_or_else(|| {
                format!(
                    "a path without {name}: it is neither a key nor a variable of the environment"
                )
            }),
    };
    let (mut expanded, mut rest) = match path.trim_start().strip_prefix('~') {
        Some(rest) if rest.trim().is_empty() || rest.starts_with('/') => {
            (resolve("user.home")?, rest)
        }
        Some(_) => return Err("a whole path: only ~ alone stands for a home folder".to_owned()),
        None => (String::new(), path),
    };
    while let Some((before, after)) = rest.split_once('$') {
        let name;
        (name, rest) = match after.strip_prefix('{') {
            Some(after) => after.split_once('}').ok_or("a } after ${")?,
            None => after.split_at(
                after
                    .find(|c: char| !c.is_ascii_alphanumeric() && c != '_')
                    .unwrap_or(after.len()),
            ),
        };
        expanded.push_str(before);
        expanded.push_str(&if name.is_empty() {
            "$".to_owned()
        } else {
            resolve(name)?
        });
    }
    Ok(expanded + rest)
}

/// Whether a path in the list contains `~` or `$`, and exists on disk under that literal name. Releases up to 0.1.1 did
/// not expand paths, so they may have created a store in a folder named `~`, for example.
pub(super) fn exists_as_written(list: &str) -> bool {
    let paths = list.split(',').map(str::trim);
    paths
        .filter(|path| path.starts_with('~') || path.contains('$'))
        .any(|path| Path::new(path).exists())
}

/// Whether an ACL file has a list with items. Its existence proves nothing, because a server creates an empty file at
/// startup. A file with errors counts, so that the server reports them.
fn has_entries(acl_file: &[u8]) -> bool {
    let has_items = |value: &serde_json::Value| value.get(0).is_some();
    match crate::yaml::parse::<Option<serde_json::Map<_, _>>>(&crate::user_text::decode(acl_file)) {
        Ok(root) => root.unwrap_or_default().values().any(has_items),
        Err(_) => true,
    }
}

/// Looks for the ACL file under RocketMQ's home folder, then beside the configuration file.
///
/// Returns `None` if nothing is found, or if `DEFAULT_ACL_FILE` in the working directory has entries. The server then
/// uses that default.
pub(super) fn find_acl_file(
    rocketmq_home: Option<String>,
    config_file: Option<&Path>,
) -> Option<PathBuf> {
    if std::fs::read(DEFAULT_ACL_FILE).is_ok_and(|bytes| has_entries(&bytes)) {
        return None;
    }
    let home = rocketmq_home.or_else(|| std::env::var("ROCKETMQ_HOME").ok());
    let below_home = home.map(|home| Path::new(home.trim()).join(DEFAULT_ACL_FILE));
    let beside_config = config_file.map(|file| file.with_file_name("plain_acl.yml"));
    below_home
        .into_iter()
        .chain(beside_config)
        .find(|path| path.is_file())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_variables_and_the_home_folder_are_expanded_or_refused() {
        let key = |name: &str| match name {
            "root" => Some("~/store".to_owned()),
            "circle" => Some("${circle}".to_owned()),
            _ => None,
        };
        let home = std::env::home_dir().unwrap().display().to_string();
        let path = std::env::var("PATH").unwrap();
        for (written, expanded) in [
            ("/plain/a~b $", "/plain/a~b $".to_owned()),
            ("~", home.clone()),
            (
                "${root}/log, ~/more",
                format!("{home}/store/log,{home}/more"),
            ),
            ("${user.home}/x", format!("{home}/x")),
            ("$PATH/x", format!("{path}/x")),
        ] {
            assert_eq!(expand(written, &key), Ok(expanded));
        }
        for (written, error_part) in [
            ("~other/x", "only ~ alone"),
            ("${NO_SUCH_VARIABLE}/x", "NO_SUCH_VARIABLE"),
            ("${root", "}"),
            ("${circle}", "each other"),
        ] {
            assert!(
                expand(written, &key).unwrap_err().contains(error_part),
                "{written}"
            );
        }
    }
}
