//! Runs the keeper, and a writer for whichever timeline the cluster has. It ends with a last round.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio_util::sync::CancellationToken;

use berth_shared::process::cause::in_one_line;

use super::admission::Admission;
use super::keeper::Keeper;
use super::logs::Rounds;
use super::{Failed, Parts, Writer};

/// Time limit of the last round …
const LAST_ROUND_MAX: Duration = Duration::from_secs(10);
/// … and of the last look for clones after it.
const LAST_LOOK_MAX: Duration = Duration::from_secs(2);

/// The last round has failed.
#[derive(Debug, thiserror::Error)]
#[error(
    "the node has stopped, but the archive may lack the last writes of {shards} of its shards: {why}. They are on its disk, and \
     stay unarchived until the shards have an owner that can write to an archive"
)]
pub struct Unarchived {
    shards: usize,
    why: String,
}

struct Running {
    parts: Parts,
    admission: Arc<Admission>,
    writing: Option<(Writer, Rounds)>,
}

/// Archives until `stop`, and then once more.
pub fn run(parts: Parts, stop: CancellationToken) -> BoxFuture<'static, Result<(), Unarchived>> {
    let admission = Arc::new(Admission::new(parts.clone()));
    Box::pin(Running { parts, admission, writing: None }.until(stop))
}

impl Running {
    async fn until(mut self, stop: CancellationToken) -> Result<(), Unarchived> {
        let (mut keeper, spawner) = (Keeper::new(self.parts.clone(), self.admission.clone()), self.parts.seams.spawner);
        stop.run_until_cancelled(Box::pin(async { tokio::join!(keeper.run(), self.follow()) })).await;

        let why = match spawner.timeout(LAST_ROUND_MAX, Box::pin(self.last_round(&mut keeper))).await {
            Some(Ok(())) => {
                // If this fails, the next start finds the clone, and asks the operator.
                drop(spawner.timeout(LAST_LOOK_MAX, Box::pin(keeper.step())).await);
                return Ok(());
            }
            Some(Err(error)) => in_one_line(&error),
            None => format!("the storage did not take them within {} s", LAST_ROUND_MAX.as_secs()),
        };
        let shards = match &self.writing {
            Some((writer, _)) => writer.duties().iter().filter(|hosted| !writer.is_archived(hosted)).count(),
            None => self.parts.shard_table.all().iter().filter(|hosted| hosted.group.term().is_some()).count(),
        };
        if shards == 0 { Ok(()) } else { Err(Unarchived { shards, why }) }
    }

    async fn follow(&mut self) {
        let mut known = self.parts.standing.known.subscribe();
        loop {
            self.switch();
            let timeline = self.writing.as_ref().map(|(writer, _)| writer.timeline);
            let changed = async { known.wait_for(|known| known.written() != timeline).await.is_ok() };
            let Some((writer, rounds)) = &mut self.writing else {
                changed.await;
                continue;
            };
            tokio::select! {
                biased;
                _ = changed => {}
                () = Box::pin(writer.work(rounds)) => {}
            }
        }
    }

    /// Replaces the writer if the timeline has changed. The new one continues from the positions in the archive.
    fn switch(&mut self) {
        let Parts { standing, lag, shard_table, .. } = &self.parts;
        let timeline = standing.get().written();
        if timeline == self.writing.as_ref().map(|(writer, _)| writer.timeline) {
            return;
        }

        lag.end_writer();
        if timeline.is_none() {
            for hosted in shard_table.all() {
                lag.forget(hosted.shard.id());
                hosted.group.retain_after(None);
            }
        }
        self.writing =
            timeline.map(|id| (Writer::new(self.parts.clone(), self.admission.clone(), id), Rounds::default()));
    }

    async fn last_round(&mut self, keeper: &mut Keeper) -> Result<(), Failed> {
        if self.parts.standing.get().written().is_none() {
            keeper.step().await?;
        }

        self.switch();
        match &mut self.writing {
            Some((writer, rounds)) => writer.last_round(rounds).await,
            None => Err(self.parts.standing.conflict().map_or(Failed::NoTimeline, Failed::Conflict)),
        }
    }
}
