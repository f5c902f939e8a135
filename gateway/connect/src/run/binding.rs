//! Ties the positions in a sink to this Berth cluster, so that a flow notices when they are missing, older or another cluster's.
//! For each source, the sink keeps a *mark* under the partition `SOURCE#flow`, and Berth keeps a witness of it.
//!
//! 1. The owner's name is in Berth before it is in the sink, so another name in the sink is another cluster's.
//! 2. Everything else is in the sink before it is in Berth, so a sink that has less has lost it.
//! 3. An older position needs no repair if the source reads again from it. For other sources, the mark counts the pages.
//! 4. A partition of the feed stores `PARTITION#used` after its first position. No backup has that without the position, so the
//!    position was deleted, and reading again from the start would repeat records.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

use super::replays::Replays;
use super::{Runtime, position};
use crate::driver::{Batch, Context, Delivery, Error, Opened, Receipts, Reply, Sharing, Source, Writer};
use crate::witness::{Witness, random_name};

const MARK_PARTITION: &str = "flow";
const USED: &str = "!used";

type Shared = Arc<Mutex<Witness<SinkWitness>>>;

pub(crate) struct Binding {
    context: Context,
    /// By the name of the source.
    witnesses: parking_lot::Mutex<HashMap<String, Shared>>,
    pub(crate) replays: Replays,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Objection {
    #[error(
        "the sink's positions belong to a flow of this name in another Berth cluster, or in one that this cluster has \
         replaced. If that flow still runs, give this one another name or database. Otherwise take the positions over: \
         with `reset` if the source is the feed and this cluster was not restored from that one, or else with `resume`"
    )]
    Foreign,
    #[error(
        "the sink has lost the flow's positions, or is another database. If it has no records of the flow either, `reset` \
         writes all again. If it has them all, `resume` goes on after the last page that the flow has reported, which after a \
         kill may repeat those of the last seconds"
    )]
    Missing,
    #[error(
        "the sink is older than what the flow has written, as after a restore, and the source does not go back by itself. \
         `resume` goes on without the lost records. If the source is files, and all that were read are still there, you can \
         instead remove the flow's rows and run `reset`"
    )]
    Older,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct SinkWitness {
    layout: Layout,
    owner: String,
    is_marked: bool,
    pages: u64,
    /// The partitions that have stored a position. Without one, they would begin where their source says, and skip records.
    partitions: BTreeSet<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
enum Layout {
    #[default]
    #[serde(rename = "sink-1")]
    First,
}

/// Stored as `!` and JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Mark {
    /// Empty if a release before 0.8.0 ran the flow without the role for a witness.
    owner: String,
    pages: u64,
    /// The position after the last page that was counted.
    position: Option<String>,
}

/// Tells the witness about each page after its commit, and before the source forgets its records.
struct WitnessedWriter {
    writer: Box<dyn Writer>,
    witness: Shared,
    partition: String,
    /// Only for a source whose pages are counted, which has one partition.
    counter: Option<(Mark, Box<dyn Writer>)>,
}

/// Notes that a partition of the feed is used, once it has a position.
struct FirstWriter {
    writer: Box<dyn Writer>,
    used: Option<Box<dyn Writer>>,
}

impl Binding {
    pub(crate) fn new(context: &Context) -> Self {
        Self { context: context.clone(), witnesses: parking_lot::Mutex::default(), replays: Replays::new(context) }
    }

    /// Passes a partition on if its position can be trusted. It must be open already, so that a later restore fences its writer.
    pub(super) async fn admit(
        &self,
        runtime: &Runtime,
        source: &dyn Source,
        partition: &str,
        opened: Opened,
    ) -> Result<Opened, Error> {
        if source.sharing() == Sharing::Everywhere {
            return Ok(opened);
        }
        let Opened { writer, position } = opened;
        let lacking = position.is_none().then_some(partition);
        let counter = match self.confirm(runtime, source, lacking).await {
            // A restore of Berth may have lost the witness. The feed can then say which events it has lost too.
            Err(gap @ Error::Gap { .. }) if source.feed().is_some() && position.is_some() => {
                let pulled = async { source.open(partition, position.as_deref()).await?.pull(1).await }.await;
                return Err(match (pulled, gap) {
                    (Err(own @ Error::Gap { resume: Some(_), .. }), _) => own,
                    (Err(Error::Gap { resume: None, .. }), Error::Gap { cause, .. }) => {
                        Error::Gap { cause, resume: None }
                    }
                    (_, gap) => gap,
                });
            }
            confirmed => confirmed?,
        };
        let lost = self.replays.take_lost(runtime).await?;
        if lost > 0 {
            runtime.flow.incidents.lost_in_sink(&format!(
                "it has gone back to before {lost} dead letters were replayed. If the letters were restored with it, run \
                 `berth-connect replay {0}` again. Otherwise their records stay missing, unless you stop the flow, remove \
                 its rows, and run `berth-connect reset {0}`",
                runtime.flow.name
            ));
        }
        if source.feed().is_some() {
            return admit_feed(runtime, source, partition, Opened { writer, position }).await;
        }
        let mut writer =
            WitnessedWriter { writer, witness: self.witness(source), partition: partition.to_owned(), counter };
        // A crash may have come between the commit and this.
        if let Some(position) = &position {
            writer.note(position, &runtime.handle(None)).await?;
        }
        Ok(Opened { writer: Box::new(writer), position })
    }

