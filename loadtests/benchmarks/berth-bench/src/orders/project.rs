//! The npm project in `loadtests/benchmarks/berth-bench/orders`, installed in the folder of a run. It has the kinds and
//! the rival services.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use berth_testkit_base::process::{Process, command};

use crate::processes::run_tool;

const FILES: [(&str, &str); 7] = [
    ("package.json", include_str!("../../orders/package.json")),
    ("package-lock.json", include_str!("../../orders/package-lock.json")),
    ("bodies.js", include_str!("../../orders/bodies.js")),
    ("service.js", include_str!("../../orders/service.js")),
    ("tokens.js", include_str!("../../orders/tokens.js")),
    ("kinds/warehouse.ts", include_str!("../../orders/kinds/warehouse.ts")),
    ("relatives/shop.ts", include_str!("../../orders/relatives/shop.ts")),
];

pub(super) struct Project {
    pub(super) folder: PathBuf,
    /// The program `berth`.
    berth: PathBuf,
}

impl Project {
    pub(super) fn install(out: &Path, berth: PathBuf) -> Result<Self> {
        let folder = out.join("project");
        for (name, text) in FILES {
            let path = folder.join(name);
            std::fs::create_dir_all(path.parent().context("a file has no folder")?)?;
            crate::write(&path, text)?;
        }
        let options = ["--prefer-offline", "--ignore-scripts", "--no-audit", "--no-fund"];
        run_tool(Command::new("npm").arg("ci").args(options).current_dir(&folder), "npm")?;
        Ok(Self { folder, berth })
    }

    pub(super) fn node(&self) -> Command {
        let mut node = self.command(Path::new("node"));
        node.env("NODE_ENV", "production");
        node
    }

    pub(super) fn berth(&self) -> Command {
        self.command(&self.berth)
    }

    /// Starts a server, and waits until `port` says that it is ready.
    pub(super) fn serve(&self, command: &mut Command, port: u16, name: &str) -> Result<Process> {
        let mut process = Process::try_start(command, Some(&self.folder.with_file_name(format!("{name}.log"))))?;
        crate::processes::wait_until_answering(&mut process, port, "/readyz")
            .with_context(|| format!("{name} did not start"))?;
        Ok(process)
    }

    /// Bundles a folder of kinds as users do, and deploys it.
    pub(super) fn deploy(&self, kinds: &str, admin_port: u16) -> Result<()> {
        let file = format!("{kinds}.json");
        run_tool(self.berth().args(["deploy", kinds, "--out", &file]), "berth")?;
        let deployment: serde_json::Value = serde_json::from_str(&std::fs::read_to_string(self.folder.join(file))?)?;
        crate::client::deploy(admin_port, &deployment["modules"])
    }

    fn command(&self, program: &Path) -> Command {
        let mut command = command(program);
        command.current_dir(&self.folder).envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        command
    }
}

impl Drop for Project {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(self.folder.join("node_modules"));
    }
}
