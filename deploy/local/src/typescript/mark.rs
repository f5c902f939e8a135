//! The module by which nodes know that a deployment has guards. It also has a hash of the other modules, because
//! `berth deployments --out` writes them all into a folder, where they look like sources. Pure.

use berth_node::entity::script::{Code, GUARDED_SOURCE, Modules, Origins, STRICT_MODULE, is_guarded};
use berth_shared::views::deployment_view::Mistake;

use super::mistake;

const EDITED: &str = "this folder has the files of a deployment, and they were changed. Berth cannot guard such changes; \
    change the project's sources instead";

pub(super) fn marked(mut modules: Modules) -> Modules {
    modules.remove(STRICT_MODULE);
    let Code { id, mut modules, .. } = Code::new(modules, 0);
    modules.insert(STRICT_MODULE.to_owned(), format!("{GUARDED_SOURCE}// {id:032x}\n"));
    modules
}

/// True if these files are those of a deployment, which must not get guards a second time, and none in its packages.
pub(super) fn is_built(files: &Modules) -> Result<bool, Mistake> {
    if is_guarded(files) && marked(files.clone()) != *files {
        return Err(mistake::in_file(STRICT_MODULE, EDITED));
    }
    Ok(files.contains_key(STRICT_MODULE) || files.contains_key(Origins::BUNDLE))
}
