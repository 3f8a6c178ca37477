//! The memory limit of this process, and a process's resident memory as the kernel reports it.

use std::fmt::Display;
use std::io;
use std::path::Path;

use crate::system;

/// The memory that this process may use, in bytes: the machine's total, or the limit of its cgroup if that is lower.
#[must_use]
pub fn available() -> u64 {
    let groups = system::read_proc("self/cgroup").unwrap_or_default();
    let machine = system::total_memory();
    cgroup_limit(&groups, Path::new("/sys/fs/cgroup")).map_or(machine, |limit| limit.min(machine))
}

/// Returns `preferred` bytes, capped at the [available] memory divided by `divisor`.
#[must_use]
pub fn at_most(preferred: usize, divisor: u64) -> usize {
    preferred.min(usize::try_from(available() / divisor).unwrap_or(usize::MAX))
}

/// The lowest memory limit of the cgroups in `groups` (the text of `/proc/self/cgroup`) and of their ancestors. Missing
/// files are skipped, because a container may mount the process's own cgroup as the root, and the listed path does not
/// exist then.
fn cgroup_limit(groups: &str, mounts: &Path) -> Option<u64> {
    let files = groups.lines().filter_map(|line| {
        // A line is `ID:CONTROLLERS:PATH`. The controllers are empty for cgroup v2, and listed for v1.
        let (_id, after_id) = line.split_once(':')?;
        let (controllers, group) = after_id.split_once(':')?;
        let group = Path::new(group.trim_start_matches('/'));
        match controllers {
            "" => Some((mounts.to_owned(), group, "memory.max")),
            _ if controllers
                .split(',')
                .any(|controller| controller == "memory") =>
            {
                Some((mounts.join("memory"), group, "memory.limit_in_bytes"))
            }
            _ => None,
        }
    });
    files
        .flat_map(|(mount, group, file)| {
            group
                .ancestors()
                .map(move |group| mount.join(group).join(file))
        })
        .filter_map(|file| std::fs::read_to_string(file).ok()?.trim().parse().ok())
        .min()
}

/// Resident memory in bytes, from `/proc/PID/status`. A value that the kernel does not report is 0.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Memory {
    /// Anonymous pages (`RssAnon`).
    pub rss_anon: u64,
    /// Pages of mapped files (`RssFile`).
    pub rss_file: u64,
    /// Shared memory, tmpfs mappings included (`RssShmem`).
    pub rss_shmem: u64,
    /// All resident pages (`VmRSS`).
    pub rss: u64,
    /// The most that was ever resident (`VmHWM`).
    pub high_water: u64,
    /// Swapped-out anonymous pages (`VmSwap`).
    pub swapped: u64,
}

impl Memory {
    /// Memory of this process.
    ///
    /// # Errors
    /// `/proc` is not mounted.
    pub fn of_self() -> io::Result<Self> {
        Self::read("self")
    }

    /// Memory of the process with this id.
    ///
    /// # Errors
    /// There is no such process, or `/proc` is not mounted.
    pub fn of(pid: u32) -> io::Result<Self> {
        Self::read(pid)
    }

    fn read(process: impl Display) -> io::Result<Self> {
        Ok(Self::parse(&system::process_status(process)?))
    }

    fn parse(status: &str) -> Self {
        let mut memory = Self::default();
        for line in status.lines() {
            let Some((name, value)) = line.split_once(':') else {
                continue;
            };
            let field = match name {
                "RssAnon" => &mut memory.rss_anon,
                "RssFile" => &mut memory.rss_file,
                "RssShmem" => &mut memory.rss_shmem,
                "VmRSS" => &mut memory.rss,
                "VmHWM" => &mut memory.high_water,
                "VmSwap" => &mut memory.swapped,
                _ => continue,
            };
            let kib: Option<u64> = value
                .trim()
                .strip_suffix("kB")
                .and_then(|n| n.trim().parse().ok());
            *field = kib.unwrap_or(0).saturating_mul(1024);
        }
        memory
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_of_a_control_group_and_its_parents_counts() {
        let mounts = tempfile::tempdir().unwrap();
        for (file, limit) in [
            ("pod/memory.max", "700\n"),
            ("pod/app/memory.max", "max\n"),
            ("memory/memory.limit_in_bytes", "900\n"),
        ] {
            let file = mounts.path().join(file);
            std::fs::create_dir_all(file.parent().unwrap()).unwrap();
            std::fs::write(file, limit).unwrap();
        }
        assert_eq!(cgroup_limit("0::/pod/app\n", mounts.path()), Some(700));
        assert_eq!(
            cgroup_limit("5:cpu:/pod\n4:memory:/docker/1f\n0::/\n", mounts.path()),
            Some(900)
        );
        assert_eq!(cgroup_limit("0::/other\n", mounts.path()), None);
    }

    #[test]
    fn the_kernel_s_lines_are_read_in_kib() {
        let text = "Name:\tx\nVmHWM:\t    9 kB\nVmRSS:\t 8 kB\nRssAnon:\t 5 kB\nRssFile:\t 2 kB\nRssShmem:\t1 kB\n";
        let expected = Memory {
            rss_anon: 5120,
            rss_file: 2048,
            rss_shmem: 1024,
            rss: 8192,
            high_water: 9216,
            swapped: 0,
        };
        assert_eq!(Memory::parse(text), expected);
    }

    #[test]
    fn memory_that_is_used_is_seen() {
        let before = Memory::of_self().unwrap();
        // Other tests in this process use and free some megabytes at the same time.
        let block = vec![1u8; 128 << 20];
        let after = Memory::of(std::process::id()).unwrap();
        assert!(
            after.rss_anon >= before.rss_anon + (96 << 20),
            "{before:?} {after:?}"
        );
        assert!(after.high_water >= after.rss_anon);
        assert_eq!(block[block.len() - 1], 1);
    }

    #[test]
    fn a_process_that_is_not_there_is_an_error_with_its_path() {
        let error = Memory::of(u32::MAX).unwrap_err();
        assert!(
            error.to_string().contains("/proc/4294967295/status"),
            "{error}"
        );
    }
}
