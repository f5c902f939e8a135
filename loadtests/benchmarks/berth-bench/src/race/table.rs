//! The results of a race. They are saved as they arrive, so that a step that fails or hangs costs only its own figures.

use std::fmt::{Display, Write};
use std::path::PathBuf;
use std::time::Instant;

use anyhow::Result;

pub(super) struct Table {
    path: PathBuf,
    text: String,
    failures: Vec<String>,
    begun: Instant,
}

impl Table {
    pub(super) fn new(path: PathBuf, heading: &str, begun: Instant) -> Self {
        let text = format!("{heading}\n| | Berth | Pekko | Berth ÷ Pekko |\n| --- | ---: | ---: | ---: |\n");
        Self { path, text, failures: Vec::new(), begun }
    }

    /// Runs a step, and notes its failure.
    pub(super) fn attempt<T>(&mut self, name: &str, step: impl FnOnce() -> Result<T>) -> Option<T> {
        println!("after {} s: {name}", self.begun.elapsed().as_secs());
        step().map_err(|error| self.fail(format!("{name}: {error:#}"))).ok()
    }

    pub(super) fn fail(&mut self, failure: String) {
        eprintln!("berth-bench: {failure}");
        self.failures.push(failure);
        self.save();
    }

    /// Adds a figure of Berth and of Pekko, with their ratio.
    pub(super) fn compare(&mut self, name: &str, figures: [Option<f64>; 2]) {
        let ratio = figures[0].zip(figures[1]).map(|(ours, theirs)| format!("{:.2}", ours / theirs));
        self.add(name, figures.map(|figure| figure.map(|figure| format!("{figure:.1}"))), &ratio.unwrap_or_default());
    }

    pub(super) fn add(&mut self, name: &str, cells: [Option<impl Display>; 2], ratio: &str) {
        let [ours, theirs] = cells.map(|cell| cell.map_or("not measured".to_owned(), |cell| cell.to_string()));
        let _ = writeln!(self.text, "| {name} | {ours} | {theirs} | {ratio} |");
        self.save();
    }

    /// The end of the rows so far, for [`Self::truncate`].
    pub(super) fn end(&self) -> usize {
        self.text.len()
    }

    /// Removes the rows after `end`, so that newer ones can take their place.
    pub(super) fn truncate(&mut self, end: usize) {
        self.text.truncate(end);
    }

    /// Prints the results, and returns whether nothing failed.
    pub(super) fn finish(self) -> Result<bool> {
        let (text, seconds) = (self.render(), self.begun.elapsed().as_secs());
        println!("\n{text}");
        crate::write(&self.path, &text)?;
        println!("written to {}, beside the logs, after {seconds} s", self.path.display());
        Ok(self.failures.is_empty())
    }

    fn render(&self) -> String {
        let failures: String = self.failures.iter().map(|failure| format!("\nFailed: {failure}\n")).collect();
        format!("{}{failures}", self.text)
    }

    fn save(&self) {
        // `finish` reports a file that cannot be written.
        let _ = crate::write(&self.path, &self.render());
    }
}

#[cfg(test)]
mod tests {
    use anyhow::bail;

    use super::*;

    #[test]
    fn a_failed_step_keeps_the_other_figures() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("race.md");
        let mut table = Table::new(path.clone(), "a machine", crate::now());
        table.compare("start", [Some(1.0), Some(4.0)]);
        let pauses = [table.attempt("one kill", || Ok(0.7)), table.attempt("another kill", || bail!("no answer"))];
        table.compare("pause", pauses);
        let saved = std::fs::read_to_string(&path).unwrap();
        assert!(saved.contains("| start | 1.0 | 4.0 | 0.25 |\n| pause | 0.7 | not measured |  |\n"), "{saved}");
        assert!(saved.ends_with("Failed: another kill: no answer\n") && !table.finish().unwrap());
    }
}
