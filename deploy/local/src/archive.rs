//! The commands `restore`, which begins a cluster with what an archive has, and `verify`, which tries that out in a temporary folder.
//! `choose` says which timeline of an archive counts.

use std::fmt::Write as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use berth_node::archive::{
    Incomplete, KeyFiles, LaterErasures, Latest, Location, NotLatest, Request, Restored, Source, check_choice,
    check_whole, restore_aside, snapshot_bytes,
};
use berth_node::config::{ArchiveConfig, Restore};
use berth_node::disk::DirectoryDisk;
use berth_node::entity::script::shown_slice;
use berth_node::entity::system::consumer::Consumer;
use berth_node::entity::system::import::Import;
use berth_node::entity::system::replication::Replication;
use berth_node::entity::{Entity, EntityKey, Registry, Timestamp};
use berth_node::rehearse::leaving_room;
use berth_node::store::{Store, StoredEvent};
use berth_shared::ids::{ClusterId, ShardId};
use berth_shared::process::temporary::CopyFolder;
use berth_shared::progress::{Bar, Meter, Unit, Work};
use berth_shared::seam::Seams;
use berth_shared::telemetry::Tracing;
use clap::Args;
use serde::Serialize;
use serde_json::value::RawValue;
use tokio_util::sync::CancellationToken;

use crate::arguments::NODES_MAX;
use crate::cluster::{self, Cluster};
use crate::replay::{Reader, Replay};
use crate::settings::Settings;
use crate::staging::Staging;
use crate::stop::Stop;
use crate::{output, unless};

pub(crate) const INTERRUPTED: &str = "it was interrupted, and its copy of the data is removed";

/// Events read at once.
const PAGE_EVENTS: usize = 1000;
const PAGE_BYTES: usize = 1 << 20;
/// `choose` waits for a cluster that must take new snapshots first, until these have not grown for this long.
const CHOICE_SILENCE_MAX: Duration = Duration::from_secs(60);
const CHOICE_LOOK_INTERVAL: Duration = Duration::from_secs(2);

/// An archive, as it was at some time.
#[derive(Clone, Debug, Args)]
pub(crate) struct Archive {
    /// The archive: s3://BUCKET/FOLDER, gs://…, az://…, or a folder. Its current timeline is used, unless the URL ends with the id of another one.
    #[arg(long, value_name = "URL")]
    from: String,
    /// Use only the writes up to this time, such as 2026-01-31T12:00:00Z.
    #[arg(long, value_name = "TIME")]
    at: Option<Timestamp>,
    #[command(flatten)]
    keys: Keys,
}

/// The keys that an archive is read with.
#[derive(Clone, Debug, Default, Args)]
struct Keys {
    /// File with the secret that the archive is encrypted with.
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// File with an earlier secret, for objects from before the key was changed. May be repeated.
    #[arg(long, value_name = "FILE")]
    old_key_file: Vec<PathBuf>,
    /// Accept unencrypted objects, which were written before a key was set.
    #[arg(long)]
    read_unencrypted: bool,
}

impl Keys {
    fn files(&self) -> KeyFiles<'_> {
        KeyFiles { current: self.key_file.as_deref(), old: &self.old_key_file, read_unencrypted: self.read_unencrypted }
    }
}

/// Restores an archive into a new cluster. Afterwards, `berth --data DIR` runs it.
#[derive(Clone, Debug, Args)]
pub(crate) struct RestoreArguments {
    #[command(flatten)]
    archive: Archive,
    /// Folder for the restored cluster. It must not contain a cluster yet; other files in it are kept.
    #[arg(long, value_name = "DIR", default_value = "data")]
    data: PathBuf,
    /// Number of nodes, 1 to 64.
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=i64::from(NODES_MAX)))]
    nodes: u16,
    /// Restore even if some writes are lost because objects are damaged or missing.
    #[arg(long)]
    accept_loss: bool,
    /// Make a copy, which is the default. It runs no flows or consumer groups until `berth calls release`, and needs an archive of
    /// its own or none.
    #[arg(long)]
    copy: bool,
    /// Replace the archived cluster, so that flows run at once and its backup can be continued. The command first waits to see
    /// whether that cluster still runs, and fails if it does.
    #[arg(long, conflicts_with = "copy")]
    successor: bool,
}

