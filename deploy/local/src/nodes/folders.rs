//! The folders of the nodes inside the data folder, which alone say what nodes a cluster has. Their content is not read here.
//!
//! A cluster has the nodes from `node-1` up to the highest folder. So a node whose folder is lost starts again with an empty one.
//! The exception is a node that was drained: it leaves an empty folder such as `node-2.drained` in place of its own.
#![expect(clippy::disallowed_methods, reason = "folders of whole nodes, which do not run")]

use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::{Context, ensure};
use berth_node::disk::DirectoryDisk;
use berth_shared::process::private;

use super::Number;

#[derive(Clone, Debug)]
pub(crate) struct Folders {
    data: PathBuf,
}

impl Folders {
    pub(crate) fn of(data: &Path) -> Self {
        Self { data: data.to_owned() }
    }

    /// True if a cluster has a folder of this name for one of its nodes.
    pub(crate) fn is_of_a_node(name: &str) -> bool {
        Number::all().any(|number| name == number.to_string())
    }

    /// The nodes of the cluster, ascending. Empty if there is no cluster yet.
    pub(crate) fn nodes(&self) -> Vec<Number> {
        let highest = Number::all().rev().find(|number| self.folder(*number).exists());
        let is_kept = |number: &Number| self.folder(*number).exists() || !self.drained(*number).exists();
        Number::all().filter(|number| Some(*number) <= highest).filter(is_kept).collect()
    }

    /// True if a process has locked the folder of a node.
    pub(crate) fn are_in_use(&self) -> bool {
        self.nodes().into_iter().any(|number| DirectoryDisk::is_in_use(&self.folder(number)))
    }

    pub(super) fn folder(&self, number: Number) -> PathBuf {
        self.data.join(number.to_string())
    }

    /// Creates the folder of a new node.
    pub(super) fn add(&self, number: Number) -> anyhow::Result<()> {
        let (folder, drained) = (self.folder(number), self.drained(number));
        ensure!(!folder.exists(), "{} is in the way; move it away", folder.display());
        private::make_folder(&folder).with_context(|| format!("cannot create {}", folder.display()))?;
        remove(&drained).with_context(|| format!("cannot remove {}", drained.display()))
    }

    /// Removes the folder of a node that holds no replica. It is renamed first, so that no crash leaves a half of it behind.
    pub(super) fn remove(&self, number: Number) -> anyhow::Result<()> {
        let (folder, drained) = (self.folder(number), self.drained(number));
        let removed = remove(&drained)
            .and_then(|()| fs::rename(&folder, &drained))
            .and_then(|()| remove(&drained))
            .and_then(|()| private::make_folder(&drained));
        removed.with_context(|| format!("cannot remove {}", folder.display()))
    }

    fn drained(&self, number: Number) -> PathBuf {
        self.data.join(format!("{number}.drained"))
    }
}

fn remove(folder: &Path) -> io::Result<()> {
    match fs::remove_dir_all(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}
