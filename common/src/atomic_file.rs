//! State files that survive a crash or power cut at any moment (`ConfigManager` of RocketMQ 4.9.8). The new content is
//! written and synced as `NAME.tmp`, the old file is hard-linked as `NAME.bak`, then a rename puts the new file in
//! place. `NAME` exists at every moment, and readers fall back to `NAME.bak`.
//!
//! If a path is a symbolic link, `NAME` is its target, and the link stays.
//!
//! A file that is bind-mounted by itself, as configuration files in containers are, cannot be renamed over. It is
//! overwritten in place.

use std::collections::hash_map::DefaultHasher;
use std::ffi::OsString;
use std::fmt;
use std::fs::{self, File, OpenOptions};
use std::hash::{Hash, Hasher};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use parking_lot::Mutex;

use crate::user_text;

/// Linux follows at most this many symbolic links in a path.
const MAX_LINKS: usize = 40;

/// Why a state file could not be read or written.
#[derive(Debug, thiserror::Error)]
pub enum AtomicFileError {
    /// A step failed in the file system.
    #[error("cannot {step} {}: {source}", path.display())]
    Io {
        /// The step that failed, as in "sync".
        step: &'static str,
        /// The file or folder that it failed on.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// Neither the file nor its backup can be parsed.
    #[error(
        "{} cannot be read ({main}), and its backup {} neither ({backup}); repair one of them, or move both away to \
         start empty",
        path.display(), backup_path(path).display()
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        main: String,
        /// What is wrong with its backup.
        backup: String,
    },
}

/// Which file was read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Origin {
    Main,
    /// The backup. The text says what is wrong with the main file, for a warning in the log.
    Backup(String),
}

/// Content, and the file it came from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Read<V> {
    /// The result of the parser.
    pub value: V,
    pub origin: Origin,
}

/// `NAME.bak` of `NAME`.
#[must_use]
pub fn backup_path(path: &Path) -> PathBuf {
    with_suffix(path, ".bak")
}

/// Replaces the content of `path` and keeps the old content as `NAME.bak`. Creates missing folders. When this returns,
/// the content is on disk. A new file gets mode 0644 less the umask, and an existing file keeps its mode.
///
/// # Errors
/// [`AtomicFileError::Io`]. The old content is then still in place, unless the failed step was syncing the folder or
/// overwriting a bind-mounted file.
pub fn write_with_backup(path: &Path, content: &[u8]) -> Result<(), AtomicFileError> {
    write(path, content, 0o644)
}

/// [`write_with_backup`] for files with secrets: only the owner can read a new file.
///
/// # Errors
/// As [`write_with_backup`].
pub fn write_private_with_backup(path: &Path, content: &[u8]) -> Result<(), AtomicFileError> {
    write(path, content, 0o600)
}

/// Reads `path` with `parse`. If the file is missing or empty, or `parse` refuses it, reads `NAME.bak` instead. A
/// refused file is moved to `NAME.broken`, so that the next write does not turn it into the backup. Returns `None` if
/// both files are missing or empty.
///
/// # Errors
/// [`AtomicFileError::Damaged`] if neither file can be parsed; [`AtomicFileError::Io`] for any error except "not
/// found".
pub fn read_with_fallback<V, E: fmt::Display>(
    path: &Path,
    parse: impl FnMut(&[u8]) -> Result<V, E>,
) -> Result<Option<Read<V>>, AtomicFileError> {
    let path = &follow_links(path)?;
    let (read, is_main_damaged) = read_main_or_backup(path, parse)?;
    if is_main_damaged {
        rename(path, &with_suffix(path, ".broken"))?;
    }
    Ok(read)
}

/// Whether [`read_with_fallback`] would succeed. Changes nothing.
///
/// # Errors
/// As [`read_with_fallback`].
pub fn check<V, E: fmt::Display>(
    path: &Path,
    parse: impl FnMut(&[u8]) -> Result<V, E>,
) -> Result<(), AtomicFileError> {
    read_main_or_backup(&follow_links(path)?, parse).map(drop)
}