/// Checks that an archive can be restored and its events replayed, and shows how recent each shard is and what was not checked. Needs
/// disk space for a full restore to a temporary folder. Exits with 1 if data is missing, or if deployed kinds or a program's own cannot read it.
#[derive(Clone, Debug, Args)]
pub(crate) struct VerifyArguments {
    #[command(flatten)]
    archive: Archive,
    /// Instead, print the events of this entity, such as cart/alice, as one JSON object per line.
    #[arg(long, value_name = "KIND/ID", value_parser = entity)]
    entity: Option<EntityKey>,
}

/// Makes one timeline of an archive the current one, in place of all others. Its cluster is released if it was held as replaced. Stop
/// the other cluster first. Shows what `latest` restores afterwards, and exits with 1 if that is not the chosen timeline.
#[derive(Clone, Debug, Args)]
pub(crate) struct ChooseArguments {
    /// The archive's URL with the id of the timeline, as `berth status` or a refused restore names it.
    #[arg(value_name = "URL")]
    history: String,
    /// Choose it even though other timelines have erasures. Without this, they are listed.
    #[arg(long)]
    confirm: bool,
    #[command(flatten)]
    keys: Keys,
}

pub(crate) async fn choose(arguments: &ChooseArguments, seams: &Seams) -> anyhow::Result<()> {
    let ChooseArguments { history, confirm, keys } = arguments;
    let location = Location::existing(history, keys.files(), seams).await?;
    let location = location.with_context(|| format!("there is no archive at {history}"))?;
    let chosen = berth_node::archive::choose(&location, *confirm).await;
    if let Err(Incomplete::UndoesErasures(undone)) = &chosen {
        output::line(undone.to_string().trim_end())?;
    }

    let chosen = chosen?;
    output::line(&format!(
        "{chosen} is chosen. Its cluster takes new snapshots once it has noticed; watch `berth status`."
    ))?;

    let latest = await_snapshots(&location, seams).await;
    let latest = latest.context("the choice is noted, but a restore of `latest` would not bring back that history")?;
    output::line(&format!("`latest` now restores {latest}.")).map(drop)
}

/// Checks a choice, and waits while its cluster is writing the snapshots that it needs.
async fn await_snapshots(location: &Location, seams: &Seams) -> Result<Latest, NotLatest> {
    let (mut bar, mut written, mut advanced) = (Bar::new(seams), 0, seams.clock.now());
    loop {
        match Box::pin(check_choice(location)).await {
            Err(NotLatest::Pending) if seams.clock.now().since(advanced) < CHOICE_SILENCE_MAX => {}
            checked => return checked,
        }

        let bytes = Box::pin(snapshot_bytes(location)).await?;
        if std::mem::replace(&mut written, bytes) != bytes {
            advanced = seams.clock.now();
        }
        bar.count(Work::Choice.count(Unit::Bytes, written, None));
        seams.spawner.sleep(CHOICE_LOOK_INTERVAL).await;
    }
}

pub(crate) fn entity(text: &str) -> Result<EntityKey, String> {
    let (kind, id) = text.split_once('/').ok_or("an entity is named by its kind and id, such as cart/alice")?;
    EntityKey::new(kind, id).map_err(|error| error.to_string())
}

