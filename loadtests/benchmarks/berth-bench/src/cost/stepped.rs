//! A cluster that runs in steps. Each step sends requests or moves the clock, and ends when all threads sleep again.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use super::callgrind::{self, Counts};
use super::clock::Clock;
use super::{AFTERMATH, ByProgram, Load, Request, threads};
use crate::client::{self, Connection};
use crate::processes::{Berth, Programs};
use crate::{Options, families};

/// Each has a connection of its own.
pub(super) const COUNTERS: usize = 64;

/// Well below the time after which a node takes itself or another for stalled.
const TICK: Duration = Duration::from_millis(50);
const START_MAX: Duration = Duration::from_mins(1);
/// Time from readiness until owners and plan are at rest.
const SETTLE: Duration = Duration::from_secs(3);
/// Every record of a shard needs a microsecond of its own.
const TIME_PER_REQUEST: Duration = Duration::from_micros(1);
/// Steps without an answer, after which the requests seem to wait for a timer.
const STEPS_WITHOUT_TIME: u32 = 16;
const STEPS_MAX: u32 = 1000;
/// In real time, most of which callgrind needs to start the workers.
const DEPLOYMENT_MAX: Duration = Duration::from_mins(15);

const LARGE: &str = "/v1/entities/document/large";
/// Asks for an answer without the state.
const MINIMAL: &str = "Prefer: return=minimal\r\n";

/// Requests carry an API key, as in production.
const KEY: &str = "bench";
const KEYS: &str = r#"[{name="bench", roles=["write"],
    hash="sha256:1b32c28cb38c05480eccc1bd60ff97029b57a05c96718b96dad7e9d84894f549"}]"#;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tool {
    None,
    Callgrind,
}

pub(super) struct Stepped {
    berth: Berth,
    clock: Clock,
    tool: Tool,
    connections: Vec<Connection>,
    /// The number of dumps that each process has written.
    dumps: BTreeMap<u32, u64>,
    has_scripts: bool,
    folder: PathBuf,
}

impl Stepped {
    /// Creates `folder` for data, logs and dumps.
    pub(super) fn start(programs: &Programs, options: &Options, tool: Tool, folder: &Path) -> Result<Self> {
        std::fs::create_dir(folder)?;
        let (clock, mut programs) = (Clock::create(folder)?, programs.clone());
        programs.gateway.set_default("BERTH_AUTH__KEYS", KEYS.replace('\n', ""));
        programs.node.set_default("BERTH_STORE__CHECKPOINT_INTERVAL", format!("{}ms", AFTERMATH.as_millis() / 2));
        programs.node.set_default("BERTH_SCRIPTS__ENABLED", "true");
        programs.node.set_default("BERTH_SCRIPTS__EXAMPLES", "counter,document");
        for program in [&mut programs.node, &mut programs.gateway] {
            clock.attach(program)?;
            // The figures must not depend on the number of cores. Under callgrind, workers would steal tasks at random.
            program.set_default("TOKIO_WORKER_THREADS", if tool == Tool::Callgrind { "1" } else { "2" });
            if tool == Tool::Callgrind {
                program.wrapper = callgrind::wrapper(folder)?;
            }
        }
        let berth = Berth::spawn(&programs, options, folder)?;
        let mut cluster = Self {
            berth,
            clock,
            tool,
            connections: Vec::new(),
            dumps: BTreeMap::new(),
            has_scripts: false,
            folder: folder.to_owned(),
        };
        cluster.until_ready(options.port + 1)?;
        cluster.pass(SETTLE)?;
        let connections = (0..COUNTERS).map(|_| Ok(Connection::open(options.port)?.with_key(KEY)));
        cluster.connections = connections.collect::<Result<_>>()?;
        cluster.until_asleep()?;
        Ok(cluster)
    }

    /// Lets time pass without requests.
    pub(super) fn pass(&mut self, time: Duration) -> Result<()> {
        for _ in 0..time.as_millis() / TICK.as_millis() {
            self.clock.advance(TICK)?;
            self.until_asleep()?;
        }
        Ok(())
    }

    /// Creates the entities of a load that needs its own, and then returns true.
    pub(super) fn prepare(&mut self, load: Load) -> Result<bool> {
        match load.request {
            Request::Read | Request::Write | Request::Create => return Ok(false),
            Request::ChangeLarge => self.post(&format!("{LARGE}/put"), &crate::data::large_document().to_string())?,
            Request::WithRelatives => {
                if !self.has_scripts {
                    self.deploy()?;
                }
                // The first commands create the relatives, and start as many workers as the load needs.
                self.send(Load { requests: COUNTERS.max(4 * load.at_once), ..load })?;
            }
        }
        self.pass(AFTERMATH).map(|()| true)
    }

