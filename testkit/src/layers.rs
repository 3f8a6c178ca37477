//! Reads the source of a crate, and checks that its modules import each other in one direction only.
//!
//! Modules and items are written like file paths: `log/journal`, `log/Log`. The checks see each path that begins with
//! `crate::` or `super::`, in source that rustfmt has formatted. They do not follow re-exports.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// A crate's modules, from the lowest layer to the highest. Each may import only those before it. A folder stands for
/// its `mod.rs`, and for those of its files that are not listed themselves.
#[derive(Clone, Copy)]
pub struct Order<'a>(pub &'a [&'a str]);

impl Order<'_> {
    /// The index of the most specific entry that contains this module or item. Panics if there is none.
    #[track_caller]
    pub fn level(self, path: &str) -> usize {
        let level = self.find(path);
        level.unwrap_or_else(|| panic!("{path} has no place in the order"))
    }

    fn find(self, path: &str) -> Option<usize> {
        let enclosing = (0..self.0.len()).filter(|level| is_in(path, self.0[*level]));
        enclosing.max_by_key(|level| self.0[*level].len())
    }
}

/// A parsed source file.
pub struct Source {
    /// The file's path relative to the root of the tree, without `.rs` and `/mod`.
    pub module: String,
    /// The file's text without comment lines.
    pub code: String,
    /// The paths within the tree to which the file refers, in the same form as `module`.
    pub imports: Vec<String>,
}

/// The files of a crate, or of one of its folders. The root (`lib.rs`, `main.rs` or the folder's `mod.rs`) is left out:
/// it lies above all modules, so it may import any of them, and none may import from it.
pub struct SourceTree {
    sources: Vec<Source>,
}

impl SourceTree {
    /// Reads `src` of the package in this folder, which usually is `env!("CARGO_MANIFEST_DIR")`.
    pub fn of_crate(package: impl AsRef<Path>) -> Self {
        Self::of_folder(package, "")
    }

    /// Reads one folder of `src`. Imports that leave the folder are ignored.
    pub fn of_folder(package: impl AsRef<Path>, folder: &str) -> Self {
        let src = package.as_ref().join("src");
        let mut paths = vec![src.join(folder)];
        let mut sources = Vec::new();
        while let Some(path) = paths.pop() {
            if path.is_dir() {
                paths.extend(path.read_dir().unwrap().map(|entry| entry.unwrap().path()));
                continue;
            }
            let name = path.strip_prefix(&src).unwrap().to_str().unwrap();
            let Some(name) = name.strip_suffix(".rs") else {
                continue;
            };
            let module = name.trim_end_matches("/mod");
            if !["lib", "main", folder].contains(&module) {
                let text = std::fs::read_to_string(&path).unwrap();
                sources.push(Source::parse(&text, module, folder));
            }
        }
        assert!(!sources.is_empty(), "no modules in src/{folder}");
        sources.sort_by(|a, b| a.module.cmp(&b.module));
        Self { sources }
    }

    /// The files, sorted by their modules.
    pub fn sources(&self) -> impl Iterator<Item = &Source> {
        self.sources.iter()
    }

    /// Fails if a module is not covered by `order`, or imports a module above it.
    #[track_caller]
    pub fn assert_follows(&self, order: Order) {
        for source in self.sources() {
            order.level(&source.module);
        }
        self.assert_no_import(|module, import| {
            let module_level = order.level(module);
            // An import that is not in the order, such as an item of the root, is forbidden too.
            order.find(import).is_none_or(|level| level > module_level)
        });
    }

    /// Fails unless `order` lists exactly the files, so that none shares the level of its folder. A `tests.rs` is part
    /// of its parent.
    #[track_caller]
    pub fn assert_each_file_is_in(&self, order: Order) {
        let modules: Vec<&str> = self
            .sources()
            .map(|source| source.module.trim_end_matches("/tests"))
            .collect();
        let unlisted: Vec<_> = modules
            .iter()
            .filter(|module| !order.0.contains(module))
            .collect();
        let missing: Vec<_> = order
            .0
            .iter()
            .filter(|entry| !modules.contains(entry))
            .collect();
        assert!(
            unlisted.is_empty() && missing.is_empty(),
            "not in the order: {unlisted:?}; without a file: {missing:?}"
        );
    }

    /// Fails if the imports form a cycle, or if a file imports from the root. A folder counts as one file.
    #[track_caller]
    pub fn assert_no_cycle(&self) {
        let top = |path: &str| path.split('/').next().unwrap_or_default().to_owned();
        let mut imports = BTreeMap::<String, BTreeSet<String>>::new();
        for source in self.sources() {
            let importer = top(&source.module);
            let others = source.imports.iter().map(|path| top(path));
            imports
                .entry(importer.clone())
                .or_default()
                .extend(others.filter(|other| *other != importer));
        }
        // Repeatedly remove a module that imports nothing. What remains depends on a cycle or on the root.
        while let Some((lowest, _)) = imports.iter().find(|(_, others)| others.is_empty()) {
            let lowest = lowest.clone();
            imports.remove(&lowest);
            for others in imports.values_mut() {
                others.remove(&lowest);
            }
        }
        assert!(imports.is_empty(), "in or above a circle: {imports:?}");
    }

