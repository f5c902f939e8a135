//! The command `test`: runs the tests of a folder of kinds, without a cluster. Each file has a runtime of its own, in which
//! `test.js` asks for the steps of scenarios and reports the results.

pub(crate) mod samples;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::ensure;
use berth_node::entity::Registry;
use berth_node::entity::script::{Failure, Modules};
use berth_node::entity::testing::Session;
use berth_shared::views::deployment_view::Mistake;
use clap::Args;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::Value;

use super::compile::{Compiler, TIME_VARIABLE};
use super::exploring::{self, Explorations};
use super::folder::Sources;
use super::{mistake, vitest};
use crate::output;

/// The modules that only tests may import.
const OF_TESTS: [(&str, &str); 2] =
    [("berth/test", include_str!("test.js")), ("berth/explore", include_str!("explore.js"))];

/// Runs the tests of kinds in TypeScript, without a cluster.
#[derive(Clone, Debug, Args)]
pub(crate) struct Arguments {
    /// The folder with the kinds. Its tests are the files that end with .test.ts or .test.js.
    #[arg(value_name = "FOLDER")]
    folder: PathBuf,
    /// Run only the tests whose name or file contains this text.
    #[arg(long, value_name = "TEXT")]
    only: Option<String>,
    /// Serve the scenarios of a file of Vitest, which starts this program.
    #[arg(long, hide = true, conflicts_with = "only")]
    for_vitest: bool,
}

/// What `test.js` sends.
#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Request {
    /// Answered with whether to run the test of this name.
    Begin(String),
    /// The failure of the test, and the notes to show if it has none.
    End(Option<Thrown>, Vec<String>),
    /// Answered with the number of the new scenario.
    Open {
        kind: String,
        id: String,
    },
    Step(usize, Value),
    Look(usize, Part),
    Explore(exploring::Request),
}

/// The parts of a scenario's entity that grow with its steps. They are sent only when a check needs them.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
enum Part {
    StateJson,
    SeenState,
    SeenEvents,
}

#[derive(Deserialize)]
struct Thrown {
    message: String,
    stack: String,
}

/// The state of all tests.
struct Run {
    arguments: Arguments,
    sources: Sources,
    kinds: Registry,
    explorations: Explorations,
    /// The running file, and its modules.
    file: String,
    modules: Modules,
    /// The name of the running test, and its scenarios.
    running: Option<(String, Vec<Session>)>,
    passed: usize,
    failed: usize,
}

