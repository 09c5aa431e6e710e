//! The memory that this process may use: the machine's, or less if a control group (v1 or v2) limits it.

use std::fs;
use std::path::Path;

/// Returns the machine's memory, or the container's limit if that is lower.
pub(crate) fn usable_memory_bytes() -> u64 {
    memory_limit_bytes().unwrap_or_else(machine_bytes)
}

/// Returns the lowest limit of this process's control group and its ancestors, if it is below the machine's memory.
#[must_use]
pub fn memory_limit_bytes() -> Option<u64> {
    let membership = fs::read_to_string("/proc/self/cgroup").ok()?;
    lowest_limit(Path::new("/sys/fs/cgroup"), &membership).filter(|limit| *limit < machine_bytes())
}

#[cfg(target_os = "linux")]
fn machine_bytes() -> u64 {
    let memory = rustix::system::sysinfo();
    memory.totalram * u64::from(memory.mem_unit)
}

/// Assumes the memory of a small Mac. The value only decides which part of the log counts as cached.
#[cfg(not(target_os = "linux"))]
fn machine_bytes() -> u64 {
    8 << 30
}

/// `membership` has a line `id:controllers:path` for each hierarchy. The line of v2 names no controllers.
fn lowest_limit(mount: &Path, membership: &str) -> Option<u64> {
    let limit_of = |line: &str| {
        let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
        let (root, file) = match controllers {
            "" => (mount.to_owned(), "memory.max"),
            _ if controllers.split(',').any(|name| name == "memory") => (mount.join("memory"), "memory.limit_in_bytes"),
            _ => return None,
        };
        // A container may see its own group at the root, under a path that names the host's groups. v2 writes no limit as `max`.
        let read = |group: &Path| fs::read_to_string(root.join(group).join(file)).ok()?.trim().parse::<u64>().ok();
        Path::new(group.trim_start_matches('/')).ancestors().filter_map(read).min()
    };
    membership.lines().filter_map(limit_of).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_is_the_lowest_of_the_group_and_its_ancestors() {
        let mount = tempfile::tempdir().expect("a directory");
        for (file, limit) in [
            ("pod/memory.max", "2000\n"),
            ("pod/small/memory.max", "1000\n"),
            ("pod/unlimited/memory.max", "max\n"),
            ("memory/memory.limit_in_bytes", "3000\n"),
        ] {
            let path = mount.path().join(file);
            fs::create_dir_all(path.parent().expect("a directory")).expect("created");
            fs::write(path, limit).expect("written");
        }
        for (membership, expected) in [
            ("0::/pod/small\n", Some(1000)),
            ("0::/pod/unlimited\n", Some(2000)),
            ("0::/\n", None),
            ("5:cpu,cpuacct:/pod\n4:memory:/docker/1f\n0::/\n", Some(3000)),
            ("", None),
        ] {
            assert_eq!(lowest_limit(mount.path(), membership), expected, "{membership}");
        }
    }
}
