//! Runs the cluster, and the services to compare it with, as child processes. Dropping a handle kills them.

use berth_testkit_base::process::{Process, command};
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use crate::Options;
use crate::client::Connection;

/// A cluster as in production: each node and the gateway is a process of its own.
pub(crate) struct Berth {
    nodes: Vec<Process>,
    admin_ports: Vec<u16>,
    gateway: Option<Process>,
    /// With the settings that all nodes share.
    node_program: Program,
    /// Number of nodes that were ever started, which names their folders and logs.
    started: u32,
    port: u16,
    /// Folder for data and logs, on the disk whose flush latency is measured.
    out: PathBuf,
}

#[derive(Clone, Debug)]
pub(crate) struct Programs {
    pub(crate) node: Program,
    pub(crate) gateway: Program,
}

/// A program, and how to start it.
#[derive(Clone, Debug)]
pub(crate) struct Program {
    pub(crate) path: PathBuf,
    /// A command that runs the program, such as valgrind with its options. May be empty.
    pub(crate) wrapper: Vec<OsString>,
    /// Variables of its environment. Of two with the same name, the later one counts.
    settings: Vec<(String, OsString)>,
}

/// A service to compare with: this program, run with a subcommand.
pub(crate) struct Service {
    child: Process,
}

/// Subfolder with the data directories of the nodes.
const DATA: &str = "data";
const START_TIMEOUT: Duration = Duration::from_mins(3);

impl Programs {
    /// Finds the programs in the folder of `--programs`, or builds them without it.
    pub(crate) fn find(options: &Options) -> Result<Self> {
        Self::within(&options.programs.clone().map_or_else(|| build(&[]), Ok)?, options)
    }

    /// Also returns the path of `berth`.
    pub(crate) fn find_with_berth(options: &Options) -> Result<(Self, PathBuf)> {
        let folder = options.programs.clone().map_or_else(|| build(&["-p", "berth-local"]), Ok)?;
        let berth = folder.join("berth").canonicalize();
        let berth = berth.with_context(|| format!("cannot find berth in {}", folder.display()))?;
        Ok((Self::within(&folder, options)?, berth))
    }

    fn within(folder: &Path, options: &Options) -> Result<Self> {
        let find = |name: &str, settings: &[(String, OsString)]| {
            let path = folder.join(name).canonicalize();
            let path = path.with_context(|| format!("cannot find {name} in {}", folder.display()))?;
            anyhow::Ok(Program { path, wrapper: Vec::new(), settings: settings.to_vec() })
        };
        Ok(Self {
            node: find("berth-node", &options.node_setting)?,
            gateway: find("berth-gateway", &options.gateway_setting)?,
        })
    }
}

impl Program {
    /// Sets a variable, unless it is set already, such as on the command line.
    pub(crate) fn set_default(&mut self, name: &str, value: impl Into<OsString>) {
        self.settings.insert(0, (name.to_owned(), value.into()));
    }

    fn start(&self, settings: &[(&str, String)], log: &Path) -> Result<Process> {
        let mut words = self.wrapper.clone();
        words.push(self.path.clone().into());
        let mut command = command(&words[0]);
        command.args(&words[1..]).envs(self.settings.iter().cloned()).envs(settings.iter().cloned());
        Process::try_start(&mut command, Some(log)).with_context(|| format!("cannot start {}", words[0].display()))
    }
}

/// Builds with the profile of this program, which has the services to compare with, so that neither side is optimised more.
fn build(more_packages: &[&str]) -> Result<PathBuf> {
    let own = std::env::current_exe()?;
    let folder = own.parent().context("this program lies in no folder")?;
    let Some(profile @ ("dist" | "release")) = folder.file_name().and_then(|name| name.to_str()) else {
        bail!("run `cargo run --profile dist -p berth-bench`, or name a folder with node and gateway by --programs");
    };
    let packages = ["-p", "berth-node", "-p", "berth-gateway"];
    let status = cargo().args(["build", "--profile", profile]).args(packages).args(more_packages).status();
    if !status.context("cannot run cargo")?.success() {
        bail!("cargo could not build berth-node and berth-gateway");
    }
    Ok(folder.to_owned())
}

/// Cargo, without the variables by which `cargo run` describes this package. The build script of `ring` watches them, so
/// that it and all that depends on it would be built again after every `cargo build` from a shell, and the other way round.
fn cargo() -> Command {
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    for (name, _) in std::env::vars_os() {
        if name.to_str().is_some_and(|name| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_")) {
            cargo.env_remove(name);
        }
    }
    cargo
}

