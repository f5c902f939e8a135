//! The sink that writes each page as a new file in a folder. A file is durable before its page counts as done, so after a crash
//! records may be repeated, but are never lost.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;

use super::draft::{self, Draft, folder_of};
use super::{Columns, Format, blocking, write_line};
use crate::driver::{Batch, BoxFuture, Context, Error, Invalid, Json, Opened, Reply, Sink, Unfit, Writer};

/// A draft of this age was left by a process that was killed.
const DRAFT_AGE_MAX: Duration = Duration::from_secs(3600);
/// The subfolder for drafts. Flink examines every entry that it has listed, hidden ones too, and fails if one has vanished since.
const DRAFTS: &str = ".berth-connect";

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Settings {
    /// The folder.
    files: PathBuf,
    #[serde(default)]
    format: Format,
    apostrophes: Option<bool>,
}

#[derive(Clone)]
struct Folder {
    path: Arc<Path>,
    format: Format,
    has_apostrophes: bool,
    flow: Arc<str>,
}

pub(crate) async fn sink(settings: Settings, context: &Context) -> Result<Box<dyn Sink>, Invalid> {
    let Settings { files, format, apostrophes } = settings;
    if apostrophes.is_some() && format != Format::Csv {
        return Err(Invalid::new("apostrophes", "is only for CSV"));
    }
    if files.as_os_str().is_empty() || Format::of(&files).is_some() {
        return Err(Invalid::new("files", "name a folder, because a flow writes many files; `export` writes one"));
    }
    let has_apostrophes = apostrophes.unwrap_or(true);
    Ok(Box::new(Folder { path: files.into(), format, has_apostrophes, flow: context.flow.as_str().into() }))
}

impl Sink for Folder {
    fn stores_positions(&self) -> bool {
        false
    }

    fn check(&self) -> BoxFuture<'_, Result<(), Unfit>> {
        Box::pin(async {
            let folder = self.clone();
            let prepared = blocking(move || folder.prepare()).await;
            prepared.map_err(|error| Invalid::new("files", self.describe(&error)).into())
        })
    }

    fn open<'a>(&'a self, _partition: &'a str) -> Reply<'a, Opened> {
        Box::pin(async { Ok(Opened { writer: Box::new(self.clone()), position: None }) })
    }
}

impl Writer for Folder {
    fn write<'a>(&'a mut self, batch: Batch<'a>) -> Reply<'a, ()> {
        Box::pin(async move {
            let (mut columns, mut values) = (Columns::new(self.has_apostrophes), Vec::new());
            for record in batch.records {
                if self.format == Format::Csv && columns.add(&record.value).is_err() {
                    // The record is not to blame if the others have used up the columns.
                    let mut own = Columns::new(self.has_apostrophes);
                    if let Err(cause) = own.add(&record.value) {
                        batch.delivery.reject(record, &cause).await?;
                        continue;
                    }
                    self.write_file(std::mem::replace(&mut columns, own), std::mem::take(&mut values)).await?;
                }
                values.push(record.value.clone());
            }
            self.write_file(columns, values).await
        })
    }
}

impl Folder {
    async fn write_file(&self, columns: Columns, values: Vec<Json>) -> Result<(), Error> {
        if values.is_empty() {
            return Ok(());
        }
        let folder = self.clone();
        let written = blocking(move || folder.publish(&columns, &values)).await;
        written.map_err(|error| Error::Outage(self.describe(&error)))
    }

    /// Creates the folder durably, tries to write to it, and removes old drafts.
    fn prepare(&self) -> io::Result<()> {
        let is_missing = |folder: &&Path| !folder.as_os_str().is_empty() && !folder.exists();
        let missing: Vec<&Path> = self.path.ancestors().take_while(is_missing).collect();
        fs::create_dir_all(&self.path)?;
        missing.into_iter().try_for_each(|folder| File::open(folder_of(folder))?.sync_all())?;
        let drafts = self.path.join(DRAFTS);
        fs::create_dir_all(&drafts)?;
        // Whoever may write to the folder may write drafts. Only the subfolder's owner can change this.
        let _ = fs::set_permissions(&drafts, fs::metadata(&self.path)?.permissions());
        drop(Draft::create(&drafts)?);
        for entry in fs::read_dir(&drafts)?.flatten() {
            let age = || entry.metadata().ok()?.modified().ok()?.elapsed().ok();
            if entry.file_name().to_string_lossy().starts_with(draft::PREFIX) && age() > Some(DRAFT_AGE_MAX) {
                // Another process may have been quicker.
                let _ = fs::remove_file(entry.path());
            }
        }
        Ok(())
    }

    fn publish(&self, columns: &Columns, values: &[Json]) -> io::Result<()> {
        let drafts = self.path.join(DRAFTS);
        if !drafts.exists() {
            self.prepare()?;
        }
        let mut draft = Draft::create(&drafts)?;
        match self.format {
            Format::Ndjson => values.iter().try_for_each(|value| write_line(&mut draft, value))?,
            Format::Csv => columns.write(&mut draft, values.iter().map(|value| Ok(&**value)))?,
        }
        // A partition writes one file at a time, so the order of the names keeps the order of each entity's records.
        let time = jiff::Timestamp::now().strftime("%Y%m%dT%H%M%S%6fZ");
        let name = format!("{}-{time}-{:08x}.{}", self.flow, rand::random::<u32>(), self.format.extension());
        draft.publish(&self.path.join(name))
    }

    fn describe(&self, error: &io::Error) -> String {
        format!("cannot write to the folder {}: {error}", self.path.display())
    }
}
