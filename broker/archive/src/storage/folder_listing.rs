//! Lists the files below a folder in name order, one page at a time. Symbolic links are followed, as they are by reads.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use super::{Object, Page, PageRequest};

/// The request's `token` is the last name of the previous page.
pub(super) fn list_page(root: &Path, request: &PageRequest) -> io::Result<Page> {
    let mut walk = Walk {
        root,
        after: request.token.as_deref().unwrap_or_default(),
        max_names: request.max_objects,
        names: BTreeSet::new(),
        ancestors: Vec::new(),
    };
    walk.visit(&request.folder)?;
    let next = walk.last_name_if_page_full().map(str::to_owned);
    let mut objects = Vec::new();
    for name in walk.names {
        if let Some(metadata) = target_metadata(&root.join(&name))? {
            let length = metadata.len();
            objects.push(Object { name, length });
        }
    }
    Ok(Page { objects, next })
}

/// A recursive walk that collects the lowest `max_names` file names that sort after `after`.
struct Walk<'a> {
    root: &'a Path,
    after: &'a str,
    max_names: usize,
    names: BTreeSet<String>,
    /// The real paths of the folders that are being visited. A link to one of them is a loop.
    ancestors: Vec<PathBuf>,
}

impl Walk<'_> {
    fn visit(&mut self, folder: &str) -> io::Result<()> {
        let path = self.root.join(folder);
        if !self.may_be_on_page(folder) || target_metadata(&path)?.is_none() {
            return Ok(());
        }
        let real = path.canonicalize()?;
        if self.ancestors.contains(&real) {
            return Ok(());
        }
        self.ancestors.push(real);
        let with_path = |error| io::Error::other(format!("{}: {error}", path.display()));
        for entry in fs::read_dir(&path).map_err(with_path)? {
            let entry = entry?;
            let name = format!("{folder}{}", entry.file_name().to_string_lossy());
            if !is_folder(&entry)? {
                self.add(name);
            // Skip `lost+found`: it exists at the root of a file system, and only the superuser may read it.
            } else if entry.file_name() != "lost+found" {
                self.visit(&(name + "/"))?;
            }
        }
        self.ancestors.pop();
        Ok(())
    }

    fn may_be_on_page(&self, prefix: &str) -> bool {
        let may_follow_previous_page = prefix > self.after || self.after.starts_with(prefix);
        may_follow_previous_page
            && self
                .last_name_if_page_full()
                .is_none_or(|last| prefix < last)
    }

    fn add(&mut self, name: String) {
        if *name > *self.after {
            self.names.insert(name);
        }
        if self.names.len() > self.max_names {
            self.names.pop_last();
        }
    }

    fn last_name_if_page_full(&self) -> Option<&str> {
        let last = self.names.last()?;
        (self.names.len() == self.max_names).then_some(last)
    }
}

fn is_folder(entry: &fs::DirEntry) -> io::Result<bool> {
    match entry.file_type() {
        Ok(kind) if !kind.is_symlink() => Ok(kind.is_dir()),
        _ => Ok(target_metadata(&entry.path())?.is_some_and(|target| target.is_dir())),
    }
}

/// The metadata of a path after following links, or `None` if it does not exist. A broken link is an error, because the
/// objects behind it would otherwise appear to be deleted.
fn target_metadata(path: &Path) -> io::Result<Option<fs::Metadata>> {
    match fs::metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        metadata => return metadata.map(Some),
    }
    // Check whether the missing path or an ancestor is a broken link. `components()` removes a trailing slash, which
    // would make `is_symlink` follow the link.
    let mut ancestors = path.components().as_path().ancestors();
    match ancestors.find(|path| path.is_symlink() && !path.exists()) {
        Some(link) => Err(io::Error::other(format!(
            "the link {} leads nowhere: mount its disk, or remove the link",
            link.display()
        ))),
        None => Ok(None),
    }
}