impl Berth {
    /// Starts the cluster, and waits until its gateway is ready.
    pub(crate) fn start(programs: &Programs, options: &Options, out: &Path) -> Result<Self> {
        let mut berth = Self::spawn(programs, options, out)?;
        wait_for_all(berth.nodes.iter_mut().chain(&mut berth.gateway).collect(), options.port + 1, "/readyz")
            .with_context(|| format!("the cluster did not start; see the logs in {}", out.display()))?;
        Ok(berth)
    }

    /// Starts the nodes, whose peer ports begin 10 above `--port` and admin ports 50 above, and a gateway on `--port`.
    pub(crate) fn spawn(programs: &Programs, options: &Options, out: &Path) -> Result<Self> {
        let Options { nodes, shards, port, .. } = *options;
        let seeds = (0..nodes).map(|number| peer_address(port, number)).collect::<Vec<_>>().join(",");
        let mut node_program = programs.node.clone();
        node_program.set_default("BERTH_CLUSTER__SEEDS", &seeds);
        if let Some(shards) = shards {
            node_program.set_default("BERTH_CLUSTER__SHARDS", shards.to_string());
        }
        // Dropped if a process does not start, which kills those that did.
        let mut berth = Self {
            nodes: Vec::new(),
            admin_ports: Vec::new(),
            gateway: None,
            node_program,
            started: 0,
            port,
            out: out.to_owned(),
        };
        for _ in 0..nodes {
            berth.add_node()?;
        }
        let admin_port = port + 1;
        let settings = [
            ("BERTH_LISTEN", format!("127.0.0.1:{port}")),
            ("BERTH_ADMIN_LISTEN", format!("127.0.0.1:{admin_port}")),
            ("BERTH_NODES", seeds),
        ];
        berth.gateway = Some(programs.gateway.start(&settings, &out.join("gateway.log"))?);
        Ok(berth)
    }

    /// Starts a node with an empty data directory.
    pub(crate) fn add_node(&mut self) -> Result<()> {
        let number = self.nodes.len() as u16;
        self.started += 1;
        let name = format!("node-{}", self.started);
        self.nodes.push(self.start_node(number, &name, &name)?);
        self.admin_ports.push(self.port + 50 + number);
        Ok(())
    }

    /// Ends one of the first nodes with SIGTERM, starts it again on its data, and waits until it is ready.
    pub(crate) fn restart_node(&mut self, number: u16) -> Result<()> {
        let (at, name) = (usize::from(number), format!("node-{}", number + 1));
        terminate(&mut self.nodes[at])?;
        self.nodes[at] = self.start_node(number, &name, &format!("{name}-restarted"))?;
        wait_until_answering(&mut self.nodes[at], self.admin_ports[at], "/readyz")
    }

    pub(crate) fn kill_node(&self, number: u16) {
        self.nodes[usize::from(number)].signal("KILL");
    }

    fn start_node(&self, number: u16, folder: &str, log: &str) -> Result<Process> {
        let admin_port = self.port + 50 + number;
        let settings = [
            ("BERTH_DATA_DIR", self.out.join(DATA).join(folder).to_string_lossy().into_owned()),
            ("BERTH_LISTEN", peer_address(self.port, number)),
            ("BERTH_ADMIN_LISTEN", format!("127.0.0.1:{admin_port}")),
        ];
        self.node_program.start(&settings, &self.out.join(format!("{log}.log")))
    }

    /// Tells the newest node to leave the cluster. It ends once it has.
    pub(crate) fn drain_last_node(&self) -> Result<()> {
        let port = self.admin_ports.last().context("there is no node")?;
        let (status, body) = Connection::open(*port)?.send("POST", "/drain", "")?;
        ensure!(status == 202, "POST /drain was answered with {status}: {body}");
        Ok(())
    }

    /// Returns whether the newest node has ended, and then forgets it.
    pub(crate) fn remove_last_node_if_ended(&mut self) -> Result<bool> {
        let Some(status) = self.nodes.last_mut().context("there is no node")?.status() else { return Ok(false) };
        ensure!(status.success(), "a leaving node ended with {status}");
        self.nodes.pop();
        self.admin_ports.pop();
        Ok(true)
    }

    /// Process ids of the nodes, then of the gateway.
    pub(crate) fn processes(&self) -> Vec<u32> {
        self.nodes.iter().chain(&self.gateway).map(Process::id).collect()
    }