    /// What would stop the source. `lacking` is a partition without a position.
    pub(super) async fn objection(
        &self,
        runtime: &Runtime,
        source: &dyn Source,
        lacking: Option<&str>,
    ) -> Result<Option<Objection>, Error> {
        let witness = self.witness(source);
        let mut witness = witness.lock().await;
        witness.load().await?;
        let mark = Mark::parse(runtime.flow.sink.position(&position::name(source, MARK_PARTITION)).await?);
        Ok(judge(runtime, &witness, mark.as_ref(), lacking))
    }

    /// Lets the source go on with the positions that the sink has now.
    pub(super) async fn accept(&self, runtime: &Runtime, source: &dyn Source) -> Result<(), Error> {
        let witness = self.witness(source);
        let mut witness = witness.lock().await;
        witness.load().await?;
        let owner = owner(&mut witness).await?;
        let Opened { mut writer, position } = runtime.flow.sink.open(&position::name(source, MARK_PARTITION)).await?;
        let (mark, known) = (Mark::parse(position).unwrap_or_default(), witness.known().clone());
        // The count never falls, so that an even older backup is noticed too.
        let mark = Mark { owner, pages: mark.pages.max(known.pages), ..mark };
        mark.store(&mut *writer, &runtime.handle(None)).await?;
        witness.save(SinkWitness { is_marked: true, partitions: BTreeSet::new(), ..known }).await
    }

    /// Marks the sink if that is still to do. Returns the mark with its writer if the source's pages are counted.
    async fn confirm(
        &self,
        runtime: &Runtime,
        source: &dyn Source,
        lacking: Option<&str>,
    ) -> Result<Option<(Mark, Box<dyn Writer>)>, Error> {
        let (witness, name) = (self.witness(source), position::name(source, MARK_PARTITION));
        let mut witness = witness.lock().await;
        witness.load().await?;
        let mut found = Mark::parse(runtime.flow.sink.position(&name).await?);
        // Another process of this cluster may have marked the sink between the two reads.
        if found.is_some() && witness.known().owner.is_empty() {
            witness.load().await?;
            found = Mark::parse(runtime.flow.sink.position(&name).await?);
        }
        judge(runtime, &witness, found.as_ref(), lacking).map_or(Ok(()), Objection::stop)?;
        let owner = owner(&mut witness).await?;
        let mut counter = None;
        if !source.goes_back() || found.is_none_or(|mark| mark.owner.is_empty()) {
            let Opened { mut writer, position } = runtime.flow.sink.open(&name).await?;
            let found = Mark::parse(position);
            judge(runtime, &witness, found.as_ref(), lacking).map_or(Ok(()), Objection::stop)?;
            let mut mark = found.clone().unwrap_or_default();
            if mark.owner.is_empty() {
                mark.owner = owner;
            }
            if found.as_ref() != Some(&mark) {
                mark.store(&mut *writer, &runtime.handle(None)).await?;
            }
            counter = (!source.goes_back()).then_some((mark, writer));
        }
        let known = SinkWitness { is_marked: true, ..witness.known().clone() };
        witness.save(known).await?;
        Ok(counter)
    }

    fn witness(&self, source: &dyn Source) -> Shared {
        let new = |name: &String| Arc::new(Mutex::new(Witness::new(&self.context, "sink", name)));
        self.witnesses.lock().entry(source.name()).or_insert_with_key(new).clone()
    }
}

async fn admit_feed(runtime: &Runtime, source: &dyn Source, partition: &str, opened: Opened) -> Result<Opened, Error> {
    let Opened { writer, position } = opened;
    if runtime.flow.sink.receipts() == Receipts::Needless {
        return Ok(Opened { writer, position });
    }
    let used = runtime.flow.sink.open(&used_name(source, partition)).await?;
    if position.is_none() && used.position.is_some() && is_deleted(runtime, source, partition).await? {
        Objection::Missing.stop()?;
    }
    let mut writer = FirstWriter { writer, used: used.position.is_none().then_some(used.writer) };
    if position.is_some() {
        writer.note(&runtime.handle(None)).await?;
    }
    Ok(Opened { writer: Box::new(writer), position })
}

/// True if the sink has lost the position of this partition of the feed, but not by going back in time.
pub(super) async fn is_deleted(runtime: &Runtime, source: &dyn Source, partition: &str) -> Result<bool, Error> {
    let sink = &runtime.flow.sink;
    Ok(sink.position(&used_name(source, partition)).await?.is_some()
        && sink.position(&position::name(source, partition)).await?.is_none())
}

fn used_name(source: &dyn Source, partition: &str) -> String {
    position::name(source, partition) + "#used"
}

