//! Tells the user how an import goes, on standard error: a progress bar if that is a terminal, each failure, and a summary.

use std::fmt::Display;
use std::path::Path;

use anyhow::bail;
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

use crate::files::{Place, count};

pub(super) struct Report {
    file: String,
    bar: ProgressBar,
    /// Commands that took effect in earlier runs.
    pub(super) earlier: u64,
    pub(super) applied: u64,
    pub(super) failed: u64,
    /// Records for which the jq program had no output.
    pub(super) filtered: u64,
}

impl Report {
    pub(super) fn new(path: &Path, bytes: u64) -> Self {
        let style = ProgressStyle::with_template("{percent:>3}% {wide_bar} {msg}, {eta} left");
        let bar = ProgressBar::new(bytes).with_finish(ProgressFinish::AndClear);
        bar.set_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()));
        Self { file: path.display().to_string(), bar, earlier: 0, applied: 0, failed: 0, filtered: 0 }
    }

    pub(super) fn tell(&self, text: impl Display) {
        // The text may quote the file, which must not be able to control the terminal.
        let text = format!("{}: {text}", self.file).replace(char::is_control, " ");
        self.bar.suspend(|| eprintln!("{text}"));
    }

    pub(super) fn fail(&mut self, place: Place, cause: &str) {
        self.failed += 1;
        self.tell(format_args!("{place}: {cause}"));
    }

    pub(super) fn show(&self, offset: u64, activity: &str) {
        let is_first = self.bar.position() == 0 || offset < self.bar.position();
        self.bar.set_message(activity.to_owned());
        self.bar.set_position(offset);
        if is_first {
            // The lines of earlier runs were passed at once, and say nothing about the speed.
            self.bar.reset_eta();
        }
    }

    pub(super) fn show_import(&self, offset: u64) {
        self.show(offset, &format!("{} imported", count(self.earlier + self.applied, "command")));
    }

    /// Prints the summary. Only a file that has been imported completely is a success.
    pub(super) fn finish(self, result: anyhow::Result<()>) -> anyhow::Result<()> {
        self.bar.finish_and_clear();
        let mut parts = vec![format!("{} imported", count(self.applied, "command"))];
        parts.extend((self.earlier > 0).then(|| format!("{} imported before", count(self.earlier, "command"))));
        parts.extend((self.filtered > 0).then(|| format!("{} left out by --jq", count(self.filtered, "record"))));
        parts.extend((self.failed > 0).then(|| count(self.failed, "failure")));
        self.tell(parts.join(", "));
        let file = &self.file;
        result.map_err(|error| error.context(format!("the import of {file} is incomplete")))?;
        if self.failed > 0 {
            bail!(
                "the import of {file} is incomplete: repair or empty the failed lines, and run the same command again"
            );
        }
        if self.earlier + self.applied == 0 {
            bail!("{file} has no records{}", if self.filtered > 0 { " for which --jq gives a command" } else { "" });
        }
        Ok(())
    }

    pub(super) fn finish_dry_run(self, commands: u64) -> anyhow::Result<()> {
        self.bar.finish_and_clear();
        self.tell(format_args!("{} found, and nothing sent", count(commands, "command")));
        match (self.failed, commands) {
            (0, 0) => bail!("{} gives no command", self.file),
            (0, _) => Ok(()),
            (failed, _) => bail!("{} has {}", self.file, count(failed, "wrong record")),
        }
    }
}
