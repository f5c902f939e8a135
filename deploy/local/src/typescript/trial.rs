//! Shows how far the cluster has come in trying a deployment on its stored entities.

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use serde_json::Value;

const TITLE: &str = "Trying the code on stored entities";

/// The entities on which a deployment is tried.
#[derive(Clone, Copy, Debug)]
pub(super) enum Coverage {
    AllEntities,
    /// As many as fit into five seconds. A rollback is urgent, and its trial can only warn.
    OneRound,
}

/// A progress bar on standard error, or a line for each round if that is no terminal. A short trial shows nothing.
#[derive(Default)]
pub(super) struct TrialBar(Option<ProgressBar>);

impl TrialBar {
    /// `progress` is the member `trial` of a gateway's answer.
    pub(super) fn show(&mut self, progress: &Value) {
        let [tried, total] = ["tried", "total"].map(|name| progress[name].as_u64().unwrap_or_default());
        // Entities may have been created since they were counted.
        let total = total.max(tried);
        if total == 0 {
            return;
        }

        let bar = self.0.get_or_insert_with(|| {
            let style = ProgressStyle::with_template("{msg} {wide_bar} {human_pos} of {human_len}");
            let bar = ProgressBar::new(total).with_message(TITLE).with_finish(ProgressFinish::AndClear);
            bar.with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
        });
        if bar.is_hidden() {
            eprintln!("{TITLE}: {tried} of {total}.");
        }
        bar.set_length(total);
        bar.set_position(tried);
    }
}