pub(crate) async fn restore(
    arguments: &RestoreArguments,
    kinds: Registry,
    seams: &Seams,
    tracing: Tracing,
) -> anyhow::Result<()> {
    let RestoreArguments { archive, data, nodes, accept_loss, copy, successor } = arguments;
    let config = ArchiveConfig {
        key_file: archive.keys.key_file.clone(),
        old_key_files: archive.keys.old_key_file.clone(),
        read_unencrypted: archive.keys.read_unencrypted,
        restore: Some(archive.at.map_or(Restore::Latest, Restore::Time)),
        restore_from: Some(archive.from.clone()),
        accept_loss: *accept_loss,
        copy: *copy,
        successor: *successor,
        ..ArchiveConfig::default()
    };
    let found = Bar::during(seams, &unmeasured_restore(), Box::pin(source(archive, *accept_loss, seams))).await?;
    let archived = found.map(|source| (source.cluster(), passed_over(archive, &source)));
    let (archived, others) = archived.with_context(|| format!("there is no archive at {}", archive.from))?;
    let mut settings = Settings::default();
    settings.node.archive = config;
    // This cluster runs no scripts, so their overdue timers would fail here, and be put off.
    settings.node.shard.agenda = false;
    let options = cluster::Options::private(*nodes, kinds, settings);
    let mut stop = Stop::listen()?;
    let staging = Staging::begin(data)?;
    let restored = async {
        let (folder, given_up) = (staging.folder(), CancellationToken::new());
        let mut start = Box::pin(Cluster::start(&options, &folder, seams, tracing, &given_up));
        let started = match unless(stop.asked(), &mut start).await {
            Some(started) => started,
            None => {
                // The nodes must have stopped before their files are removed.
                given_up.cancel();
                start.await
            }
        };
        let cluster = started?.context(INTERRUPTED)?;
        let found = (cluster.kinds(), cluster.later_erasures(), cluster.is_held_copy());
        cluster.shutdown().await.map(|()| found)
    };
    let (kinds, later_erasures, is_copy) = match restored.await {
        Ok(found) => found,
        Err(error) => {
            if let Err(left) = staging.abandon() {
                eprintln!("berth: {left:#}");
            }
            return Err(error);
        }
    };
    staging.commit()?;
    // A program with its own kinds has another name, and `berth` could not serve its data.
    let program = std::env::args_os().next().map_or_default(PathBuf::from);
    let program = program.file_name().unwrap_or("berth".as_ref()).display();
    let mut text = format!("Restored. Run it with: {program} --data {} --nodes {nodes}", data.display());
    if kinds.deployment.is_some() {
        text += " --scripts";
    }
    if kinds.registry.iter().any(|kind| !kind.endpoints().is_empty()) {
        text +=
            "\nAdd your --config with its endpoints. The cluster sends no call until `berth calls release --confirm`.";
    }
    let _ = write!(text, "\n{}", role(archive, &archived, is_copy));
    if !later_erasures.is_empty() {
        let _ = write!(text, "\n{later_erasures}");
    }
    text += &others;
    output::line(&text).context("the cluster is restored")?;
    Ok(())
}

/// Names the clusters that a user may have meant instead of `source`, after an empty line. Empty if there are none.
fn passed_over(archive: &Archive, source: &Source) -> String {
    if source.passed_over().is_empty() {
        return String::new();
    }

    format!(
        "\n\nThe cluster {} was chosen. It does not continue these clusters, which were passed over:\n  {}\n\
         If your data is in one of them, use --from {}/ID with its id, or set archive.restore_from to that URL.",
        source.cluster(),
        source.passed_over().join("\n  "),
        archive.from.trim_end_matches('/')
    )
}

/// Says whether the cluster that was restored from the cluster `archived` is a copy, and which archive it should write to.
fn role(archive: &Archive, archived: &str, is_copy: bool) -> String {
    if is_copy {
        return "This is a copy. It runs no flows or consumer groups until `berth calls release --confirm`.\n\
                It never writes to its original's archive, so give it an archive of its own or none.\n\
                To replace a cluster that is lost, restore with --successor instead."
            .to_owned();
    }

    let around = archive.from.rsplit_once(archived).map(|(around, _)| around);
    let url = match around.filter(|_| archived.parse::<ClusterId>().is_ok()) {
        Some("") => ".",
        Some(around) => around,
        None => archive.from.as_str(),
    };
    let setting = match archive.keys.key_file {
        Some(_) => format!("set url = {url:?} and your key_file in [node.archive] of your --config"),
        None => format!("add --archive {url}\nIf your --config has [node.archive], set that url there instead."),
    };
    format!(
        "This is no copy: it replaces the archived cluster, which showed no sign of life, and its flows run at once.\n\
         To continue the backup, keep that cluster stopped, and {setting}\n\
         For a drill or for staging, restore without --successor instead."
    )
}

