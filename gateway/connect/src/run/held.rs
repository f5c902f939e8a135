//! The records of one partition that wait for a retry, so that a failing record delays only its own key.
//!
//! 1. A key's held records are written one at a time and in order. Its new records queue behind them.
//! 2. A page is done, and the position passes it, only once its held records and all earlier pages are done. Nothing else is
//!    stored, so after a restart the later pages are written again.
//! 3. The partition takes no further page while too much is held.

use std::collections::{HashMap, VecDeque};

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use jiff::Timestamp;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Runtime;
use super::status::Status;
use crate::driver::{Batch, Error, Record, Reply, Setback};

const KEYS_MAX: usize = 256;
const BYTES_MAX: usize = 2 << 20;
/// Limit on the pages that are held back or whose acknowledgement is.
const PAGES_MAX: usize = 10_000;

pub(super) struct Held<'a> {
    runtime: &'a Runtime,
    /// The partition's name at the sink.
    name: String,
    status: Status,
    /// False if the source has no positions, so that its pages can be done in any order.
    is_ordered: bool,
    state: Mutex<State>,
    added: Notify,
    removed: Notify,
}

/// A record, with its failures if it has been tried.
pub(super) type Entry = (Record, Option<Setback>);

/// What is left to do when a page's records are done.
pub(super) struct Ending {
    pub(super) position: Option<String>,
    pub(super) acknowledge: Option<Reply<'static, ()>>,
}

#[derive(Default)]
struct State {
    /// Each record has the number of its page. A queue's first record is being written, and stays until that is done.
    queues: HashMap<String, VecDeque<(u64, Entry)>>,
    /// The keys whose first record is not being written yet.
    due: Vec<String>,
    pages: VecDeque<OpenPage>,
    pages_made: u64,
    records: u64,
    bytes: usize,
    acknowledgements: usize,
}

/// A page with held records, together with the following pages that have none.
struct OpenPage {
    number: u64,
    since: Timestamp,
    left: usize,
    position: Option<String>,
    acknowledgements: VecDeque<Reply<'static, ()>>,
}

impl<'a> Held<'a> {
    pub(super) fn new(runtime: &'a Runtime, name: String, status: Status, is_ordered: bool) -> Self {
        Self {
            runtime,
            name,
            status,
            is_ordered,
            state: Mutex::default(),
            added: Notify::new(),
            removed: Notify::new(),
        }
    }

    /// Takes the records out that must queue behind held ones.
    pub(super) fn divert(&self, records: &mut Vec<Record>) -> Vec<Entry> {
        let state = self.state.lock();
        records.extract_if(.., |record| state.queues.contains_key(&record.key)).map(|record| (record, None)).collect()
    }

    /// Takes over a page whose other records are done. Returns its ending if it is done already.
    pub(super) fn add(&self, entries: Vec<Entry>, ending: Ending) -> Option<Ending> {
        let mut guard = self.state.lock();
        let state = &mut *guard;
        if !entries.is_empty() {
            state.pages_made += 1;
            let (number, since, left) = (state.pages_made, Timestamp::now(), entries.len());
            state.pages.push_back(OpenPage { number, since, left, position: None, acknowledgements: VecDeque::new() });
        } else if !self.is_ordered {
            return Some(ending);
        }
        let Some(page) = state.pages.back_mut() else { return Some(ending) };
        page.position = ending.position.or(page.position.take());
        state.acknowledgements += usize::from(ending.acknowledge.is_some());
        page.acknowledgements.extend(ending.acknowledge);
        for entry in entries {
            (state.records, state.bytes) = (state.records + 1, state.bytes + entry.0.size());
            let queue = state.queues.entry(entry.0.key.clone()).or_default();
            state.due.extend(queue.is_empty().then(|| entry.0.key.clone()));
            queue.push_back((page.number, entry));
        }
        self.show(state);
        self.added.notify_one();
        None
    }

    /// The position after the last page that was added, unless all pages are done.
    pub(super) fn position(&self) -> Option<String> {
        self.state.lock().pages.iter().rev().find_map(|page| page.position.clone())
    }

    pub(super) async fn room(&self) {
        self.until(|state| {
            state.queues.len() < KEYS_MAX
                && state.bytes < BYTES_MAX
                && state.pages.len().max(state.acknowledgements) < PAGES_MAX
        })
        .await;
    }

    pub(super) async fn emptied(&self) {
        self.until(|state| state.pages.is_empty()).await;
    }

    async fn until(&self, holds: fn(&State) -> bool) {
        while !holds(&self.state.lock()) {
            self.removed.notified().await;
        }
    }

