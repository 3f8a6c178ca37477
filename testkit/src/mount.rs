//! Mounts a small private file system that a test can fill or damage.

use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

/// A file system mounted on a temporary folder, and unmounted on drop.
#[derive(Debug)]
pub struct Mount(TempDir);

impl Mount {
    /// Runs `mount` with these arguments. `None` if that fails, as it does without root.
    pub fn new(arguments: &[&str]) -> Option<Self> {
        let folder = tempfile::tempdir().unwrap();
        let mount = Command::new("mount")
            .args(arguments)
            .arg(folder.path())
            .output()
            .ok()?;
        mount.status.success().then(|| Self(folder))
    }

    /// Mounts a tmpfs of 64 MiB.
    pub fn tmpfs() -> Option<Self> {
        Self::new(&["-t", "tmpfs", "-o", "size=64m", "tmpfs"])
    }

    /// Formats the file `image` with the command `mkfs`, and mounts it. The file must outlive the mount.
    pub fn image(image: &Path, size: u64, mkfs: &[&str], options: &str) -> Option<Self> {
        std::fs::File::create(image).unwrap().set_len(size).unwrap();
        let mut command = Command::new(mkfs[0]);
        let made = command.args(&mkfs[1..]).arg(image).output().ok()?;
        if !made.status.success() {
            return None;
        }
        Self::new(&["-o", options, image.to_str()?])
    }

    /// Unmounts the file system, and mounts a copy of its file `image` in its place.
    ///
    /// A mount namespace that another test has made meanwhile keeps the old file system alive. Mounting the same file
    /// would then show that one again, with its cache and its errors.
    pub fn mount_again(&self, image: &Path) {
        let copy = image.with_extension("copy");
        let run =
            |command: &mut Command| assert!(command.status().unwrap().success(), "{command:?}");
        run(Command::new("umount").arg("-l").arg(self.path()));
        run(Command::new("cp")
            .arg("--sparse=always")
            .arg(image)
            .arg(&copy));
        run(Command::new("mount")
            .args(["-o", "loop"])
            .arg(&copy)
            .arg(self.path()));
    }

    /// The root of the file system.
    pub fn path(&self) -> &Path {
        self.0.path()
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(self.path()).status();
    }
}
