//! Kinds in TypeScript as a developer handles them: the commands `init`, `check`, `test`, `deploy`, `deployments` and `rollback`, and the option `--kinds`. Types are
//! removed and packages are bundled here, so nodes only ever see JavaScript.

mod bundle;
mod compile;
pub(crate) mod deploy;
mod esbuild;
mod exploring;
mod folder;
#[cfg(feature = "typescript")]
mod guards;
pub(crate) mod history;
mod insertions;
mod local_module;
mod mark;
mod mistake;
#[cfg(feature = "typescript")]
mod mutations;
pub(crate) mod once;
mod paths;
mod progress;
pub(crate) mod project;
#[cfg(feature = "typescript")]
mod rejections;
pub(crate) mod release;
mod selection;
mod source_map;
#[cfg(feature = "typescript")]
mod strip;
#[cfg(feature = "typescript")]
mod syntax;
pub(crate) mod testing;
mod vitest;
pub(crate) mod watch;

use std::collections::BTreeMap;
use std::path::Path;

use folder::Sources;

const SWITCHED_OFF: &str =
    "this program was built without the feature `typescript` of berth-local; switch that on, or use the program berth";

#[cfg(not(feature = "typescript"))]
mod strip {
    use berth_shared::views::deployment_view::Mistake;

    pub(super) fn strip(_: &str, _: &str) -> Result<String, Mistake> {
        Err(Mistake::new(super::SWITCHED_OFF))
    }

    pub(super) fn find_guards<F>(_: &str, _: &str, _: F) -> Result<super::insertions::Insertions, Mistake> {
        Err(Mistake::new(super::SWITCHED_OFF))
    }

    /// Such a program has no parser, so it deploys only a file of `deploy --out`.
    #[expect(clippy::unnecessary_wraps, reason = "the signature is that of the real one")]
    pub(super) fn check_rejections(_: &str, _: &str) -> Result<(), Mistake> {
        Ok(())
    }

    pub(super) fn find_mutations(_: &std::collections::BTreeMap<String, String>) -> Vec<Mistake> {
        Vec::new()
    }
}

/// The modules that `berth deploy` uploads for this folder.
pub fn read_modules(folder: &Path) -> anyhow::Result<BTreeMap<String, String>> {
    Ok(Sources::read(folder)?.without_tests().modules()?)
}
