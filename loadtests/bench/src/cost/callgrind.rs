//! Runs a program under callgrind, and reads the counts in its dumps.

use std::ffi::OsString;
use std::ops::{Add, Div, Sub};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::processes::run_tool;

/// The functions of mimalloc that Rust's global allocator calls. A reallocation counts as an allocation.
const ALLOCATORS: [&str; 3] = ["mi_malloc_aligned", "mi_zalloc_aligned", "mi_realloc_aligned"];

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
    words.push(format!("--callgrind-out-file={}/%p", folder.display()).into());
    Ok(words)
}

pub(super) fn dump_file(folder: &Path, process: u32, number: u64) -> PathBuf {
    folder.join(format!("{process}.{number}"))
}

impl Counts {
    /// In a dump, `fn=` names a function, each `cfn=` one that it calls, and the next `calls=` says how often.
    pub(super) fn parse(dump: &str) -> Option<Self> {
        let (mut caller, mut callee, mut allocations) = ("", "", 0.0);
        for line in dump.lines() {
            match line.split_once('=') {
                Some(("fn", name)) => caller = name,
                Some(("cfn", name)) => callee = name,
                Some(("calls", calls)) if ALLOCATORS.contains(&callee) && !caller.starts_with("mi_") => {
                    allocations += calls.split(' ').next()?.parse::<f64>().ok()?;
                }
                _ => {}
            }
        }
        // Zeros at the end are left out.
        let mut totals = dump.lines().rev().find_map(|line| line.strip_prefix("totals: "))?.split(' ');
        let mut next = || totals.next().map_or(Some(0.0), |total| total.parse().ok());
        Some(Self { instructions: next()?, allocations, system_calls: next()? })
    }

    fn combine(self, other: Self, by: impl Fn(f64, f64) -> f64) -> Self {
        Self {
            instructions: by(self.instructions, other.instructions),
            allocations: by(self.allocations, other.allocations),
            system_calls: by(self.system_calls, other.system_calls),
        }
    }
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
    fn each_allocation_counts_once() {
        let dump = "events: Ir sysCount sysTime\n\
            fn=__rust_alloc\n0 40\ncfn=mi_malloc_aligned\ncalls=7 0\n0 210\ncfn=mi_free\ncalls=100 0\n0 900\n\
            fn=grow\ncfi=???\ncfn=mi_realloc_aligned\ncalls=2 0\n0 90\n\
            fn=mi_realloc_aligned\ncfn=mi_malloc_aligned\ncalls=2 0\n0 60\n\n";
        let counts = Counts::parse(&format!("{dump}totals: 1240 3 18\n"));
        assert_eq!(counts, Some(Counts { instructions: 1240.0, allocations: 9.0, system_calls: 3.0 }));
        assert_eq!(Counts::parse(dump), None, "it is cut off");
    }
}
