//! Lets workers yield to their node where they share a small processor quota. With equal priorities, busy scripts leave the
//! node's only thread a third of that quota, and an overload then costs it its heartbeats.
//!
//! Without a quota, workers keep their priority, because they would also yield to all other programs on the machine.

use rustix::process::{getpriority_process, setpriority_process};

/// A worker then gets about a tenth of the time of a thread of its node, while both have work.
const NICENESS: i32 = 10;
/// With this quota, a node has a second thread.
const CORES_ENOUGH: f64 = 2.0;

/// Lowers the priority of the calling thread. If that fails, the thread keeps its priority.
pub(super) fn lower() {
    #[expect(clippy::disallowed_methods, reason = "the system's own pages, and not a disk")]
    let read = |path: &str| std::fs::read_to_string(path).ok();
    if quota(&read).is_some_and(|cores| cores < CORES_ENOUGH)
        && let Ok(own) = getpriority_process(None)
    {
        let _ = setpriority_process(None, own + NICENESS);
    }
}

/// The cores that this process's control group may use, in either version. A container may see its own group as the root.
fn quota(read: &dyn Fn(&str) -> Option<String>) -> Option<f64> {
    let cores = |quota: &str, period: &str| {
        let quota = quota.trim().parse::<u32>().ok()?;
        Some(f64::from(quota) / f64::from(period.trim().parse::<u32>().ok()?))
    };
    let of_first = |group: &str| {
        let file = |name: &str| read(&format!("/sys/fs/cgroup/cpu{group}/cpu.cfs_{name}_us"));
        cores(&file("quota")?, &file("period")?)
    };
    let of_second = |group: &str| {
        let limit = read(&format!("/sys/fs/cgroup{group}/cpu.max"))?;
        limit.split_once(' ').and_then(|(quota, period)| cores(quota, period))
    };

    read("/proc/self/cgroup")?.lines().find_map(|line| {
        let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
        match controllers {
            "" => of_second(group).or_else(|| of_second("")),
            _ if controllers.split(',').any(|name| name == "cpu") => of_first(group).or_else(|| of_first("")),
            _ => None,
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn quota_with(groups: &str, files: &[(&str, &str)]) -> Option<f64> {
        quota(&|path| match path.strip_prefix("/sys/fs/cgroup/") {
            Some(name) => files.iter().find(|(known, _)| *known == name).map(|(_, text)| (*text).to_owned()),
            None => Some(groups.to_owned()),
        })
    }

    #[test]
    fn quotas_of_both_versions_are_read() {
        assert_eq!(quota_with("0::/\n", &[("/cpu.max", "50000 100000\n")]), Some(0.5));
        assert_eq!(quota_with("0::/pod\n", &[("cpu.max", "50000 100000\n")]), Some(0.5));
        assert_eq!(quota_with("0::/pod\n", &[("pod/cpu.max", "max 100000\n")]), None);

        let first = |quota| [("cpu/pod/cpu.cfs_quota_us", quota), ("cpu/pod/cpu.cfs_period_us", "20000\n")];
        let groups = "3:cpuset:/\n2:cpu,cpuacct:/pod\n0::/\n";
        assert_eq!(quota_with(groups, &first("5000\n")), Some(0.25));
        assert_eq!(quota_with(groups, &first("-1\n")), None);
    }
}