/// Unlike `fs::canonicalize`, also follows a link whose target is missing, as it is after a move to `NAME.broken`.
fn follow_links(path: &Path) -> Result<PathBuf, AtomicFileError> {
    let mut followed = path.to_path_buf();
    for _ in 0..=MAX_LINKS {
        match fs::read_link(&followed) {
            // A relative target starts at the link's folder.
            Ok(target) => followed = followed.parent().unwrap_or(Path::new("")).join(target),
            Err(_) => return Ok(followed),
        }
    }
    let circle = io::Error::other("its symbolic links form a circle");
    Err(io_error("resolve", path)(circle))
}

/// Returns the content, and whether `path` is damaged and must be moved away.
fn read_main_or_backup<V, E: fmt::Display>(
    path: &Path,
    mut parse: impl FnMut(&[u8]) -> Result<V, E>,
) -> Result<(Option<Read<V>>, bool), AtomicFileError> {
    // People edit these files with programs that may save them in UTF-16 or with a byte order mark.
    let mut parse = |content: &[u8]| parse(&user_text::decode(content));
    let main_parse_error = match read_if_not_empty(path)? {
        Some(content) => match parse(&content) {
            Ok(value) => {
                let origin = Origin::Main;
                return Ok((Some(Read { value, origin }), false));
            }
            Err(error) => Some(error.to_string()),
        },
        None => None,
    };
    let backup = backup_path(path);
    match (read_if_not_empty(&backup)?, main_parse_error) {
        (None, None) => Ok((None, false)),
        (None, Some(main)) => Err(AtomicFileError::Damaged {
            path: path.into(),
            main,
            backup: "missing or empty".into(),
        }),
        (Some(content), main) => match parse(&content) {
            Ok(value) => {
                let is_main_damaged = main.is_some();
                let origin = Origin::Backup(main.unwrap_or_else(|| "missing or empty".into()));
                Ok((Some(Read { value, origin }), is_main_damaged))
            }
            Err(error) => Err(AtomicFileError::Damaged {
                path: path.into(),
                main: main.unwrap_or_else(|| "missing or empty".into()),
                backup: error.to_string(),
            }),
        },
    }
}

/// `new_mode` applies only if the file does not exist yet.
fn write(path: &Path, content: &[u8], new_mode: u32) -> Result<(), AtomicFileError> {
    let target = follow_links(path)?;
    let folder = match target.parent() {
        Some(folder) if !folder.as_os_str().is_empty() => folder,
        _ => Path::new("."),
    };
    // If the folder behind a link is missing, its disk may not be mounted, so the write must fail.
    if !path.is_symlink() {
        crate::private_folder::create_private_folder(folder)
            .map_err(io_error("create the folder", folder))?;
    }

    let _write_guard = lock_of(&target).lock();
    let old_metadata = match fs::metadata(&target) {
        Ok(meta) => Some(meta),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => return Err(io_error("look at", &target)(error)),
    };
    let mode = old_metadata
        .as_ref()
        .map_or(new_mode, |meta| meta.mode() & 0o7777);

    let temporary = with_suffix(&target, ".tmp");
    let exact_mode = old_metadata.is_some();
    if let Err(error) = write_temporary(&temporary, content, mode, exact_mode) {
        // A partly written file would only waste space on a full disk.
        let _ = fs::remove_file(&temporary);
        // The folder of a bind-mounted file may be read-only while the file itself is writable.
        return match crate::system::is_mount_point(&target) {
            true => write_in_place(&target, content),
            false => Err(error),
        };
    }
    // An empty file must not replace a usable backup.
    if old_metadata.is_some_and(|meta| meta.len() > 0) {
        keep_backup(&target)?;
    }
    if let Err(error) = rename(&temporary, &target) {
        let _ = fs::remove_file(&temporary);
        return match crate::system::is_mount_point(&target) {
            true => write_in_place(&target, content),
            false => Err(error),
        };
    }
    // A rename is on disk only when its folder is synced.
    File::open(folder)
        .and_then(|folder| folder.sync_all())
        .map_err(io_error("sync the folder", folder))
}

/// Overwrites the file, and only then truncates it to the new length. Truncating first could expose an empty file to a
/// reader or a crash, and an empty ACL or configuration file is accepted as valid.
fn write_in_place(path: &Path, content: &[u8]) -> Result<(), AtomicFileError> {
    let written = OpenOptions::new()
        .write(true)
        .open(path)
        .and_then(|mut file| {
            file.write_all(content)?;
            file.set_len(content.len() as u64)?;
            file.sync_all()
        });
    written.map_err(io_error("write", path))
}