/// The name of this cluster's flow, which is drawn at its first start.
async fn owner(witness: &mut Witness<SinkWitness>) -> Result<String, Error> {
    if witness.known().owner.is_empty() {
        let known = SinkWitness { owner: random_name(), ..witness.known().clone() };
        witness.save(known).await?;
    }
    Ok(witness.known().owner.clone())
}

fn judge(
    runtime: &Runtime,
    witness: &Witness<SinkWitness>,
    mark: Option<&Mark>,
    lacking: Option<&str>,
) -> Option<Objection> {
    let known = witness.known();
    match mark {
        Some(mark) if !mark.owner.is_empty() && mark.owner != known.owner => Some(Objection::Foreign),
        // Such a sink fills itself again.
        _ if runtime.flow.sink.receipts() == Receipts::Needless => None,
        None => known.is_marked.then_some(Objection::Missing),
        Some(mark) if mark.pages < known.pages => Some(Objection::Older),
        Some(_) => lacking.is_some_and(|partition| known.partitions.contains(partition)).then_some(Objection::Missing),
    }
}

impl Objection {
    fn stop(self) -> Result<(), Error> {
        Err(Error::Gap { cause: self.to_string(), resume: Some(String::new()) })
    }
}

impl Mark {
    fn parse(stored: Option<String>) -> Option<Self> {
        serde_json::from_str(stored?.strip_prefix('!')?).ok()
    }

    async fn store(&self, writer: &mut dyn Writer, delivery: &dyn Delivery) -> Result<(), Error> {
        let text = format!("!{}", serde_json::json!(self));
        writer.write(Batch { records: &[], position: Some(&text), delivery }).await
    }
}

impl Writer for FirstWriter {
    fn write<'a>(&'a mut self, batch: Batch<'a>) -> Reply<'a, ()> {
        Box::pin(async move {
            self.writer.write(batch).await?;
            if batch.position.is_some() { self.note(batch.delivery).await } else { Ok(()) }
        })
    }

    fn idle(&mut self) -> Reply<'_, ()> {
        self.writer.idle()
    }
}

impl FirstWriter {
    async fn note(&mut self, delivery: &dyn Delivery) -> Result<(), Error> {
        let Some(mut used) = self.used.take() else { return Ok(()) };
        used.write(Batch { records: &[], position: Some(USED), delivery }).await
    }
}

impl Writer for WitnessedWriter {
    fn write<'a>(&'a mut self, batch: Batch<'a>) -> Reply<'a, ()> {
        Box::pin(async move {
            self.writer.write(batch).await?;
            match batch.position {
                Some(position) => self.note(position, batch.delivery).await,
                None => Ok(()),
            }
        })
    }

    fn idle(&mut self) -> Reply<'_, ()> {
        self.writer.idle()
    }
}

impl WitnessedWriter {
    async fn note(&mut self, position: &str, delivery: &dyn Delivery) -> Result<(), Error> {
        let mut witness = self.witness.lock().await;
        if let Some((mark, writer)) = &mut self.counter {
            if mark.position.as_deref() != Some(position) {
                (mark.pages, mark.position) = (mark.pages + 1, Some(position.to_owned()));
                mark.store(&mut **writer, delivery).await?;
            }
            let known = SinkWitness { pages: mark.pages, ..witness.known().clone() };
            witness.save(known).await?;
        } else if !witness.known().partitions.contains(&self.partition) {
            // Other processes add their partitions too.
            witness.load().await?;
            let mut known = witness.known().clone();
            known.partitions.insert(self.partition.clone());
            witness.save(known).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run::Flow;
    use crate::run::testing::World;

    #[tokio::test]
    async fn a_partition_that_has_lost_its_position_stops() {
        let world = World::default();
        let binding = Binding::new(&crate::witness::context_with_ledgers());
        let runtime = Runtime::unobserved(Flow { binding: Some(binding), ..world.flow(".") });
        let mut writer = position::open(&runtime, &world, "0").await.unwrap().writer;
        writer.write(Batch { records: &[], position: Some("5"), delivery: &runtime.handle(None) }).await.unwrap();
        world.0.lock().positions.insert("lines#0".to_owned(), "3".to_owned());
        assert_eq!(position::open(&runtime, &world, "0").await.unwrap().position.as_deref(), Some("3"));

        world.0.lock().positions.remove("lines#0");
        assert_eq!(position::open(&runtime, &world, "0").await.map(drop), Objection::Missing.stop());
        assert_eq!(position::open(&runtime, &world, "1").await.unwrap().position, None);
    }

    #[test]
    fn stored_layouts_stay_readable() {
        let mark = Mark::parse(Some(r#"!{"owner":"ab","pages":7,"position":"x/1"}"#.to_owned()));
        assert_eq!(mark, Some(Mark { owner: "ab".to_owned(), pages: 7, position: Some("x/1".to_owned()) }));
        let known = r#"{"layout":"sink-1","owner":"ab","isMarked":true,"pages":7,"partitions":["0"]}"#;
        assert_eq!(serde_json::to_string(&serde_json::from_str::<SinkWitness>(known).unwrap()).unwrap(), known);
    }
}