    /// Writes the held records, and ends their pages. It returns only with an error.
    pub(super) async fn retry(&self) -> Error {
        let mut writing = FuturesUnordered::new();
        loop {
            let due = std::mem::take(&mut self.state.lock().due);
            writing.extend(due.into_iter().map(|key| Box::pin(self.write_first(key))));
            let written = tokio::select! {
                Some(written) = writing.next() => written,
                () = self.added.notified() => continue,
            };
            if let Err(error) = written {
                return error;
            }
            if let Err(error) = self.end_pages().await {
                return error;
            }
        }
    }

    async fn write_first(&self, key: String) -> Result<(), Error> {
        let first = self.state.lock().queues.get(&key).and_then(|queue| queue.front().cloned());
        let Some((page, (record, setback))) = first else { return Ok(()) };
        let (runtime, mut failures) = (self.runtime, 0_u32);
        let delivery = runtime.handle(None).retrying(setback);
        let write = || async {
            let batch = Batch { records: std::slice::from_ref(&record), position: None, delivery: &delivery };
            runtime.flow.sink.open(&self.name).await?.writer.write(batch).await
        };
        // Giving up here would make the partition write its later pages again.
        while let Err(error) = runtime.guarded(write()).await {
            if !matches!(error, Error::Outage(_) | Error::Fenced) {
                return Err(error);
            }
            runtime.pause(failures, &format!("{}: {error}", self.name)).await;
            failures = failures.saturating_add(1);
        }
        runtime.count(0, u64::from(delivery.rejected() == 0));
        let mut state = self.state.lock();
        (state.records, state.bytes) = (state.records - 1, state.bytes - record.size());
        state.pages.iter_mut().filter(|open| open.number == page).for_each(|open| open.left -= 1);
        let mut queue = state.queues.remove(&key).unwrap_or_default();
        queue.pop_front();
        if !queue.is_empty() {
            state.queues.insert(key.clone(), queue);
            state.due.push(key);
        }
        Ok(())
    }

    /// A page stays until its acknowledgements are done, so that those of new pages cannot overtake them.
    async fn end_pages(&self) -> Result<(), Error> {
        while let Some(acknowledge) = self.next_acknowledgement() {
            acknowledge.await?;
        }
        self.removed.notify_one();
        Ok(())
    }

    fn next_acknowledgement(&self) -> Option<Reply<'static, ()>> {
        let mut state = self.state.lock();
        let candidates = if self.is_ordered { 1 } else { usize::MAX };
        while let Some(place) = state.pages.iter().take(candidates).position(|page| page.left == 0) {
            if let Some(position) = state.pages[place].position.clone() {
                self.status.lock().position = Some(position);
            }
            if let Some(acknowledge) = state.pages[place].acknowledgements.pop_front() {
                state.acknowledgements -= 1;
                return Some(acknowledge);
            }
            state.pages.remove(place);
        }
        self.show(&state);
        None
    }

    fn show(&self, state: &State) {
        let mut status = self.status.lock();
        (status.held, status.held_since) = (state.records, state.pages.front().map(|page| page.since));
    }
}