/// Unreadable entities of kinds in Rust are a failure only with `has_own_kinds`. The cluster's kinds may merely have the names of the
/// examples.
pub(crate) async fn verify(
    arguments: &VerifyArguments,
    kinds: Registry,
    has_own_kinds: bool,
    seams: &Seams,
    print: impl FnOnce(&str) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let VerifyArguments { archive, entity } = arguments;
    let meter = unmeasured_restore();
    let source = Bar::during(seams, &meter, Box::pin(source(archive, false, seams))).await?;
    let mut source = source.with_context(|| format!("there is no archive at {}", archive.from))?;
    source.meter = meter.clone();
    let shards: Vec<ShardId> = match entity {
        Some(key) => vec![source.shard_of(key)],
        None => (0..source.shards()).map(ShardId).collect(),
    };
    let folder = CopyFolder::create()?;
    let (disk, kinds) = (DirectoryDisk::open(folder.path())?, Arc::new(with_internal_kinds(kinds)?));
    let work = async {
        let (store, restored) = restore_aside(&source, &shards, &disk, "archive.redb", kinds.clone(), seams).await?;
        let (of, shards, meter) = (store.clone(), shards.clone(), meter.clone());
        let replay = match entity {
            Some(_) => Replay::default(),
            None => seams.spawner.blocking(move || Replay::run(&of, &shards, kinds, &meter)).await?,
        };
        anyhow::Ok((store, restored, replay))
    };
    let work = Box::pin(leaving_room(folder.path(), seams, Box::pin(work)));
    let (store, restored, replay) = Bar::during(seams, &meter, work).await??;
    match entity {
        Some(key) => print_events(&store, shards[0], key)?,
        None => {
            let others = passed_over(archive, &source);
            let last_start = source.last_start().map_or_default(|text| text + "\n");
            print(&format!(
                "Cluster {}\n{last_start}{}{}{others}",
                source.cluster(),
                replay.lines(),
                listed(&restored)
            ))?;
        }
    }
    store.close().await?;
    check_whole(&restored)?;
    if entity.is_none() {
        source.check_messages()?;
    }
    let (unreadable, damaged) = (replay.unreadable(Reader::Program), replay.unreadable(Reader::Deltas));
    ensure!(
        damaged == 0,
        "the states of {damaged} entities of deployed kinds cannot be rebuilt; try an earlier time with --at"
    );
    ensure!(
        unreadable == 0 || !has_own_kinds,
        "the archive is whole, but this program cannot replay {unreadable} of its entities; repair their kinds, for example with upcast"
    );
    Ok(())
}

/// Adds the kinds that nodes add to every program.
fn with_internal_kinds(mut kinds: Registry) -> anyhow::Result<Registry> {
    if kinds.get(Consumer::KIND).is_none() {
        kinds = kinds.add(Consumer::new())?;
    }
    if kinds.get(Import::KIND).is_none() {
        kinds = kinds.add(Import)?;
    }
    if kinds.get(Replication::KIND).is_none() {
        kinds = kinds.add(Replication)?;
    }
    Ok(kinds)
}

/// The progress of a restore while the archive is being listed.
fn unmeasured_restore() -> Meter {
    let meter = Meter::default();
    meter.set(Work::Restore.count(Unit::Bytes, 0, None));
    meter
}

async fn source(archive: &Archive, accept_loss: bool, seams: &Seams) -> anyhow::Result<Option<Source>> {
    let Archive { from, at, keys } = archive;
    let request = Request { until_micros: at.map(Timestamp::as_micros), accept_loss, not: None };
    let Some(location) = Location::existing(from, keys.files(), seams).await? else { return Ok(None) };
    Ok(Source::find(&location, request).await?)
}

fn listed(restored: &[Restored]) -> String {
    let mut shards: Vec<&Restored> = restored.iter().collect();
    shards.sort_by_key(|restored| restored.shard);
    let mut rows = vec![["SHARD", "LAST WRITE"].map(str::to_owned)];
    for Restored { shard, time_micros, lost, .. } in shards {
        let last = match time_micros {
            0 => "none".to_owned(),
            micros => Timestamp::from_micros(*micros).to_string(),
        };
        let lost = match lost {
            Some(lost) => format!("  lacks writes after {}: {}", Timestamp::from_micros(lost.since_micros), lost.why),
            None => String::new(),
        };
        rows.push([shard.0.to_string(), last + &lost]);
    }
    let mut out = crate::table::text("", rows);
    let whole = restored.iter().filter(|restored| restored.lost.is_none()).count();
    let _ = write!(out, "{whole} of {} shards are whole", restored.len());
    let later_erasures = LaterErasures::of(restored);
    if !later_erasures.is_empty() {
        let _ = write!(out, "\n{later_erasures}");
    }
    out
}