    /// Fails if one of these two modules imports the other.
    #[track_caller]
    pub fn assert_independent(&self, first: &str, second: &str) {
        for name in [first, second] {
            let exists = self.sources().any(|source| is_in(&source.module, name));
            assert!(exists, "there is no module {name}");
        }
        self.assert_no_import(|module, import| {
            let is_import_between = |from, to| is_in(module, from) && is_in(import, to);
            is_import_between(first, second) || is_import_between(second, first)
        });
    }

    /// Fails if a module outside of `allowed` names one of `words` in a top-level `use` other than `use crate::…`.
    #[track_caller]
    pub fn assert_only_in(&self, allowed: &[&str], words: &[&str]) {
        let mut found = Vec::new();
        for source in self.sources() {
            if allowed.iter().any(|part| is_in(&source.module, part)) {
                continue;
            }
            let imports = source
                .code
                .split("\nuse ")
                .filter_map(|rest| rest.split_once(';'));
            for (import, _) in imports.filter(|(import, _)| !import.starts_with("crate::")) {
                let names: Vec<&str> = import.split([':', '{', '}', ',', ' ', '\n']).collect();
                let named = words.iter().filter(|word| names.contains(word));
                found.extend(named.map(|word| format!("{} imports {word}", source.module)));
            }
        }
        assert!(found.is_empty(), "{found:#?}");
    }

    #[track_caller]
    fn assert_no_import(&self, is_forbidden: impl Fn(&str, &str) -> bool) {
        let mut found = Vec::new();
        for source in self.sources() {
            let imports = source.imports.iter();
            let forbidden = imports.filter(|import| is_forbidden(&source.module, import));
            found.extend(forbidden.map(|import| format!("{} imports {import}", source.module)));
        }
        assert!(found.is_empty(), "{found:#?}");
    }
}

impl Source {
    /// Both `module` and the tree's `folder` are relative to `src`.
    fn parse(text: &str, module: &str, folder: &str) -> Self {
        let is_code = |line: &&str| !line.trim_start().starts_with("//");
        let code = text.lines().filter(is_code).collect::<Vec<_>>().join("\n");
        // Unit tests lie one module deeper.
        let (items, tests) = code.split_once("\nmod tests {").unwrap_or((&code, ""));
        let mut paths = paths_in(items, module);
        paths.extend(paths_in(tests, &format!("{module}/tests")));
        Self {
            module: relative_to(module, folder).unwrap(),
            imports: paths
                .iter()
                .filter_map(|path| relative_to(path, folder))
                .collect(),
            code,
        }
    }
}

fn is_in(path: &str, module: &str) -> bool {
    Path::new(path).starts_with(module)
}

fn relative_to(path: &str, folder: &str) -> Option<String> {
    let rest = Path::new(path).strip_prefix(folder).ok()?;
    rest.to_str().map(str::to_owned)
}

fn is_path_char(letter: char) -> bool {
    letter.is_alphanumeric() || "_:".contains(letter)
}

/// The returned paths are relative to `src`.
fn paths_in(code: &str, module: &str) -> Vec<String> {
    let mut paths = Vec::new();
    let mut position = 0;
    for word in code.split_inclusive(|letter| !is_path_char(letter)) {
        let (before, mut rest) = code.split_at(position);
        position += word.len();
        let is_visibility = before.ends_with("pub(in ");
        if (word.starts_with("crate::") || word.starts_with("super::")) && !is_visibility {
            paths.extend(expand(&mut rest).iter().map(|path| resolve(path, module)));
        }
    }
    paths
}

/// Consumes a path from the start of `rest`, and expands its braces: `a::{b, c}` gives `a::b` and `a::c`.
fn expand(rest: &mut &str) -> Vec<String> {
    let after = rest.trim_start_matches(is_path_char);
    let prefix = &rest[..rest.len() - after.len()];
    *rest = after;
    if !rest.starts_with('{') {
        return vec![prefix.to_owned()];
    }
    let mut paths = Vec::new();
    while let Some(entry) = rest.strip_prefix(['{', ',']) {
        *rest = entry.trim_start();
        if !rest.starts_with('}') {
            paths.extend(expand(rest).iter().map(|path| format!("{prefix}{path}")));
            // Skip `*` and `as Name`.
            *rest = rest.trim_start_matches(|letter| !",}".contains(letter));
        }
    }
    *rest = rest.strip_prefix('}').expect("a closing brace");
    paths
}

fn resolve(path: &str, module: &str) -> String {
    let mut resolved: Vec<&str> = module.split('/').collect();
    for name in path.split("::") {
        match name {
            "crate" => resolved.clear(),
            "super" => _ = resolved.pop(),
            "self" | "" => {}
            name => resolved.push(name),
        }
    }
    resolved.join("/")
}