/// With `exact_mode`, the umask does not reduce `mode`.
fn write_temporary(
    path: &Path,
    content: &[u8],
    mode: u32,
    exact_mode: bool,
) -> Result<(), AtomicFileError> {
    // A file left by a crash may have another mode, so it is removed first.
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            return Err(io_error("remove", path)(error));
        }
        _ => {}
    }
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(path)
        .map_err(io_error("create", path))?;
    if exact_mode {
        file.set_permissions(fs::Permissions::from_mode(mode))
            .map_err(io_error("set the mode of", path))?;
    }
    file.write_all(content).map_err(io_error("write", path))?;
    file.sync_all().map_err(io_error("sync", path))
}

/// Atomically makes `NAME.bak` a hard link to `target`, or a copy of it.
fn keep_backup(target: &Path) -> Result<(), AtomicFileError> {
    let backup = backup_path(target);
    let staging = with_suffix(&backup, ".tmp");
    let _ = fs::remove_file(&staging);
    if fs::hard_link(target, &staging).is_err() {
        // Some file systems have no hard links.
        fs::copy(target, &staging).map_err(io_error("copy to", &staging))?;
        File::open(&staging)
            .and_then(|file| file.sync_all())
            .map_err(io_error("sync", &staging))?;
    }
    rename(&staging, &backup)?;
    // If `staging` and `backup` were already hard links to the same file, the rename did nothing, and `staging` still
    // exists.
    let _ = fs::remove_file(&staging);
    Ok(())
}

fn read_if_not_empty(path: &Path) -> Result<Option<Vec<u8>>, AtomicFileError> {
    match fs::read(path) {
        Ok(content) if content.is_empty() => Ok(None),
        Ok(content) => Ok(Some(content)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(io_error("read", path)(error)),
    }
}

fn rename(from: &Path, to: &Path) -> Result<(), AtomicFileError> {
    fs::rename(from, to).map_err(io_error("rename", from))
}

fn io_error(step: &'static str, path: &Path) -> impl FnOnce(io::Error) -> AtomicFileError {
    let path = path.to_path_buf();
    move |source| AtomicFileError::Io { step, path, source }
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = OsString::from(path);
    name.push(suffix);
    PathBuf::from(name)
}

/// A lock for writing `path`. Without it, two threads that write the same file would use the same temporary name.
/// Different files may share a lock.
fn lock_of(path: &Path) -> &'static Mutex<()> {
    static LOCKS: [Mutex<()>; 16] = [const { Mutex::new(()) }; 16];
    let mut hasher = DefaultHasher::new();
    path.hash(&mut hasher);
    let index = usize::try_from(hasher.finish() % LOCKS.len() as u64).unwrap_or(0);
    &LOCKS[index]
}