impl Drop for Held<'_> {
    /// The records are read again, and are as late as they were.
    fn drop(&mut self) {
        let mut status = self.status.lock();
        (status.behind_since, status.held, status.held_since) = (status.waiting_since(), 0, None);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use tokio::time::{Instant, sleep};

    use super::super::testing::World;
    use super::super::worker::{Task, Worker};
    use super::*;
    use crate::driver::{Opened, Page, Reader, Sink, Source, Writer};
    use crate::run::Flow;

    /// The world's lines as records whose key is their last digit, and a sink for them that fails for some values.
    #[derive(Clone, Default)]
    struct Keyed {
        world: World,
        failing: Arc<Mutex<Vec<u32>>>,
        written: Arc<Mutex<Vec<u32>>>,
    }

    /// With true, its pages need no acknowledgement, like those of the feed.
    struct KeyedReader(Box<dyn Reader>, bool);

    impl Source for Keyed {
        fn name(&self) -> String {
            self.world.name()
        }

        fn partitions(&self) -> Reply<'_, Vec<String>> {
            self.world.partitions()
        }

        fn open<'a>(&'a self, partition: &'a str, position: Option<&'a str>) -> Reply<'a, Box<dyn Reader>> {
            Box::pin(async move {
                let reader = Source::open(&self.world, partition, position).await?;
                Ok(Box::new(KeyedReader(reader, self.world.0.lock().is_feed)) as _)
            })
        }

        fn feed(&self) -> Option<berth_client::Feed> {
            self.world.feed()
        }
    }

    impl Reader for KeyedReader {
        fn pull(&mut self, limit: usize) -> Reply<'_, Page> {
            Box::pin(async move {
                let mut page = self.0.pull(limit).await?;
                page.records.iter_mut().for_each(|record| record.key = (number(record) % 10).to_string());
                page.acknowledge.take_if(|_| self.1);
                Ok(page)
            })
        }
    }

    impl Sink for Keyed {
        fn stores_positions(&self) -> bool {
            false
        }

        fn open<'a>(&'a self, _: &'a str) -> Reply<'a, Opened> {
            Box::pin(async { Ok(Opened { writer: Box::new(self.clone()), position: None }) })
        }
    }

    impl Writer for Keyed {
        fn write<'a>(&'a mut self, batch: Batch<'a>) -> Reply<'a, ()> {
            Box::pin(async move {
                let mut records: VecDeque<&Record> = batch.records.iter().collect();
                while let Some(&record) = records.front() {
                    let (cause, retry_after) = (String::new(), Duration::ZERO);
                    let setback = Setback { failures: 1, since: Instant::now(), cause, retry_after };
                    let queue: Vec<&Record> = records.iter().copied().filter(|other| other.key == record.key).collect();
                    if !self.failing.lock().contains(&number(record)) {
                        self.written.lock().push(number(record));
                        records.pop_front();
                    } else if batch.delivery.hold(&queue, &setback) {
                        records.retain(|other| other.key != record.key);
                    } else {
                        batch.delivery.pause(9, "it fails").await;
                    }
                }
                Ok(())
            })
        }
    }

    fn number(record: &Record) -> u32 {
        record.value.get().parse().unwrap()
    }

    impl Keyed {
        fn new(world: World, failing: &[u32]) -> Self {
            Self { world, failing: Arc::new(Mutex::new(failing.to_vec())), ..Self::default() }
        }

        /// Runs a worker beside the story.
        async fn beside(&self, story: impl AsyncFnOnce(Status)) {
            let (sources, steps) = (vec![Box::new(self.clone()) as _], crate::steps::Steps::new(false));
            let flow =
                Flow { sources, steps, sink: Box::new(self.clone()), dead_letters: None, ..self.world.flow(".") };
            let (runtime, task) = (Runtime::unobserved(flow), Task::default());
            let status = task.status.clone();
            tokio::select! {
                result = Worker::new(&runtime, self, task).run() => panic!("the worker has ended: {result:?}"),
                () = story(status) => {}
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_failing_record_delays_only_its_key() {
        let keyed = Keyed::new(World::of(0..300), &[23, 105]);
        let story = async |status: Status| {
            for (held, position) in [(28 + 20, "16"), (20, "32"), (0, "300")] {
                sleep(Duration::from_secs(60)).await;
                let status = status.lock();
                assert_eq!((status.held, keyed.written.lock().len() as u64), (held, 300 - held));
                assert_eq!(status.waiting_since().is_some(), held > 0);
                assert_eq!(status.position.as_deref(), Some(position));
                assert_eq!(keyed.world.0.lock().acknowledged.to_string(), position);
                keyed.failing.lock().retain(|number| held == 48 && *number == 105);
            }
        };
        keyed.beside(story).await;
        let mut written = keyed.written.lock().clone();
        written.sort_by_key(|number| number % 10);
        assert!(written.is_sorted_by_key(|number| (number % 10, *number)));
    }

    #[tokio::test(start_paused = true)]
    async fn outages_beside_held_records_lose_nothing() {
        for seed in 0..10 {
            let keyed = Keyed::new(World::of(0..100).with_faults(seed), &[23]);
            keyed.world.0.lock().is_feed = seed % 2 == 0;
            let story = async |_| {
                sleep(Duration::from_secs(60)).await;
                assert!(keyed.world.0.lock().acknowledged <= 23);
                keyed.failing.lock().clear();
                sleep(Duration::from_secs(60)).await;
            };
            keyed.beside(story).await;
            let mut written = keyed.written.lock().clone();
            written.sort_unstable();
            // The feed is read on after an outage, and other sources go back to the held record.
            if seed % 2 == 1 {
                written.dedup();
            }
            assert_eq!(written, (0..100).collect::<Vec<_>>(), "seed {seed}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn too_many_held_records_stop_the_source() {
        let keyed = Keyed::new(World::of((0..50_000).map(|number| number * 10)), &[0]);
        keyed.beside(async |_| sleep(Duration::from_secs(60)).await).await;
        assert!(keyed.world.0.lock().pulled < BYTES_MAX / size_of::<Record>() + 2000);
    }
}
