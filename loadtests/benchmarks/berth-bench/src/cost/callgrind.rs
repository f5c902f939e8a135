//! Runs a program under callgrind, and reads the counts in its dumps.

use std::ffi::OsString;
use std::ops::{Add, Div, Sub};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::processes::run_tool;

/// The function in `clock.c` that waits for time and turns. It is no part of the programs.
const OWN_WAIT: &str = "bench_wait";

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Counts {
    /// Outside the kernel.
    pub(super) instructions: f64,
    pub(super) allocations: f64,
    pub(super) system_calls: f64,
}

pub(super) fn check_installed() -> Result<()> {
    run_tool(Command::new("valgrind").arg("--version"), "valgrind").map(drop)
}

/// The words in front of a program whose dumps go to `folder`.
pub(super) fn wrapper(folder: &Path) -> Result<Vec<OsString>> {
    // The programs start without a PATH.
    let path = std::env::var_os("PATH").unwrap_or_default();
    let valgrind = std::env::split_paths(&path).map(|folder| folder.join("valgrind")).find(|file| file.is_file());
    let mut words = vec![valgrind.context("valgrind is not on the PATH")?.into()];
    let options = ["--quiet", "--tool=callgrind", "--vgdb=no", "--collect-systime=yes", "--compress-strings=no"];
    words.extend(options.map(OsString::from));
    // Follows a node into its workers for scripts.
    words.push("--trace-children=yes".into());
    words.push(format!("--callgrind-out-file={}/%p", folder.display()).into());
    Ok(words)
}

/// Each process numbers its dumps from 1.
pub(super) fn dump_file(folder: &Path, process: u32, number: u64) -> PathBuf {
    folder.join(format!("{process}.{number}"))
}

impl Counts {
    /// In a dump, `fn=` names a function, and each `cfn=` one that it calls. The next `calls=` says how often, and the line after
    /// that has a position and the cost of those calls.
    pub(super) fn parse(dump: &str) -> Option<Self> {
        let (mut caller, mut callee, mut counts, mut is_complete) = ("", "", Self::default(), false);
        let mut lines = dump.lines();
        while let Some(line) = lines.next() {
            match line.split_once(['=', ':']) {
                Some(("fn", name)) => caller = name,
                Some(("cfn", name)) => callee = name,
                Some(("calls", calls)) if is_allocation(caller, callee) => {
                    counts.allocations += calls.split(' ').next()?.parse::<f64>().ok()?;
                }
                Some(("calls", _)) if callee == OWN_WAIT => {
                    counts = counts - Self::of_cost(lines.next()?.split_once(' ')?.1)?;
                }
                Some(("totals", cost)) => (counts, is_complete) = (counts + Self::of_cost(cost)?, true),
                _ => {}
            }
        }
        is_complete.then_some(counts)
    }

    /// Zeros at the end are left out.
    fn of_cost(cost: &str) -> Option<Self> {
        let mut events = cost.split_whitespace();
        let mut next = || events.next().map_or(Some(0.0), |count| count.parse().ok());
        Some(Self { instructions: next()?, allocations: 0.0, system_calls: next()? })
    }

    fn combine(self, other: Self, by: impl Fn(f64, f64) -> f64) -> Self {
        Self {
            instructions: by(self.instructions, other.instructions),
            allocations: by(self.allocations, other.allocations),
            system_calls: by(self.system_calls, other.system_calls),
        }
    }
}

/// A call from outside mimalloc that allocates or reallocates. Which of its functions Rust calls depends on the size, and on
/// its release. The allocations of C libraries, such as QuickJS, show only as instructions.
fn is_allocation(caller: &str, callee: &str) -> bool {
    callee.starts_with("mi_") && callee.contains("alloc") && !caller.trim_start_matches('_').starts_with("mi_")
}

impl Add for Counts {
    type Output = Self;
    fn add(self, other: Self) -> Self {
        self.combine(other, f64::add)
    }
}

impl Sub for Counts {
    type Output = Self;
    fn sub(self, other: Self) -> Self {
        self.combine(other, f64::sub)
    }
}

impl Div<f64> for Counts {
    type Output = Self;
    fn div(self, divisor: f64) -> Self {
        self.combine(self, |count, _| count / divisor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allocations_count_once_and_waiting_not_at_all() {
        let dump = "events: Ir sysCount sysTime\n\
            fn=__rust_alloc\n0 40\ncfn=mi_malloc_aligned\ncalls=7 0\n0 210\ncfn=mi_free\ncalls=100 0\n0 900\n\
            cfn=mi_wmalloc_small\ncalls=30 0\n0 300\nfn=_mi_realloc_copy\ncfn=mi_malloc\ncalls=5 0\n0 50\n\
            fn=grow\ncfi=???\ncfn=mi_realloc_aligned\ncalls=2 0\n0 90\n\
            fn=epoll_wait\ncfn=bench_wait\ncalls=1 0\n0 200 2 17\n\
            fn=mi_realloc_aligned\ncfn=mi_malloc_aligned\ncalls=2 0\n0 60\n\n";
        let counts = Counts::parse(&format!("{dump}totals: 1240 3 18\n"));
        assert_eq!(counts, Some(Counts { instructions: 1040.0, allocations: 39.0, system_calls: 1.0 }));
        assert_eq!(Counts::parse(dump), None, "it is cut off");
    }
}