/// Whether the error means that the disk is full or a disk quota is used up.
pub fn lacks_space(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    )
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use tempfile::{TempDir, tempdir};

    use super::*;

    fn folder_and_path() -> (TempDir, PathBuf) {
        let folder = tempdir().unwrap();
        let path = folder.path().join("state").join("topics.json");
        (folder, path)
    }

    fn parse_braced(content: &[u8]) -> Result<String, String> {
        let text = String::from_utf8_lossy(content).into_owned();
        if text.starts_with('{') && text.ends_with('}') {
            Ok(text)
        } else {
            Err(format!("not whole: {text}"))
        }
    }

    fn read(path: &Path) -> Read<String> {
        read_with_fallback(path, parse_braced).unwrap().unwrap()
    }

    fn sibling_names(path: &Path) -> Vec<String> {
        let mut names: Vec<String> = fs::read_dir(path.parent().unwrap())
            .unwrap()
            .map(|e| e.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        names
    }

    #[test]
    fn each_write_keeps_the_content_before_it_as_backup() {
        let (_folder, path) = folder_and_path();
        write_with_backup(&path, b"{1}").unwrap();
        assert_eq!(sibling_names(&path), ["topics.json"]);
        write_with_backup(&path, b"{2}").unwrap();
        write_with_backup(&path, b"{3}").unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"{3}");
        assert_eq!(fs::read(backup_path(&path)).unwrap(), b"{2}");
        assert_eq!(sibling_names(&path), ["topics.json", "topics.json.bak"]);
        assert_eq!(
            read(&path),
            Read {
                value: "{3}".into(),
                origin: Origin::Main
            }
        );
    }

    #[test]
    fn a_file_edited_on_windows_is_no_broken_one() {
        let (_folder, path) = folder_and_path();
        write_with_backup(&path, b"{1}").unwrap();
        write_with_backup(&path, "\u{feff}{2}".as_bytes()).unwrap();
        assert_eq!(read(&path).value, "{2}");
    }

    #[test]
    fn a_check_says_what_reading_would_and_moves_nothing() {
        let (_folder, path) = folder_and_path();
        check(&path, parse_braced).unwrap();
        write_with_backup(&path, b"{1}").unwrap();
        write_with_backup(&path, b"{2").unwrap();
        check(&path, parse_braced).unwrap();
        assert_eq!(sibling_names(&path), ["topics.json", "topics.json.bak"]);
        fs::write(backup_path(&path), b"{1").unwrap();
        assert!(matches!(
            check(&path, parse_braced),
            Err(AtomicFileError::Damaged { .. })
        ));
    }

    #[test]
    fn nothing_written_yet_is_not_an_error() {
        let (_folder, path) = folder_and_path();
        assert_eq!(read_with_fallback(&path, parse_braced).unwrap(), None);
        write_with_backup(&path, b"").unwrap();
        assert_eq!(read_with_fallback(&path, parse_braced).unwrap(), None);
    }

    #[test]
    fn a_crash_while_the_temporary_file_is_written_changes_nothing() {
        let (_folder, path) = folder_and_path();
        write_with_backup(&path, b"{1}").unwrap();
        fs::write(with_suffix(&path, ".tmp"), b"{2").unwrap();
        assert_eq!(read(&path).value, "{1}");
        write_with_backup(&path, b"{3}").unwrap();
        assert_eq!(read(&path).value, "{3}");
        assert_eq!(sibling_names(&path), ["topics.json", "topics.json.bak"]);
    }

    #[test]
    fn a_crash_between_backup_and_rename_leaves_the_old_content() {
        let (_folder, path) = folder_and_path();
        write_with_backup(&path, b"{1}").unwrap();
        fs::hard_link(&path, backup_path(&path)).unwrap();
        fs::hard_link(&path, with_suffix(&path, ".bak.tmp")).unwrap();
        fs::write(with_suffix(&path, ".tmp"), b"{2}").unwrap();
        assert_eq!(read(&path).value, "{1}");
        write_with_backup(&path, b"{3}").unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"{3}");
        assert_eq!(fs::read(backup_path(&path)).unwrap(), b"{1}");
        assert_eq!(sibling_names(&path), ["topics.json", "topics.json.bak"]);
    }

    #[test]
    fn a_missing_or_empty_file_is_read_from_its_backup() {
        let (_folder, path) = folder_and_path();
        write_with_backup(&path, b"{1}").unwrap();
        write_with_backup(&path, b"{2}").unwrap();
        fs::remove_file(&path).unwrap();
        let expected = Read {
            value: "{1}".to_owned(),
            origin: Origin::Backup("missing or empty".into()),
        };
        assert_eq!(read(&path), expected);
        fs::write(&path, b"").unwrap();
        assert_eq!(read(&path), expected);
        // The empty file does not become the backup.
        write_with_backup(&path, b"{3}").unwrap();
        assert_eq!(fs::read(backup_path(&path)).unwrap(), b"{1}");
    }

    #[test]
    fn a_torn_file_is_moved_aside_and_never_replaces_the_good_backup() {
        let (_folder, path) = folder_and_path();
        write_with_backup(&path, b"{1}").unwrap();
        write_with_backup(&path, b"{2}").unwrap();
        fs::write(&path, b"{2").unwrap();
        assert_eq!(
            read(&path),
            Read {
                value: "{1}".into(),
                origin: Origin::Backup("not whole: {2".into())
            }
        );
        assert_eq!(
            sibling_names(&path),
            ["topics.json.bak", "topics.json.broken"]
        );
        write_with_backup(&path, b"{3}").unwrap();
        assert_eq!(fs::read(backup_path(&path)).unwrap(), b"{1}");
        assert_eq!(read(&path).value, "{3}");
    }

    #[test]
    fn two_damaged_files_are_an_error_that_names_both() {
        let (_folder, path) = folder_and_path();
        write_with_backup(&path, b"{1").unwrap();
        let message = read_with_fallback(&path, parse_braced)
            .unwrap_err()
            .to_string();
        assert!(
            message.contains("topics.json cannot be read (not whole: {1)"),
            "{message}"
        );
        fs::write(backup_path(&path), b"{0").unwrap();
        let message = read_with_fallback(&path, parse_braced)
            .unwrap_err()
            .to_string();
        assert!(
            message.contains("topics.json.bak neither (not whole: {0)"),
            "{message}"
        );
        assert_eq!(fs::read(&path).unwrap(), b"{1", "evidence stays in place");
    }

    #[test]
    fn modes_stay_and_private_files_start_private() {
        let (_folder, path) = folder_and_path();
        write_private_with_backup(&path, b"{1}").unwrap();
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
        fs::set_permissions(&path, fs::Permissions::from_mode(0o666)).unwrap();
        write_private_with_backup(&path, b"{2}").unwrap();
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o666);
    }

    #[test]
    fn a_symbolic_link_stays_one() {
        let (folder, path) = folder_and_path();
        write_with_backup(&path, b"{1}").unwrap();
        let link = folder.path().join("link.json");
        symlink(&path, &link).unwrap();
        write_with_backup(&link, b"{2}").unwrap();
        assert!(fs::symlink_metadata(&link).unwrap().is_symlink());
        assert_eq!(fs::read(&path).unwrap(), b"{2}");
    }

    #[test]
    fn a_file_behind_a_symbolic_link_falls_back_to_its_backup() {
        for damage in ["", "{2"] {
            let (folder, path) = folder_and_path();
            write_with_backup(&path, b"{1}").unwrap();
            let link = folder.path().join("link.json");
            symlink("state/topics.json", &link).unwrap();
            write_with_backup(&link, b"{2}").unwrap();
            fs::write(&path, damage).unwrap();
            check(&link, parse_braced).unwrap();
            assert_eq!(read(&link).value, "{1}");
            assert_eq!(read(&link).value, "{1}", "after a further restart");

            write_with_backup(&link, b"{3}").unwrap();
            assert!(link.is_symlink());
            assert_eq!(fs::read(&path).unwrap(), b"{3}");
            assert_eq!(fs::read(backup_path(&path)).unwrap(), b"{1}");
        }
    }

    #[test]
    fn a_link_into_a_missing_folder_or_to_itself_is_not_written() {
        let (folder, path) = folder_and_path();
        let link = folder.path().join("link.json");
        for target in [&path, &link] {
            symlink(target, &link).unwrap();
            write_with_backup(&link, b"{1}").unwrap_err();
            assert_eq!(sibling_names(&link), ["link.json"]);
            fs::remove_file(&link).unwrap();
        }
    }

    #[test]
    fn errors_name_step_and_path() {
        let (folder, _) = folder_and_path();
        let blocked = folder.path().join("file");
        fs::write(&blocked, b"x").unwrap();
        let message = write_with_backup(&blocked.join("topics.json"), b"{}")
            .unwrap_err()
            .to_string();
        assert!(
            message.starts_with("cannot create the folder") && message.contains("/file"),
            "{message}"
        );
    }

    #[test]
    fn writers_of_one_file_do_not_mix() {
        let (_folder, path) = folder_and_path();
        std::thread::scope(|scope| {
            for n in 0..4 {
                let path = &path;
                scope.spawn(move || {
                    for _ in 0..10 {
                        write_with_backup(
                            path,
                            format!("{{{}}}", n.to_string().repeat(5000)).as_bytes(),
                        )
                        .unwrap();
                    }
                });
            }
        });
        // Each file holds the content of one writer: 5000 copies of its digit, in braces.
        for file in [path.clone(), backup_path(&path)] {
            let text = parse_braced(&fs::read(file).unwrap()).unwrap();
            assert_eq!(text.len(), 5002);
            assert_eq!(
                text[1..5001]
                    .chars()
                    .collect::<std::collections::HashSet<_>>()
                    .len(),
                1
            );
        }
    }
}
