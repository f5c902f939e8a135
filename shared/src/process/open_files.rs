//! Raises the soft limit of open files, which includes connections. Most systems start processes with 1,024 and allow more; the
//! low default exists for old programs that use `select`.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Maximum number of file descriptors reserved for everything but clients: the admin port, nodes, DNS and certificates. At most
/// a quarter of the limit is reserved.
const KEPT_MAX: usize = 1024;

/// The most that is asked for. Apple's systems report no hard limit, but refuse or cap a soft limit above their `OPEN_MAX`.
const ASKED_MAX: u64 = if cfg!(target_vendor = "apple") { 10_240 } else { u64::MAX };

/// Raises the soft limit as far as the system allows, logs the result and returns it.
pub fn raise() -> usize {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let wanted = wanted(current, maximum, ASKED_MAX);
    let raised = setrlimit(Resource::Nofile, Rlimit { current: wanted, maximum });
    let limit = count(if raised.is_ok() { wanted } else { current });
    tracing::info!(limit, "limit of open files");
    limit
}

/// The soft limit as it is.
pub fn limit() -> usize {
    count(getrlimit(Resource::Nofile).current)
}

fn count(limit: Option<u64>) -> usize {
    limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX)
}

/// The soft limit to ask for, which is never below the current one. `None` is unlimited.
fn wanted(current: Option<u64>, maximum: Option<u64>, asked_max: u64) -> Option<u64> {
    Some(maximum.unwrap_or(u64::MAX).min(asked_max).max(current?)).filter(|wanted| *wanted != u64::MAX)
}

/// Lowers the configured number of client connections, `asked`, to what the limit of open files allows.
pub fn connections(asked: usize, limit: usize) -> usize {
    let possible = (limit - (limit / 4).min(KEPT_MAX)).max(1);
    if possible < asked {
        tracing::warn!(
            "connections_max is {asked}, but only {limit} files and connections may be open, so {possible} clients are served at \
             once and others wait; raise the hard limit of open files (ulimit -Hn)"
        );
    }
    possible.min(asked)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_rises_as_far_as_allowed() {
        assert_eq!(wanted(Some(1024), Some(524_288), u64::MAX), Some(524_288));
        assert_eq!(wanted(Some(1024), None, u64::MAX), None);
        assert_eq!(wanted(Some(256), None, 10_240), Some(10_240));
        assert_eq!(wanted(Some(256), Some(4096), 10_240), Some(4096));
        assert_eq!(wanted(Some(65_536), None, 10_240), Some(65_536));
    }
}
