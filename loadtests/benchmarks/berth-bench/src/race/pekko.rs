//! Builds the service in `loadtests/benchmarks/berth-bench/pekko`, and runs three nodes of it with their database.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result};
use berth_testkit_base::process::Process;

use super::{Contender, NODES};
use crate::Options;
use crate::client::Connection;
use crate::postgres::Database;
use crate::processes::{run_tool, terminate, wait_until_answering};

const FILES: [(&str, &str); 5] = [
    ("pom.xml", include_str!("../../pekko/pom.xml")),
    ("application.conf", include_str!("../../pekko/application.conf")),
    ("Counter.java", include_str!("../../pekko/Counter.java")),
    ("Node.java", include_str!("../../pekko/Node.java")),
    ("Schema.java", include_str!("../../pekko/Schema.java")),
];
const JDK: &str = "default-jdk-headless";
const CLASS_PATH: &str = ".:jars/*";

pub(super) struct Pekko {
    nodes: Vec<Process>,
    _database: Database,
    database_url: String,
    /// That of `--port`.
    base_port: u16,
    /// Has the classes, the libraries and the logs.
    folder: PathBuf,
}

/// The HTTP port of a node, for the value of `--port`.
pub(crate) fn port(base_port: u16, node: u16) -> u16 {
    base_port + 5 + node
}

impl Pekko {
    /// Builds the service, and starts the database with its tables.
    pub(super) fn prepare(options: &Options, out: &Path) -> Result<Self> {
        let programs =
            Database::programs().context("PostgreSQL is not installed: it is the Debian package postgresql")?;
        let folder = out.join("pekko");
        build(&folder)?;
        let database_port = options.port + 4;
        let database = Database::start(&programs, database_port, out)?;
        Database::wait_until_ready(&programs, database_port)?;
        let database_url =
            format!("jdbc:postgresql://127.0.0.1:{database_port}/postgres?user=bench&reWriteBatchedInserts=true");
        run_tool(java(&folder).args(["counters.Schema", &database_url]), JDK)?;
        Ok(Self { nodes: Vec::new(), _database: database, database_url, base_port: options.port, folder })
    }

    /// The version of Java.
    pub(super) fn java(&self) -> Result<String> {
        Ok(run_tool(java(&self.folder).arg("--version"), JDK)?.lines().next().unwrap_or_default().to_owned())
    }

    pub(super) fn start(&mut self) -> Result<()> {
        self.nodes = (0..NODES).map(|node| self.spawn(node, 1)).collect::<Result<_>>()?;
        (0..NODES).try_for_each(|node| self.wait_until_ready(node))
    }

    /// During a rolling restart, Pekko moves shards only to nodes with the highest `version`.
    fn spawn(&self, node: u16, version: u32) -> Result<Process> {
        let peer_port = |node| self.base_port + 60 + node;
        let mut command = java(&self.folder);
        // G1 is the default on servers. The heap may grow far beyond what the counters need.
        command.args(["-XX:+UseG1GC", "-Xmx2g", "-Dorg.slf4j.simpleLogger.showDateTime=true"]);
        // The time of a compiler's thread can only be read while it exists.
        command.arg("-XX:-UseDynamicNumberOfCompilerThreads");
        // A node that is its own first seed founds a cluster if the others are slow to answer.
        for (at, seed) in (0..NODES).filter(|seed| version == 1 || *seed != node).enumerate() {
            command.arg(format!("-Dpekko.cluster.seed-nodes.{at}=pekko://counters@127.0.0.1:{}", peer_port(seed)));
        }
        command
            .arg(format!("-Dpekko.remote.artery.canonical.port={}", peer_port(node)))
            .arg(format!("-Dpekko.cluster.app-version={version}"))
            .arg(format!("-Dcounters.port={}", port(self.base_port, node)))
            .arg(format!("-Dcounters.database={}", self.database_url))
            .arg("counters.Node");
        let log = self.folder.join(format!("node-{}-version-{version}.log", node + 1));
        Process::try_start(&mut command, Some(&log)).context("cannot start java")
    }

    fn number(&self, node: u16, path: &str) -> Result<u64> {
        let (status, body) = Connection::open(port(self.base_port, node))?.send("GET", path, "")?;
        body.parse().with_context(|| format!("GET {path} was answered with {status}: {body}"))
    }

    fn wait_until_ready(&mut self, node: u16) -> Result<()> {
        wait_until_answering(&mut self.nodes[usize::from(node)], port(self.base_port, node), "/readyz")
            .with_context(|| format!("a node of Pekko did not start; see the logs in {}", self.folder.display()))
    }
}

fn build(folder: &Path) -> Result<()> {
    std::fs::create_dir(folder)?;
    for (name, text) in FILES {
        crate::write(&folder.join(name), text)?;
    }
    let fetch = ["--quiet", "--batch-mode", "dependency:copy-dependencies", "-DoutputDirectory=jars"];
    run_tool(Command::new("mvn").args(fetch).current_dir(folder), "maven")?;
    // Jackson needs the names of parameters.
    let compile = ["-Xlint:all", "-Werror", "-parameters", "-proc:none", "-cp", CLASS_PATH, "-d", "."];
    let sources =
        FILES.map(|(name, _)| name).into_iter().filter(|name| Path::new(name).extension() == Some("java".as_ref()));
    run_tool(Command::new("javac").args(compile).args(sources).current_dir(folder), JDK).map(drop)
}

fn java(folder: &Path) -> Command {
    let mut command = Command::new("java");
    command.args(["-cp", CLASS_PATH]).current_dir(folder).stdin(Stdio::null());
    command
}

impl Contender for Pekko {
    fn name(&self) -> &'static str {
        "Pekko"
    }

    fn port(&self, absent: Option<u16>) -> u16 {
        port(self.base_port, u16::from(absent == Some(0)))
    }

    fn node_processes(&self) -> Vec<u32> {
        self.nodes.iter().map(Process::id).collect()
    }

    /// The live objects only. A JVM's resident memory depends more on its collector than on its entities.
    fn used_bytes(&self) -> Result<f64> {
        (0..NODES).map(|node| Ok(self.number(node, "/heap")? as f64)).sum()
    }

    fn owned_shards(&self, node: u16) -> Result<u64> {
        self.number(node, "/shards")
    }

    fn restart(&mut self, node: u16) -> Result<()> {
        terminate(&mut self.nodes[usize::from(node)])?;
        self.nodes[usize::from(node)] = self.spawn(node, 2)?;
        self.wait_until_ready(node)
    }

    fn kill(&self, node: u16) {
        self.nodes[usize::from(node)].signal("KILL");
    }
}

impl Drop for Pekko {
    fn drop(&mut self) {
        // Each run has its own copy.
        let _ = std::fs::remove_dir_all(self.folder.join("jars"));
    }
}
