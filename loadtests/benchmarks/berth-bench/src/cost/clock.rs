//! The clock of the programs under test, which moves only when it is told to, and their turns. `clock.c` is their side of it.

use std::fs::File;
use std::io::{Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Result};
use rustix::time::{ClockId, clock_gettime};

use crate::processes::{Program, run_tool};

/// The kernel measures absolute deadlines on its own clock. With this lead, they never come.
const LEAD: Duration = Duration::from_hours(24);

pub(super) struct Clock {
    page: File,
    /// Always holds one byte.
    bell: File,
    monotonic: Duration,
    wall_offset: Duration,
    dumps: u64,
    turn: Option<u32>,
    folder: PathBuf,
}

impl Clock {
    /// Compiles the library, and creates the files that it opens.
    pub(super) fn create(folder: &Path) -> Result<Self> {
        crate::write(&folder.join("clock.c"), include_str!("clock.c"))?;
        let compile = ["-O2", "-Wall", "-Wextra", "-Werror", "-shared", "-fPIC", "-o", "clock.so", "clock.c"];
        run_tool(Command::new("cc").args(compile).current_dir(folder), "gcc")?;
        run_tool(Command::new("mkfifo").arg(folder.join("bell")), "coreutils")?;
        let mut bell = File::options().read(true).write(true).open(folder.join("bell"))?;
        bell.write_all(&[0])?;
        let monotonic = Duration::try_from(clock_gettime(ClockId::Monotonic))? + LEAD;
        let wall_offset = UNIX_EPOCH.elapsed()?.saturating_sub(monotonic);
        let page = File::create(folder.join("page"))?;
        let clock = Self { page, bell, monotonic, wall_offset, dumps: 0, turn: None, folder: folder.to_owned() };
        clock.publish()?;
        Ok(clock)
    }

    /// Makes a program and its workers follow this clock.
    pub(super) fn attach(&self, program: &mut Program) -> Result<()> {
        let symbols = run_tool(Command::new("nm").arg("--no-sort").arg(&program.path), "binutils")?;
        let symbol = symbols.lines().find(|line| line.contains("rustix") && line.contains("CLOCK_GETTIME"));
        let address = symbol.and_then(|line| line.split(' ').next()).with_context(|| {
            format!(
                "{} lacks rustix's symbol CLOCK_GETTIME; use a program that is not stripped",
                program.path.display()
            )
        })?;
        program.set_default("BENCH_RUSTIX", address);
        for (name, file) in [("LD_PRELOAD", "clock.so"), ("BENCH_PAGE", "page"), ("BENCH_BELL", "bell")] {
            program.set_default(name, self.folder.join(file));
        }
        Ok(())
    }

    /// Moves the clock, and wakes the programs for their timers.
    pub(super) fn advance(&mut self, time: Duration) -> Result<()> {
        self.nudge(time)?;
        self.ring()
    }

    /// Moves the clock without waking anybody.
    pub(super) fn nudge(&mut self, time: Duration) -> Result<()> {
        self.monotonic += time;
        self.publish()
    }

    /// Lets only one process take input and run its timers, or all of them with `None`.
    pub(super) fn give_turn(&mut self, process: Option<u32>) -> Result<()> {
        self.turn = process;
        self.publish()?;
        self.ring()
    }

    /// Makes every callgrind write its counts and reset them.
    pub(super) fn ask_for_dump(&mut self) -> Result<()> {
        self.dumps += 1;
        self.publish()?;
        self.ring()
    }

    /// Call it only while the programs sleep, because the write is not atomic.
    fn publish(&self) -> Result<()> {
        let turn = self.turn.map_or(0, u64::from);
        let words = [self.monotonic.as_nanos() as u64, self.wall_offset.as_nanos() as u64, self.dumps, turn];
        Ok(self.page.write_all_at(words.map(u64::to_ne_bytes).as_flattened(), 0)?)
    }

    /// Each write to the empty pipe is an edge for every epoll that watches it.
    fn ring(&mut self) -> Result<()> {
        self.bell.read_exact(&mut [0])?;
        Ok(self.bell.write_all(&[0])?)
    }
}
