//! Describes the machine, measures the latency of fdatasync, and reads the CPU time of processes and threads from /proc.

use std::fmt;
use std::io::Write;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};

/// CPU time used since a process or thread started.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct CpuTime {
    pub(crate) user_seconds: f64,
    pub(crate) kernel_seconds: f64,
}

/// Unit of CPU time in /proc (USER_HZ): 100 per second on every architecture that Berth runs on.
const TICKS_PER_SECOND: f64 = 100.0;

/// Latency of a durable write of 4 KiB to an idle disk.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FlushLatency {
    pub(crate) p50_micros: f64,
    pub(crate) p99_micros: f64,
}

impl CpuTime {
    /// With that of its workers for scripts.
    pub(crate) fn of_process(id: u32) -> Result<Self> {
        let read = |id| Self::read(&format!("/proc/{id}/stat"));
        Ok(workers_of(id).filter_map(|worker| read(worker).ok()).fold(read(id)?, Self::plus))
    }

    /// Total of several processes.
    pub(crate) fn of_processes(ids: &[u32]) -> Result<Self> {
        ids.iter().try_fold(Self::default(), |sum, id| Ok(sum.plus(Self::of_process(*id)?)))
    }

    /// Runs `work`, and returns what the processes have spent meanwhile. One that ends is left out, as those of PostgreSQL may.
    pub(crate) fn during<T>(ids: &[u32], work: impl FnOnce() -> T) -> (T, Self) {
        let read = || ids.iter().map(|id| Self::of_process(*id).ok()).collect::<Vec<_>>();
        let (before, result, after) = (read(), work(), read());
        let spent = before.into_iter().zip(after).filter_map(|(before, after)| Some(after?.since(before?)));
        (result, spent.fold(Self::default(), Self::plus))
    }

    /// Id, name and CPU time of every thread of a process.
    pub(crate) fn of_threads(id: u32) -> Result<Vec<(u32, String, Self)>> {
        let mut threads = Vec::new();
        for entry in std::fs::read_dir(format!("/proc/{id}/task")).context("cannot list threads")? {
            let path = entry?.path();
            let Some(thread) = path.file_name().and_then(|name| name.to_str()).and_then(|name| name.parse().ok())
            else {
                continue;
            };
            // A thread may end between being listed and being read.
            let (Ok(name), Ok(time)) =
                (std::fs::read_to_string(path.join("comm")), Self::read(&path.join("stat").to_string_lossy()))
            else {
                continue;
            };
            threads.push((thread, name.trim_end().to_owned(), time));
        }
        Ok(threads)
    }

    fn read(path: &str) -> Result<Self> {
        let text = std::fs::read_to_string(path).with_context(|| format!("cannot read {path}"))?;
        Self::parse(&text).with_context(|| format!("{path} has another form than proc(5) says"))
    }

    /// Parses a `stat` file. The name, in parentheses, may itself contain blanks and parentheses. Field 3 follows the last `)`.
    fn parse(stat: &str) -> Option<Self> {
        let fields: Vec<&str> = stat[stat.rfind(')')? + 1..].split_whitespace().collect();
        let seconds = |field: usize| Some(fields.get(field - 3)?.parse::<f64>().ok()? / TICKS_PER_SECOND);
        Some(Self { user_seconds: seconds(14)?, kernel_seconds: seconds(15)? })
    }

    fn plus(self, other: Self) -> Self {
        Self {
            user_seconds: self.user_seconds + other.user_seconds,
            kernel_seconds: self.kernel_seconds + other.kernel_seconds,
        }
    }

    pub(crate) fn since(self, earlier: Self) -> Self {
        Self {
            user_seconds: self.user_seconds - earlier.user_seconds,
            kernel_seconds: self.kernel_seconds - earlier.kernel_seconds,
        }
    }

    pub(crate) fn total_seconds(self) -> f64 {
        self.user_seconds + self.kernel_seconds
    }
}

/// The processes in which a node runs scripts.
fn workers_of(id: u32) -> impl Iterator<Item = u32> {
    let processes = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    processes.filter_map(move |entry| {
        let worker = entry.file_name().to_str()?.parse().ok()?;
        let stat = std::fs::read_to_string(entry.path().join("stat")).ok()?;
        let parent = stat.split_once("(berth-script)")?.1.split_whitespace().nth(1)?;
        (parent.parse() == Ok(id)).then_some(worker)
    })
}