    pub(crate) fn gateway_port(&self) -> u16 {
        self.port
    }

    pub(crate) fn nodes(&self) -> Vec<u32> {
        self.nodes.iter().map(Process::id).collect()
    }

    /// How often a shard has got an owner since the start. The gateway's retries hide elections from clients.
    pub(crate) fn terms_led(&self) -> Result<u64> {
        (0..self.nodes.len() as u16).map(|node| self.metric(node, "berth_node_terms_led")).sum()
    }

    /// A node's metric that has one series, with a whole number.
    pub(crate) fn metric(&self, node: u16, name: &str) -> Result<u64> {
        self.metric_as(node, name)
    }

    pub(crate) fn metric_as<T: FromStr>(&self, node: u16, name: &str) -> Result<T> {
        let (_, page) = Connection::open(self.admin_ports[usize::from(node)])?.send("GET", "/metrics", "")?;
        let value = page.lines().find_map(|line| line.strip_prefix(name)?.rsplit(' ').next());
        value.and_then(|value| value.parse().ok()).with_context(|| format!("a node has no metric {name}"))
    }
}

fn peer_address(port: u16, number: u16) -> String {
    format!("127.0.0.1:{}", port + 10 + number)
}

impl Drop for Berth {
    fn drop(&mut self) {
        self.nodes.clear();
        self.gateway = None;
        let _ = std::fs::remove_dir_all(self.out.join(DATA));
    }
}

impl Service {
    /// Starts this program with the arguments `part`, and waits until GET `path` on `port` succeeds.
    pub(crate) fn start(part: &[&str], port: u16, path: &str) -> Result<Self> {
        let own = std::env::current_exe()?;
        let child = Process::try_start(Command::new(own).args(part).stdin(Stdio::null()), None)?;
        let mut service = Self { child };
        wait_until_answering(&mut service.child, port, path).with_context(|| format!("{part:?} did not start"))?;
        Ok(service)
    }

    pub(crate) fn process(&self) -> u32 {
        self.child.id()
    }
}

/// Runs a tool to its end, and returns its output. `package` is the Debian package that has the tool.
pub(crate) fn run_tool(command: &mut Command, package: &str) -> Result<String> {
    let name = command.get_program().display().to_string();
    let output = command.stdin(Stdio::null()).output();
    let output = output.with_context(|| format!("cannot run {name}, which is in the Debian package {package}"))?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    ensure!(output.status.success(), "{name} failed: {text}{}", String::from_utf8_lossy(&output.stderr));
    Ok(text)
}

/// Sends SIGTERM, and waits for the end.
pub(crate) fn terminate(child: &mut Process) -> Result<()> {
    let start = crate::now();
    child.signal("TERM");
    while child.status().is_none() {
        ensure!(start.elapsed() < START_TIMEOUT, "a node still runs {START_TIMEOUT:?} after SIGTERM");
        crate::pause(Duration::from_millis(50));
    }
    Ok(())
}

pub(crate) fn wait_until_answering(child: &mut Process, port: u16, path: &str) -> Result<()> {
    wait_for_all(vec![child], port, path)
}

/// Fails as soon as any of the `children` ends.
fn wait_for_all(mut children: Vec<&mut Process>, port: u16, path: &str) -> Result<()> {
    let start = crate::now();
    loop {
        for child in &mut children {
            if let Some(status) = child.status() {
                bail!("a program ended with {status}: {}", child.errors());
            }
        }
        let answer = Connection::open(port).and_then(|mut connection| connection.send("GET", path, ""));
        match answer {
            Ok((200, _)) => return Ok(()),
            Ok((status, body)) if start.elapsed() > START_TIMEOUT => {
                bail!("GET {path} is answered with {status}: {body}")
            }
            Err(error) if start.elapsed() > START_TIMEOUT => return Err(error),
            _ => crate::pause(Duration::from_millis(50)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `cargo test` sets the same variables as `cargo run`.
    #[test]
    fn cargo_is_not_told_of_this_package() {
        let cargo = cargo();
        let is_removed = |name: &str| cargo.get_envs().any(|(changed, value)| changed == name && value.is_none());
        assert!(is_removed("CARGO_MANIFEST_DIR") && is_removed("CARGO_PKG_NAME"));
        assert!(!is_removed("CARGO_HOME") && !is_removed("CARGO"));
    }
}