pub(crate) fn run(arguments: &Arguments, kinds: &Registry) -> anyhow::Result<ExitCode> {
    let (folder, compiler) = (&arguments.folder, Compiler::like_a_node(kinds)?);
    let load_kinds = |modules: &Modules| match arguments.for_vitest {
        true => compiler.load_on(&vitest::host(), modules).map(|kinds| (kinds.clone(), kinds)),
        false => compiler.load_for_tests(modules),
    };
    let Some((sources, (kinds, quick_kinds))) = load(folder, load_kinds) else { return Ok(ExitCode::FAILURE) };
    let files: Vec<_> = sources.tests().map(|(file, runner)| (file.to_owned(), runner)).collect();
    let (arguments, explorations, file) = (arguments.clone(), Explorations::new(quick_kinds), String::new());
    let modules = Modules::new();
    let run = Run { arguments, sources, kinds, explorations, file, modules, running: None, passed: 0, failed: 0 };
    if run.arguments.for_vitest {
        return run.serve_vitest().map(|()| ExitCode::SUCCESS);
    }
    ensure!(!files.is_empty(), "{} has no tests; their files end with .test.ts", folder.display());
    let run = Arc::new(Mutex::new(run));
    let mut stripped = Modules::new();
    for (file, other_runner) in files {
        if let Some(runner) = other_runner {
            output::line(&format!("skip  {file}: it is for {runner}"))?;
        } else if let Err(mistake) = run_file(&run, &file, &mut stripped) {
            run.lock().end(Some(mistake))?;
        }
    }
    let Run { passed, failed, arguments, .. } = &*run.lock();
    let hint = if arguments.only.is_some() { "--only matches none" } else { "add one with test(name, function)" };
    ensure!(passed + failed > 0, "no test has run; {hint}");
    output::line(&format!("{passed} passed, {failed} failed"))?;
    Ok(if *failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn run_file(run: &Arc<Mutex<Run>>, file: &str, stripped: &mut Modules) -> Result<(), Mistake> {
    file.clone_into(&mut run.lock().file);
    let (modules, entry) = run.lock().sources.program(file, stripped)?;
    run.lock().modules.clone_from(&modules);
    let shared = run.clone();
    let host = move |request: &str| shared.lock().answer(request).map_err(|error| error.to_string());
    engine::run_file(&modules, entry, host).map_err(mistake::of_failure)
}

/// Returns all files and the kinds, or else prints the mistake.
fn load<T>(folder: &Path, compile: impl FnOnce(&Modules) -> Result<T, Mistake>) -> Option<(Sources, T)> {
    let tell = |sources: &Sources, mistake| eprintln!("{}", sources.show(folder, &mistake));
    let sources = Sources::read(folder).map_err(|mistake| tell(&Sources::default(), mistake)).ok()?;
    let loaded = sources.clone().without_tests().modules().and_then(|modules| compile(&modules));
    let kinds = loaded.map_err(|mistake| tell(&sources, mistake)).ok()?;
    Some((sources, kinds))
}

impl Run {
    fn serve_vitest(mut self) -> anyhow::Result<()> {
        let deployed = self.sources.clone().without_tests();
        vitest::serve(&OF_TESTS, deployed.names().collect(), |request| {
            self.answer(request).map_err(|it| it.to_string())
        })
    }

    fn answer(&mut self, request: &str) -> anyhow::Result<String> {
        let answer: Value = match (serde_json::from_str(request)?, &mut self.running) {
            (Request::Begin(name), _) => {
                self.explorations.end_all();
                let matches = |text: &String| name.contains(text) || self.file.contains(text);
                self.running = self.arguments.only.as_ref().is_none_or(matches).then(|| (name, Vec::new()));
                self.running.is_some().into()
            }
            (Request::End(thrown, notes), _) => {
                self.end(
                    thrown.map(|Thrown { message, stack }| {
                        mistake::at(engine::own_place(&self.modules, &stack), message)
                    }),
                )?;
                notes
                    .iter()
                    .flat_map(|note| note.lines())
                    .try_for_each(|line| output::line(&format!("      {line}")).map(drop))?;
                Value::Null
            }
            (Request::Open { kind, id }, Some((_, sessions))) => {
                sessions.push(Session::new(self.kinds.clone(), &kind, &id).map_err(anyhow::Error::msg)?);
                (sessions.len() - 1).into()
            }
            (Request::Step(number, step), Some((_, sessions))) if number < sessions.len() => {
                sessions[number].take(step).map_err(anyhow::Error::msg)?
            }
            (Request::Look(number, part), Some((_, sessions))) if number < sessions.len() => match part {
                Part::StateJson => sessions[number].state_json().map(Value::from),
                Part::SeenState => sessions[number].seen_state(),
                Part::SeenEvents => sessions[number].seen_events(),
            }
            .map_err(anyhow::Error::msg)?,
            (Request::Explore(request), Some(_)) => self.explorations.handle(request).map_err(anyhow::Error::msg)?,
            (Request::Explore(_), None) => anyhow::bail!("run random tests and worlds inside a test"),
            _ => anyhow::bail!("the scenario belongs to no running test"),
        };
        Ok(answer.to_string())
    }

    /// Reports the running test, or the whole file if none runs.
    fn end(&mut self, failure: Option<Mistake>) -> anyhow::Result<()> {
        let name = self.running.take().map_or_else(|| self.file.clone(), |(name, _)| format!("{}: {name}", self.file));
        self.explorations.end_all();
        *if failure.is_some() { &mut self.failed } else { &mut self.passed } += 1;
        let text = match failure {
            Some(mut mistake) => {
                if mistake.message.contains("scripts.time_max") {
                    mistake.message += &["; if your nodes allow more, set ", TIME_VARIABLE, " here too"].concat();
                }
                format!("FAIL  {name}\n{}\n", self.sources.show(&self.arguments.folder, &mistake))
            }
            None => format!("ok    {name}"),
        };
        output::line(&text).map(drop)
    }
}

#[cfg(feature = "typescript")]
mod engine {
    use berth_node::entity::script::Cause;
    pub(super) use berth_node::script::own_place;

    use super::{Failure, Modules};

    /// Limit on all tests of one file, so that an endless loop fails.
    const TIME_MAX: std::time::Duration = std::time::Duration::from_secs(60);

    pub(super) fn run_file(
        modules: &Modules,
        file: &str,
        host: impl FnMut(&str) -> Result<String, String> + Send + 'static,
    ) -> Result<(), Failure> {
        berth_node::script::run_program(modules, file, &super::OF_TESTS, TIME_MAX, host).map_err(|mut failure| {
            if failure.cause == Cause::Time {
                failure.message += ", which is the limit for all tests of one file";
            }
            failure
        })
    }
}

#[cfg(not(feature = "typescript"))]
mod engine {
    use berth_node::entity::script::Place;

    use super::{Failure, Modules};

    pub(super) fn run_file<H>(_: &Modules, _: &str, _: H) -> Result<(), Failure> {
        Err(Failure::invalid(crate::typescript::SWITCHED_OFF))
    }

    pub(super) fn own_place(_: &Modules, _: &str) -> Option<Place> {
        None
    }
}