#[derive(Serialize)]
struct Shown<'a> {
    version: u64,
    #[serde(rename = "type")]
    event_type: &'a str,
    time: Timestamp,
    data: &'a RawValue,
}

fn print_events(store: &Store, shard: ShardId, key: &EntityKey) -> anyhow::Result<()> {
    let mut after = Some(0);
    while let Some(from) = after {
        let page = store.events(shard, key, from, PAGE_EVENTS, PAGE_BYTES)?;
        let page = page.with_context(|| format!("{} has no events in the archive", key.as_str()))?;
        for StoredEvent { version, time_micros, event_type, data, .. } in &page.events {
            let time = Timestamp::from_micros(*time_micros);
            let (event_type, data) = (std::str::from_utf8(event_type)?, serde_json::from_slice(shown_slice(data))?);
            output::line(&serde_json::to_string(&Shown { version: *version, event_type, time, data })?)?;
        }
        after = page.next;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use berth_node::entity::kinds::reminder;
    use berth_node::entity::{Context, Decision};

    use super::*;

    /// A `counter` that cannot read the events of the real one.
    struct Stranger;

    impl Entity for Stranger {
        const KIND: &'static str = "counter";
        type State = u8;
        type Command = reminder::Command;
        type Event = reminder::Event;
        type Reply = ();
        type Rejection = Infallible;

        fn decide(&self, _: &u8, _: &Self::Command, _: &Context<'_>) -> Result<Decision<Self::Event>, Infallible> {
            Ok(Decision::no_change())
        }

        fn evolve(_: &mut u8, _: &Self::Event) {}
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn verify_names_what_it_cannot_replay() {
        let (folder, seams, mut settings) = (tempfile::tempdir().unwrap(), Seams::system(), Settings::default());
        let (from, data) = (folder.path().join("archive").display().to_string(), folder.path().join("data"));
        (settings.node.archive.url, settings.node.cluster.shards) = (Some(from.clone()), Some(1));
        let kinds = Registry::built_in();
        let options = cluster::Options::private(1, kinds, settings);
        let never = CancellationToken::new();
        let cluster = Cluster::start(&options, &data, &seams, Tracing::OFF, &never).await.unwrap().unwrap();
        let client = berth_client::Client::new(cluster.url(&options)).unwrap();
        client.entity("counter", "a").execute("add", ()).await.unwrap();
        drop(client);
        cluster.shutdown().await.unwrap();

        let archive = Archive { from, at: None, keys: Keys::default() };
        let (source, meter) = (source(&archive, false, &seams).await.unwrap().unwrap(), Meter::default());
        let aside = tempfile::tempdir().unwrap();
        let (disk, kinds) = (DirectoryDisk::open(aside.path()).unwrap(), Arc::new(Registry::built_in()));
        let (store, _) = restore_aside(&source, &[ShardId(0)], &disk, "aside", kinds.clone(), &seams).await.unwrap();
        Replay::run(&store, &[ShardId(0)], kinds, &meter).unwrap();
        assert_eq!(meter.get(), Some(Work::Replay.count(Unit::Entities, 1, Some(1))));
        store.close().await.unwrap();

        let arguments = VerifyArguments { archive, entity: None };
        let stranger = Registry::new().add(Stranger).unwrap();
        let unreadable = "1 cannot be replayed by this program, such as counter/a: an event 'added'";
        for (kinds, has_own_kinds, succeeds, said) in [
            (Registry::built_in(), true, true, "all replayed"),
            (Registry::new(), true, true, "not checked, because this program does not have the kind"),
            (stranger.clone(), true, false, unreadable),
            (stranger, false, true, unreadable),
        ] {
            let mut printed = String::new();
            let print = |text: &str| Ok(printed.write_str(text)?);
            let verified = Box::pin(verify(&arguments, kinds, has_own_kinds, &seams, print)).await;
            assert_eq!(verified.is_ok(), succeeds, "{verified:?}");
            assert!(printed.lines().any(|line| line.starts_with("counter ") && line.contains(said)), "{printed}");
        }
    }
}
