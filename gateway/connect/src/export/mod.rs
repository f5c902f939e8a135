//! `berth-connect export`: writes the events or the current states of some kinds or of a family to one file, and ends. It includes
//! everything that was acknowledged before it began, and stores no position.

mod family;
mod output;

use std::collections::BTreeSet;
use std::io::IsTerminal;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use berth_client::{Client, Code};
use family::Family;
use indicatif::{ProgressBar, ProgressFinish};
use output::Output;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};
use tokio::time::Instant;

use crate::driver::Json;
use crate::files::{Columns, Format, count};
use crate::jq::Jq;

const PAGE_RECORDS: u32 = 1000;
/// The most kinds that one reader of the feed may name.
const FEED_KINDS_MAX: usize = 64;
/// How long an export that has begun waits for a cluster that does not answer.
const PATIENCE: Duration = Duration::from_secs(60);

#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// The kinds to export. With --family, the default is all of its kinds.
    #[arg(required_unless_present = "family", value_name = "KIND")]
    kinds: Vec<String>,
    /// Writes one record {kind, id, version, state} for each entity that exists, instead of all events.
    #[arg(long)]
    states: bool,
    /// Exports only the ids that begin with this text.
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: String,
    /// Exports only this entity and its descendants, such as org/acme.
    #[arg(long, value_name = "KIND/ID", conflicts_with = "prefix")]
    family: Option<Family>,
    /// Begins at this time, such as 2026-01-31T12:00:00Z.
    #[arg(long, value_name = "TIME", conflicts_with = "states")]
    from: Option<jiff::Timestamp>,
    /// Filters or transforms each record.
    #[arg(long, value_name = "PROGRAM")]
    jq: Option<String>,
    /// The file to create or replace. Without it, the records go to standard output.
    #[arg(long, value_name = "FILE")]
    to: Option<PathBuf>,
    /// By default the format follows from the file's name, and is NDJSON on standard output.
    #[arg(long)]
    format: Option<Format>,
    /// Begins CSV with a byte-order mark, by which Excel recognises UTF-8.
    #[arg(long)]
    byte_order_mark: bool,
    /// Writes CSV without an apostrophe before text that a spreadsheet could run as a formula. Use it for databases.
    #[arg(long)]
    no_apostrophes: bool,
}

struct Export {
    jq: Option<Jq>,
    output: Output,
    bar: ProgressBar,
    read: u64,
    written: u64,
    /// The kinds in which the feed has reported a gap.
    forgotten: BTreeSet<String>,
}

#[derive(Serialize)]
struct Current<'a> {
    kind: &'a str,
    id: &'a str,
    version: u64,
    state: Value,
}

#[derive(Default, Deserialize)]
struct Head {
    kind: String,
    id: String,
    version: u64,
}

pub(crate) async fn run(mut arguments: Arguments, client: Client) -> anyhow::Result<()> {
    if let Some(family) = &arguments.family {
        let kinds = family.kinds(&client, &arguments.kinds).await;
        arguments.kinds = kinds.with_context(|| format!("cannot export the family of {}", family.top))?;
        arguments.prefix = format!("{}/", family.top.id());
    }
    arguments.kinds.sort();
    arguments.kinds.dedup();
    arguments.to.take_if(|to| to.as_os_str() == "-");
    let jq = arguments.jq.as_deref().map(Jq::compile).transpose().map_err(|cause| anyhow!("--jq is wrong: {cause}"))?;
    let columns = (arguments.format()? == Format::Csv).then(|| Columns::new(!arguments.no_apostrophes));
    let output = Output::create(arguments.to.as_deref(), columns, arguments.byte_order_mark)?;
    for kind in &arguments.kinds {
        client.kind(kind).await.with_context(|| format!("cannot export the kind {kind:?}"))?;
    }
    let shares_terminal = arguments.to.is_none() && std::io::stdout().is_terminal();
    let bar = if shares_terminal { ProgressBar::hidden() } else { ProgressBar::new_spinner() };
    bar.enable_steady_tick(Duration::from_millis(200));
    let bar = bar.with_finish(ProgressFinish::AndClear);
    let mut export = Export { jq, output, bar, read: 0, written: 0, forgotten: BTreeSet::new() };
    let (read, noun) = match arguments.states {
        true => (export.states(&client, &arguments).await, "state"),
        false => (export.events(&client, &arguments).await, "event"),
    };
    let destination = arguments.to.map_or("standard output".to_owned(), |path| path.display().to_string());
    read.with_context(|| format!("the export to {destination} has failed"))?;
    let Export { output, bar, read, written, forgotten, .. } = export;
    output.finish().with_context(|| format!("cannot write {destination}"))?;
    bar.finish_and_clear();
    eprintln!("{destination}: {} written from {}", count(written, "record"), count(read, noun));
    for kind in forgotten {
        eprintln!("some deleted entities of {kind} are forgotten, so their events and deletions may be missing");
    }
    Ok(())
}

impl Arguments {
    fn format(&self) -> anyhow::Result<Format> {
        let format = match (self.format, &self.to) {
            (Some(format), _) => format,
            (None, None) => Format::Ndjson,
            (None, Some(path)) => match path.extension().map(std::ffi::OsStr::to_ascii_lowercase) {
                Some(extension) if extension == "csv" => Format::Csv,
                Some(extension) if extension == "ndjson" || extension == "jsonl" => Format::Ndjson,
                _ => bail!("end the name {} with .ndjson or .csv, or give --format", path.display()),
            },
        };
        if (self.byte_order_mark || self.no_apostrophes) && format != Format::Csv {
            bail!("--byte-order-mark and --no-apostrophes are only for CSV");
        }
        Ok(format)
    }
}

