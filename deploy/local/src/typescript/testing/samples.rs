//! Collects the bodies that a project's tests send to its kinds, for the command `k6`. It runs the scenarios and worlds without
//! reporting their results. Random tests take long, so it only reads their `given` and `example` bodies.

use std::path::Path;
use std::sync::Arc;

use berth_node::entity::Registry;
use berth_node::entity::script::Modules;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::{Arguments, Compiler, Explorations, Run, Sources, engine, mistake};

/// The body of a command in a test.
pub(crate) struct Sample {
    /// `None` for an example that applies to the commands of this name in all kinds.
    pub(crate) kind: Option<String>,
    pub(crate) command: String,
    pub(crate) body: Value,
}

/// Stands between the tests and their runner.
struct Recorder {
    run: Run,
    /// The kind of each scenario of the running test.
    scenarios: Vec<String>,
    /// The command whose outcome is not known yet, because a world first asks the test about its invariants.
    unanswered: Option<Sample>,
    samples: Vec<Sample>,
}

/// Returns the bodies in the order of the tests, without those that were rejected. `own` are the program's kinds in Rust.
pub(crate) fn collect(folder: &Path, own: &Registry) -> anyhow::Result<Vec<Sample>> {
    let sources = Sources::read(folder)?;
    let files: Vec<&str> = sources.tests().filter(|(_, runner)| runner.is_none()).map(|(file, _)| file).collect();
    if files.is_empty() {
        return Ok(Vec::new());
    }

    let (_, kinds) = Compiler::new(own)?.load_for_tests(&sources.clone().without_tests().modules()?)?;
    let run = Run {
        arguments: Arguments { folder: folder.to_owned(), only: None, for_vitest: false },
        sources: Sources::default(),
        explorations: Explorations::new(kinds.clone()),
        kinds,
        file: String::new(),
        modules: Modules::new(),
        running: None,
        passed: 0,
        failed: 0,
    };
    let recorder = Arc::new(Mutex::new(Recorder { run, scenarios: Vec::new(), unanswered: None, samples: Vec::new() }));

    let mut stripped = Modules::new();
    for file in files {
        let shared = recorder.clone();
        let host = move |request: &str| shared.lock().answer(request).map_err(|error| error.to_string());
        let ran = sources
            .program(file, &mut stripped)
            .and_then(|(modules, entry)| engine::run_file(&modules, entry, host).map_err(mistake::of_failure));
        if let Err(mistake) = ran {
            eprintln!("berth: the journey may lack the bodies of {file}:\n{}", sources.show(folder, &mistake));
        }
    }
    Ok(std::mem::take(&mut recorder.lock().samples))
}

impl Recorder {
    fn answer(&mut self, text: &str) -> anyhow::Result<String> {
        let request: Value = serde_json::from_str(text)?;
        let order = &request["explore"]["order"][1];
        if request.get("end").is_some() {
            self.scenarios.clear();
            return Ok(Value::Null.to_string());
        } else if order == "run" {
            return Ok(json!({ "result": { "Ok": null } }).to_string());
        } else if order.get("answer").is_none() {
            self.unanswered = self.of_scenario(&request["step"]).or_else(|| of_world(&order["step"]));
        }

        let answer = self.run.answer(text)?;
        self.scenarios.extend(request["open"]["kind"].as_str().map(str::to_owned));
        self.samples.extend(request["explore"]["open"].as_array().into_iter().flatten().filter_map(of_setting));
        if is_accepted(&serde_json::from_str(&answer)?) {
            self.samples.extend(self.unanswered.take());
        }
        Ok(answer)
    }

    /// `request` has the number of a scenario, and its step.
    fn of_scenario(&self, request: &Value) -> Option<Sample> {
        let kind = self.scenarios.get(usize::try_from(request[0].as_u64()?).ok()?)?;
        let step = &request[1];
        sample(Some(kind), step["command"].as_str()?, &step["json"]).filter(|_| step["step"] == "command")
    }
}

fn of_world(step: &Value) -> Option<Sample> {
    sample(Some(kind_of(&step["entity"])?), step["command"].as_str()?, &step["body"])
        .filter(|_| step["step"] == "command")
}

fn of_setting(setting: &Value) -> Option<Sample> {
    if let Some(given) = setting.get("given") {
        return sample(Some(kind_of(&given[0])?), given[1].as_str()?, &given[2]);
    }
    let example = &setting["example"];
    let name = example[0].as_str()?;
    match name.split_once('/') {
        Some((kind, command)) => sample(Some(kind), command, &example[1]),
        None => sample(None, name, &example[1]),
    }
}

/// `body` is JSON in a text.
fn sample(kind: Option<&str>, command: &str, body: &Value) -> Option<Sample> {
    let body = serde_json::from_str(body.as_str()?).ok()?;
    Some(Sample { kind: kind.map(str::to_owned), command: command.to_owned(), body })
}

fn kind_of(entity: &Value) -> Option<&str> {
    entity.as_str()?.split('/').next()
}

/// For the answer to the step of a scenario or of a world.
fn is_accepted(answer: &Value) -> bool {
    answer["refusals"].as_array().is_some_and(Vec::is_empty)
        || answer["result"]["Ok"].get("rejection").is_some_and(Value::is_null)
}