    /// Sends requests to one counter after the other. Fails unless all succeed.
    pub(super) fn send(&mut self, load: Load) -> Result<()> {
        // Callgrind's counts must repeat, so no race between processes may decide what forms a batch.
        let takes_turns = self.tool == Tool::Callgrind;
        if takes_turns {
            self.take_turns()?;
        }
        for sent in (0..load.requests).step_by(load.at_once) {
            let counters = sent % COUNTERS..sent % COUNTERS + load.at_once;
            self.clock.nudge(TIME_PER_REQUEST * load.at_once as u32)?;
            for counter in counters.clone() {
                let add = |id: String| ("POST", format!("/v1/entities/counter/{id}/add"), r#"{"by":1}"#.to_owned());
                let (method, path, body) = match load.request {
                    Request::Read => ("GET", format!("/v1/entities/counter/bench-{counter}"), String::new()),
                    Request::Write => add(format!("bench-{counter}")),
                    Request::Create => add(format!("new-{counter}-{sent}")),
                    Request::WithRelatives => {
                        ("POST", format!("/v1/entities/org.issue/bench-{counter}/1/number"), r#"{"by":1}"#.to_owned())
                    }
                    Request::ChangeLarge => {
                        ("POST", format!("{LARGE}/merge"), format!(r#"{{"patch":{{"n":{sent}}}}}"#))
                    }
                };
                let headers = if load.request == Request::ChangeLarge { MINIMAL } else { "" };
                self.connections[counter].request_with(method, &path, headers, &body)?;
            }
            self.until_answered(counters.clone(), takes_turns)?;
            for connection in &mut self.connections[counters] {
                let (status, answer) = connection.answer()?;
                ensure!(status == 200, "a request of `{}` was answered with {status}: {answer}", load.name);
            }
        }
        if takes_turns {
            self.take_turns()?;
            self.clock.give_turn(None)?;
        }
        self.until_asleep()
    }

    /// How often threads have been woken since the start.
    pub(super) fn wake_ups(&self) -> Result<ByProgram<f64>> {
        self.until_asleep()?;
        let [gateway, nodes, workers] = self.by_program().map(|processes| threads::sleeps(&processes));
        Ok([gateway? as f64, nodes? as f64, workers? as f64])
    }

    /// The workers for scripts of all nodes.
    pub(super) fn workers(&self) -> Vec<u32> {
        threads::workers(&self.berth.nodes())
    }

    /// Returns callgrind's counts since the last call, and keeps its profiles under `name`.
    pub(super) fn dump(&mut self, name: &str) -> Result<ByProgram<Counts>> {
        self.clock.ask_for_dump()?;
        self.until_asleep()?;
        let mut counts = ByProgram::<Counts>::default();
        for (program, processes) in self.by_program().into_iter().enumerate() {
            for (at, process) in processes.into_iter().enumerate() {
                let number = self.dumps.entry(process).or_default();
                *number += 1;
                let file = callgrind::dump_file(&self.folder, process, *number);
                let dump =
                    std::fs::read(&file).with_context(|| format!("callgrind did not write {}", file.display()))?;
                let parsed = Counts::parse(&String::from_utf8_lossy(&dump));
                counts[program] =
                    counts[program] + parsed.with_context(|| format!("{} is incomplete", file.display()))?;
                let kept =
                    format!("{}.{}-{}.out", name.replace(' ', "-"), ["gateway", "node", "worker"][program], at + 1);
                std::fs::rename(file, self.folder.join(kept))?;
            }
        }
        ensure!(counts[1].allocations > 0.0, "no call of mimalloc was seen; do the programs use another allocator?");
        Ok(counts)
    }

    /// Deploys the kinds of `--families`, and creates a tenant for each connection.
    fn deploy(&mut self) -> Result<()> {
        client::deploy_while(self.berth.gateway_port() + 1, &families::modules(), DEPLOYMENT_MAX, |connection| {
            for _ in 0..STEPS_MAX {
                self.pass(TICK)?;
                if connection.has_answer()? {
                    return Ok(());
                }
            }
            bail!("the deployment was not answered")
        })?;
        self.has_scripts = true;
        self.pass(SETTLE)?;

        let credits = format!(r#"{{"by":{}}}"#, families::CREDITS);
        (0..COUNTERS).try_for_each(|tenant| self.post(&format!("/v1/entities/org/bench-{tenant}/add"), &credits))
    }

    fn post(&mut self, path: &str, body: &str) -> Result<()> {
        self.clock.nudge(TIME_PER_REQUEST)?;
        self.connections[0].request_with("POST", path, MINIMAL, body)?;
        self.until_answered(0..1, false)?;
        let (status, answer) = self.connections[0].answer()?;
        ensure!(status == 200, "POST {path} was answered with {status}: {answer}");
        Ok(())
    }

    fn until_ready(&mut self, admin_port: u16) -> Result<()> {
        const LOOK_INTERVAL: Duration = Duration::from_millis(500);
        self.until_asleep()?;
        for _ in 0..START_MAX.as_millis() / LOOK_INTERVAL.as_millis() {
            self.pass(LOOK_INTERVAL)?;
            let Ok(mut connection) = Connection::open(admin_port) else { continue };
            connection.request("GET", "/readyz", "")?;
            self.until_asleep()?;
            if connection.has_answer()? && connection.answer()?.0 == 200 {
                return Ok(());
            }
        }
        bail!("the cluster did not become ready")
    }

    fn until_answered(&mut self, counters: std::ops::Range<usize>, takes_turns: bool) -> Result<()> {
        for step in 1..=STEPS_MAX {
            if takes_turns {
                self.take_turns()?;
            } else {
                self.until_asleep()?;
            }
            let answered = self.connections[counters.clone()].iter().map(Connection::has_answer);
            if !answered.collect::<Result<Vec<_>>>()?.contains(&false) {
                return Ok(());
            }
            if step.is_multiple_of(STEPS_WITHOUT_TIME) {
                self.clock.advance(Duration::from_millis(1))?;
                self.until_asleep()?;
            }
        }
        bail!("a request was not answered")
    }

    /// Runs each process alone, until it has nothing left to do. The gateway is first, so new requests wait for the next call.
    fn take_turns(&mut self) -> Result<()> {
        for process in self.by_program().concat() {
            self.clock.give_turn(Some(process))?;
            self.until_asleep()?;
        }
        Ok(())
    }

    fn until_asleep(&self) -> Result<()> {
        threads::until_asleep(&self.berth.processes())
    }

    fn by_program(&self) -> ByProgram<Vec<u32>> {
        let (mut processes, nodes) = (self.berth.processes(), self.berth.nodes());
        [processes.split_off(nodes.len()), nodes, self.workers()]
    }
}