impl Export {
    async fn events(&mut self, client: &Client, arguments: &Arguments) -> anyhow::Result<()> {
        for kinds in arguments.kinds.chunks(FEED_KINDS_MAX) {
            self.events_of(kinds, client, arguments).await?;
        }
        Ok(())
    }

    async fn events_of(&mut self, kinds: &[String], client: &Client, arguments: &Arguments) -> anyhow::Result<()> {
        let feed = kinds.iter().fold(client.feed(), berth_client::Feed::kind);
        let mut feed = feed.prefix(&arguments.prefix).limit(PAGE_RECORDS).deadline(PATIENCE);
        if let Some(family) = &arguments.family {
            feed = family.narrow(feed);
        }
        if let Some(time) = arguments.from {
            feed = feed.from_time(time.to_string());
        }
        let (mut cursor, mut moved) = (String::new(), Instant::now());
        loop {
            let mut page = self.next_page(&mut feed).await?;
            if let Some(family) = &arguments.family {
                page.events.retain(|event| {
                    let Head { kind, id, .. } = head_of(event);
                    family.contains(&kind, &id)
                });
            }
            self.write(page.events)?;
            if page.caught_up {
                return Ok(());
            }
            if page.cursor != cursor {
                (cursor, moved) = (page.cursor, Instant::now());
            } else if moved.elapsed() > PATIENCE {
                bail!("the feed has not advanced for a minute; a shard may have no owner");
            }
        }
    }

    /// Passes the gaps that forgetting has left, because those lack no event of a living entity.
    async fn next_page(&mut self, feed: &mut berth_client::Feed) -> anyhow::Result<berth_client::RawFeedPage> {
        loop {
            let error = match feed.next_raw().await {
                Ok(page) => return Ok(page),
                Err(error) => error,
            };
            let gap = error.history_changed().filter(|changed| !changed.forgotten.is_empty()).cloned();
            let Some(berth_client::HistoryChanged { resume: Some(resume), forgotten, .. }) = gap else {
                return Err(error.into());
            };
            self.forgotten.extend(forgotten);
            *feed = feed.clone().cursor(resume);
        }
    }

    /// Uses listings, because the feed would give an entity again whenever it changes during the export.
    async fn states(&mut self, client: &Client, arguments: &Arguments) -> anyhow::Result<()> {
        let family = arguments.family.as_ref();
        for kind in &arguments.kinds {
            if let Some(Family { top }) = family.filter(|family| family.top.kind() == kind) {
                self.write(Vec::from_iter(state_of(client, kind, top.id(), None).await?))?;
                continue;
            }
            let list = client.list(kind).prefix(&arguments.prefix).with_states().limit(PAGE_RECORDS).deadline(PATIENCE);
            let mut request = Some(list.clone());
            while let Some(page) = request {
                let (page, mut records) = (page.await?, Vec::new());
                for entity in page.entities {
                    if family.is_none_or(|family| family.contains(kind, &entity.id)) {
                        let listed = entity.state.map(|state| (entity.version, state));
                        records.extend(state_of(client, kind, &entity.id, listed).await?);
                    }
                }
                self.write(records)?;
                request = page.next.map(|cursor| list.clone().cursor(cursor));
            }
        }
        Ok(())
    }

    fn write(&mut self, records: Vec<Json>) -> anyhow::Result<()> {
        let inputs: Vec<&RawValue> = records.iter().map(|record| &**record).collect();
        let mut runs = self.jq.as_ref().map(|jq| jq.run_each(&inputs));
        for record in &records {
            let outputs = match &mut runs {
                Some(runs) => runs.next()?.map_err(anyhow::Error::msg).with_context(|| name_of(record))?,
                None => vec![record.clone()],
            };
            outputs.iter().try_for_each(|output| self.output.write(output)).with_context(|| name_of(record))?;
            (self.read, self.written) = (self.read + 1, self.written + outputs.len() as u64);
        }
        self.bar.set_message(format!("{} written", count(self.written, "record")));
        Ok(())
    }
}

/// A listing has no state if that is null, or if it cannot be read. Only a read of the entity tells which.
async fn state_of(client: &Client, kind: &str, id: &str, listed: Option<(u64, Value)>) -> anyhow::Result<Option<Json>> {
    let (version, state) = match listed {
        Some(listed) => listed,
        None => match client.entity(kind, id).get().deadline(PATIENCE).await {
            Ok(found) => (found.version, found.state),
            Err(error) if error.code() == Some(&Code::Deleted) => return Ok(None),
            Err(error) => return Err(error).with_context(|| format!("cannot read {kind}/{id}")),
        },
    };
    Ok(Some(to_raw_value(&Current { kind, id, version, state })?))
}

fn head_of(record: &RawValue) -> Head {
    serde_json::from_str(record.get()).unwrap_or_default()
}

fn name_of(record: &RawValue) -> String {
    let Head { kind, id, version } = head_of(record);
    format!("at {kind}/{id}, version {version}")
}
