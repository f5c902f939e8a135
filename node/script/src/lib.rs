//! Runs the scripts of kinds in QuickJS, within limits of time and memory. It only computes: `berth_node_entity::script` checks the
//! results, and a shard's executor decides when to call it. The module `"berth"` is in the folder `js`.

mod failures;
mod machine;
mod modules;
mod natives;
mod pool;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use berth_node_entity::script::{Failure, Host, Modules, Options};

pub use failures::place_in;

use machine::Machine;
use modules::Sources;
use natives::Log;
use pool::Pool;

/// The engine of one node.
pub fn host(options: Options) -> Arc<Host> {
    Host::new(Arc::new(Pool::new(options)))
}

/// Evaluates the module `entry` in a runtime of its own, and then calls `globalThis.__main` if that exists. It is for tests in
/// JavaScript, so the clock and random values are the ordinary ones, and `console` prints.
///
/// `built_in` are further modules, by the names under which they are imported. JavaScript calls `host` as `globalThis.__host`,
/// and its error is thrown there.
pub fn run_program(
    modules: &Modules,
    entry: &str,
    built_in: &[(&str, &str)],
    time_max: Duration,
    host: impl FnMut(&str) -> Result<String, String> + Send + 'static,
) -> Result<(), Failure> {
    let machine = Machine::new(Sources::new(modules, built_in), Log::Print)?;
    machine.offer(host)?;
    machine.load([entry], time_max)?;
    machine.run_main(time_max)
}