/// Resident memory of several processes together, with their workers for scripts.
pub(crate) fn resident_bytes(ids: &[u32]) -> Result<f64> {
    let of_process = |id: &u32| {
        let status = std::fs::read_to_string(format!("/proc/{id}/status"))?;
        let kibibytes = status_field(&status, "VmRSS").with_context(|| format!("process {id} has ended"))?;
        anyhow::Ok(kibibytes.parse::<f64>()? * 1024.0)
    };
    let of_workers = ids.iter().flat_map(|id| workers_of(*id)).filter_map(|worker| of_process(&worker).ok());
    ids.iter().map(of_process).chain(of_workers.map(Ok)).sum()
}

/// The bytes that were written to the disk of `folder`. If that is no block device, those that the processes `ids` have dirtied,
/// which can be many times too high: the kernel counts a whole folio of the page cache for each change in it.
pub(crate) fn written_bytes(folder: &Path, ids: &[u32]) -> Result<f64> {
    let device = std::os::unix::fs::MetadataExt::dev(&std::fs::metadata(folder)?);
    let (major, minor) = ((device >> 8) & 0xfff, (device & 0xff) | ((device >> 12) & 0xf_ff00));
    if let Ok(counts) = std::fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/stat")) {
        let sectors = counts.split_whitespace().nth(6).context("the disk does not count written sectors")?;
        return Ok(sectors.parse::<f64>()? * 512.0);
    }
    let of_process = |id: &u32| {
        let counts = std::fs::read_to_string(format!("/proc/{id}/io")).context("the kernel does not count I/O")?;
        anyhow::Ok(status_field(&counts, "write_bytes").context("/proc has no write_bytes")?.parse::<f64>()?)
    };
    ids.iter().map(of_process).sum()
}

/// The first word of a field in a `status` file of /proc.
pub(crate) fn status_field<'a>(status: &'a str, name: &str) -> Option<&'a str> {
    status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')?.split_whitespace().next())
}

/// Describes processor, cores, kernel and the file system of `out` in one line.
pub(crate) fn describe(out: &Path) -> Result<String> {
    let processors = std::fs::read_to_string("/proc/cpuinfo").context("cannot read /proc/cpuinfo")?;
    let models = processors.lines().filter_map(|line| line.strip_prefix("model name")?.split_once(": "));
    let model = models.map(|(_, model)| model.trim()).next().unwrap_or("unknown processor");
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let kernel = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let file_system = Command::new("stat").args(["-f", "-c", "%T"]).arg(out).output().context("cannot run stat")?;
    let file_system = String::from_utf8_lossy(&file_system.stdout).trim().to_owned();
    let warning = if file_system == "tmpfs" { " (in memory: flushes cost nothing here)" } else { "" };
    Ok(format!("{model}, {cores} cores, Linux {}, {file_system}{warning}", kernel.trim()))
}

pub(crate) fn fdatasync_latency(out: &Path) -> Result<FlushLatency> {
    const FLUSHES: usize = 300;
    let path = out.join("flush");
    let mut file = std::fs::OpenOptions::new().create(true).write(true).truncate(true).open(&path)?;
    // Allocates the whole file first, as a journal does, so that no flush has to store a new file length.
    file.write_all(&vec![1; 4096 * FLUSHES])?;
    file.sync_all()?;
    let mut micros = Vec::with_capacity(FLUSHES);
    for number in 0..FLUSHES {
        use std::os::unix::fs::FileExt;
        let start = crate::now();
        file.write_all_at(&[2; 4096], (number * 4096) as u64)?;
        file.sync_data()?;
        micros.push(start.elapsed().as_secs_f64() * 1e6);
    }
    std::fs::remove_file(&path)?;
    micros.sort_by(f64::total_cmp);
    Ok(FlushLatency { p50_micros: micros[FLUSHES / 2], p99_micros: micros[FLUSHES * 99 / 100] })
}

impl fmt::Display for FlushLatency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "fdatasync of 4 KiB: p50 {:.0} µs, p99 {:.0} µs", self.p50_micros, self.p99_micros)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_is_read_from_behind_any_name() {
        let stat = "4711 (tokio ) (x) R 1 2 3 4 5 6 7 8 9 10 250 75 0 0 20 0";
        assert_eq!(CpuTime::parse(stat), Some(CpuTime { user_seconds: 2.5, kernel_seconds: 0.75 }));
        assert_eq!(CpuTime::parse("4711 (x) R 1"), None);
        assert_eq!(CpuTime::parse(""), None);
    }

    #[test]
    fn this_process_has_threads_and_cpu_time() {
        let own = std::process::id();
        assert!(CpuTime::of_process(own).unwrap().total_seconds() >= 0.0);
        assert!(CpuTime::of_threads(own).unwrap().iter().any(|(id, ..)| *id == own));
    }
}
