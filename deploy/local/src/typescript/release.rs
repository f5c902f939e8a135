//! What `deploy` uploads: a folder of kinds, or a file of `deploy --out`. That file is a body for `PUT /v1/deployment`.

use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use berth_node::entity::Registry;
use berth_node::entity::script::is_guarded;
use berth_shared::process::text;
use berth_shared::views::deployment_view::{BYTES_MAX, Mistake};
use berth_shared::views::release_view::{MESSAGE_BYTES_MAX, Proposal};

use super::compile::Compiler;
use super::deploy::body_of;
use super::folder::Sources;
use crate::output;

/// JSON escapes make modules longer.
const FILE_BYTES_MAX: u64 = 4 * BYTES_MAX as u64;

pub(crate) struct Release {
    pub(crate) proposal: Proposal,
    /// For the lines in mistakes.
    sources: Sources,
    folder: PathBuf,
}

impl Release {
    /// `remove` is added to the kinds that a file removes. The error is the text of the mistake for a terminal.
    pub(crate) fn read(path: &Path, remove: &[String]) -> Result<Self, String> {
        let mut release = if path.is_file() { Self::of_file(path) } else { Self::of_folder(path) }?;
        release.proposal.remove.extend_from_slice(remove);
        if release.proposal.modules.is_empty() && release.proposal.remove.is_empty() {
            return Err(format!("berth: {} has no .ts or .js files besides tests", path.display()));
        }
        Ok(release)
    }

    fn of_folder(folder: &Path) -> Result<Self, String> {
        let sources =
            Sources::read(folder).map_err(|mistake| Sources::default().show(folder, &mistake))?.without_tests();
        let modules = sources.modules().map_err(|mistake| sources.show(folder, &mistake))?;
        Ok(Self { proposal: Proposal { modules, ..Proposal::default() }, sources, folder: folder.to_owned() })
    }

    fn of_file(path: &Path) -> Result<Self, String> {
        let read = || -> anyhow::Result<Proposal> {
            let mut bytes = Vec::new();
            #[expect(clippy::disallowed_methods, reason = "the user's files are in no simulation")]
            fs::File::open(path)?.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
            let proposal: Proposal = serde_json::from_str(&text::decode(&bytes)?)?;
            let has_options = proposal.dry_run || proposal.if_deployment.is_some() || !proposal.accept.is_empty();
            ensure!(!has_options, "accept, dryRun and ifDeployment must be given as options");
            Ok(proposal)
        };
        let proposal = read().map_err(|cause| {
            format!("berth: {} is neither a folder nor a file of `berth deploy --out`: {cause}", path.display())
        })?;
        Ok(Self::of(proposal))
    }

    pub(super) fn of(proposal: Proposal) -> Self {
        Self { sources: Sources::of(proposal.modules.clone()), proposal, folder: PathBuf::new() }
    }

    /// Finds the mistakes that need no cluster. `kinds` are the program's own.
    pub(super) fn check(&self, kinds: &Registry) -> anyhow::Result<Result<(), Mistake>> {
        let loaded = Compiler::new(kinds)?.load(&self.proposal.modules);
        Ok(loaded.and_then(|kinds| match self.proposal.remove.iter().find(|kind| kinds.get(kind).is_some()) {
            Some(kind) => Err(Mistake::new(format!("the kind {kind} is to be removed, but the files still define it"))),
            None => Ok(()),
        }))
    }

    /// Prints the statements with which a command would change what a module holds.
    pub(super) fn warn_of_mutations(&self) {
        if is_guarded(&self.proposal.modules) {
            self.sources.mutations().iter().for_each(|mutation| eprintln!("warning: {}", self.show(mutation)));
        }
    }

    pub(super) fn show(&self, mistake: &Mistake) -> String {
        self.sources.show(&self.folder, mistake)
    }

    /// The same proposal always gives the same bytes, so that the file can be kept in git.
    pub(super) fn write(proposal: &Proposal, path: &Path) -> anyhow::Result<()> {
        let bytes = proposal.message.as_ref().map_or(0, String::len);
        ensure!(bytes <= MESSAGE_BYTES_MAX, "the message has {bytes} bytes, and the limit is {MESSAGE_BYTES_MAX}");
        let json = serde_json::to_string_pretty(&body_of(proposal)?)? + "\n";
        #[expect(clippy::disallowed_methods, reason = "the user's files are in no simulation")]
        fs::write(path, json).with_context(|| format!("cannot write {}", path.display()))?;
        output::line(&format!("Wrote {0}. Deploy it with `berth deploy {0}`.", path.display())).map(drop)
    }
}
