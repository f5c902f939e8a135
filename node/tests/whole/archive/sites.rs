//! Clusters that share nothing but an archive. Each has its own network and runtime, so that it can be frozen or killed at any
//! moment. They take turns to run, a second at a time.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use berth_node::archive::{Incomplete, Latest, NotLatest, planted};
use berth_shared::seam::{BootInstant, Clock};
use tokio::runtime::Runtime;

use super::elections::{PAUSE, Pause};
use super::routed::{Routed, key, restored_histories};
use super::*;

pub(super) const DOCUMENTS: u64 = 8;

/// The values that each document has had since its last erasure. No value is written twice.
pub(super) type Content = BTreeMap<u64, Vec<u64>>;

#[derive(Clone)]
pub(super) struct Snapshot {
    disks: Vec<SimulatedDisk>,
    pub(super) content: Content,
}

pub(super) struct Site {
    pub(super) data: Snapshot,
    process: Option<Process>,
    is_frozen: bool,
}

pub(super) struct Sites {
    pub(super) archive: TempDir,
    pub(super) all: Vec<Site>,
    pub(super) config: Config,
    pub(super) now_micros: u64,
    /// The last value or seed.
    number: u64,
}

struct Process {
    nodes: Vec<app::Handle>,
    clock: Arc<SkippingClock>,
    seams: Seams,
    runtime: Runtime,
}

/// Adds the time in which its runtime has not run.
#[derive(Debug)]
struct SkippingClock {
    own: Arc<dyn Clock>,
    skipped_micros: AtomicU64,
}

impl Clock for SkippingClock {
    fn now(&self) -> BootInstant {
        self.own.now() + Duration::from_micros(self.skipped_micros.load(Ordering::Relaxed))
    }

    fn wall_micros(&self) -> u64 {
        self.own.wall_micros() + self.skipped_micros.load(Ordering::Relaxed)
    }
}

impl Process {
    fn new(seed: u64) -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
        let seams = runtime.block_on(async { Seams::simulated(seed) });
        let clock = Arc::new(SkippingClock { own: seams.clock.clone(), skipped_micros: AtomicU64::new(0) });
        Self { nodes: Vec::new(), seams: Seams { clock: clock.clone(), ..seams }, clock, runtime }
    }

    fn now_micros(&self) -> u64 {
        self.runtime.block_on(async { self.clock.wall_micros() })
    }

    fn skip_to(&self, micros: u64) {
        self.clock.skipped_micros.fetch_add(micros.saturating_sub(self.now_micros()), Ordering::Relaxed);
    }
}

impl Snapshot {
    pub(super) fn copy(&self) -> Self {
        Self { disks: self.disks.iter().map(SimulatedDisk::process_killed).collect(), content: self.content.clone() }
    }
}

impl Site {
    pub(super) fn runs(&self) -> bool {
        self.process.is_some() && !self.is_frozen
    }
}

impl Sites {
    /// Site 0 runs, and has archived a value of each document.
    pub(super) fn new(nodes: u16) -> Self {
        let archive = tempfile::tempdir().unwrap();
        let mut config = config("site", nodes, SHARDS, archive.path());
        config.archive.interval.0 = Duration::from_secs(1);
        let mut sites = Self { archive, all: Vec::new(), config, now_micros: 0, number: 0 };
        sites.restore(Content::new());
        sites.write(0, 0..DOCUMENTS);
        sites
    }

    /// Starts a site on empty disks, which is expected to get this content.
    pub(super) fn restore(&mut self, content: Content) -> usize {
        let disks = self.config.cluster.seeds.iter().map(|_| SimulatedDisk::new()).collect();
        self.start_clone(&Snapshot { disks, content })
    }

    /// Starts an empty site without an archive, and restarts it with the archive of the others.
    pub(super) fn start_empty(&mut self) -> usize {
        let url = self.config.archive.url.take();
        let place = self.restore(Content::new());
        self.config.archive.url = url;
        self.restart(place);
        place
    }

    pub(super) fn start_clone(&mut self, snapshot: &Snapshot) -> usize {
        self.all.push(Site { data: snapshot.copy(), process: None, is_frozen: false });
        self.resume(self.all.len() - 1);
        self.all.len() - 1
    }

    /// Thaws a site, or starts it.
    pub(super) fn resume(&mut self, place: usize) {
        self.number += 1;
        let (site, config) = (&mut self.all[place], &self.config);
        let process = site.process.get_or_insert_with(|| Process::new(self.number));
        process.skip_to(self.now_micros);
        site.is_frozen = false;

        let (Process { nodes, seams, runtime, .. }, disks) = (process, &site.data.disks);
        runtime.block_on(async {
            for (address, disk) in config.cluster.seeds.iter().zip(disks).skip(nodes.len()) {
                nodes.push(start(config, address, disk, seams).await);
            }
            settle(&nodes.iter().collect::<Vec<_>>(), SHARDS, seams).await;
        });
        self.pass(4);
    }

    /// Restarts a site, one of whose nodes stands still during its request with this number. Returns whether one has.
    pub(super) fn restart_with_election(&mut self, place: usize, request: usize) -> bool {
        self.kill(place);
        self.number += 1;
        let (site, config, pause) = (&mut self.all[place], &self.config, Pause::default());
        let process = site.process.insert(Process::new(self.number));
        process.skip_to(self.now_micros);
        site.is_frozen = false;

        let (Process { nodes, seams, runtime, .. }, addresses) = (process, &config.cluster.seeds);
        let own_seams = pause.at_request(request, addresses, seams);
        runtime.block_on(async {
            for ((address, disk), seams) in addresses.iter().zip(&site.data.disks).zip(&own_seams) {
                nodes.push(start(config, address, disk, seams).await);
            }
        });
        self.pass(8);
        planted::delay_requests(None);
        self.pass(PAUSE.as_secs());
        self.resume(place);
        pause.has_happened()
    }

    /// Copies the archive as tools do, which list the objects first and read them later, while the site takes writes. Then all
    /// sites stop, and this one starts with the copy.
    pub(super) fn move_archive(&mut self, place: usize) {
        let (listed, copy) = (files_in(self.archive.path()), tempfile::tempdir().unwrap());
        self.write(place, 0..DOCUMENTS);
        for file in listed.iter().filter(|file| file.exists()) {
            let target = copy.path().join(file.strip_prefix(self.archive.path()).unwrap());
            std::fs::create_dir_all(target.parent().unwrap()).unwrap();
            std::fs::copy(file, target).unwrap();
        }

        (0..self.all.len()).for_each(|place| self.kill(place));
        self.config.archive.url = Some(copy.path().display().to_string());
        self.archive = copy;
        self.resume(place);
    }

    /// Moves the clocks of all sites on.
    pub(super) fn skip(&mut self, time: Duration) {
        self.now_micros += time.as_micros() as u64;
        for process in self.all.iter().filter(|site| site.runs()).filter_map(|site| site.process.as_ref()) {
            process.skip_to(self.now_micros);
        }
    }

    /// Returns once the site has begun and ended a check, and has had the time to mend what is missing.
    pub(super) fn await_check(&mut self, place: usize) {
        self.skip(Duration::from_secs(600));
        self.pass(4);
        self.write(place, [0]);
        self.pass(4);
    }

    /// Lets enough time pass for the site to notice that later.
    pub(super) fn freeze(&mut self, place: usize) {
        self.all[place].is_frozen = true;
        self.pass(12);
    }

    pub(super) fn kill(&mut self, place: usize) {
        let site = &mut self.all[place];
        site.data = site.data.copy();
        site.process = None;
    }

    pub(super) fn pass(&mut self, seconds: u64) {
        let running = || self.all.iter().filter(|site| site.runs()).filter_map(|site| site.process.as_ref());
        let mut now_micros = running().map(Process::now_micros).fold(self.now_micros, u64::max);
        for _ in 0..seconds {
            now_micros += 1_000_000;
            for process in running() {
                let left = Duration::from_micros(now_micros.saturating_sub(process.now_micros()));
                process.runtime.block_on(async { process.seams.spawner.sleep(left).await });
            }
        }
        self.now_micros = now_micros;
    }

    /// Gives these documents new values, and leaves time to archive them.
    pub(super) fn write(&mut self, place: usize, documents: impl IntoIterator<Item = u64>) {
        for document in documents {
            let value = self.command(place, document, "put");
            self.all[place].data.content.entry(document).or_default().push(value);
        }
        self.pass(4);
    }

    /// Returns the erased values.
    pub(super) fn erase(&mut self, place: usize, document: u64) -> Vec<u64> {
        let Some(values) = self.all[place].data.content.remove(&document) else { return Vec::new() };
        self.command(place, document, "erase");
        self.pass(4);
        values
    }

    /// The first node's view of the cluster, with its findings.
    pub(super) fn view(&self, place: usize) -> String {
        let Process { nodes, seams, runtime, .. } = self.all[place].process.as_ref().unwrap();
        runtime.block_on(get(seams, nodes[0].admin_address(), "/v1/cluster")).text().to_owned()
    }

    /// The value of a metric on each node.
    pub(super) fn metric(&self, place: usize, name: &str) -> Vec<f64> {
        let Process { nodes, seams, runtime, .. } = self.all[place].process.as_ref().unwrap();
        runtime.block_on(metric(nodes, name, "", seams))
    }

    /// The time up to which the site reports that it can be restored.
    pub(super) fn restorable_micros(&self, place: usize) -> u64 {
        let seconds = self.metric(place, "berth_node_archive_restorable_timestamp_seconds");
        Duration::from_secs_f64(seconds.into_iter().fold(f64::MAX, f64::min)).as_micros() as u64
    }

    /// True if that time is after the site's last write.
    pub(super) fn is_restorable(&self, place: usize) -> bool {
        self.restorable_micros(place) + 3_000_000 > self.now_micros
    }

    /// The end of the URL of the history that `latest` reads.
    pub(super) fn latest(&self) -> String {
        let Process { runtime, seams, .. } = Process::new(0);
        let archive = runtime.block_on(open(self.archive.path(), KeyFiles::default(), &seams));
        let source = runtime.block_on(Source::find(&archive, Request::default())).unwrap().unwrap();
        format!("{}/{:016x}", source.cluster(), source.later_timeline().unwrap_or(0))
    }

    pub(super) fn check_choice(&self, path: &str) -> Result<Latest, NotLatest> {
        let Process { runtime, seams, .. } = Process::new(0);
        let named = runtime.block_on(open(&self.archive.path().join(path), KeyFiles::default(), &seams));
        runtime.block_on(berth_node::archive::check_choice(&named))
    }

    /// What a restore yields, if this path is added to the archive's URL.
    pub(super) fn restored(&self, path: &str, until_micros: Option<u64>) -> Result<Content, String> {
        let (reader, url) = (Process::new(0), self.archive.path().join(path));
        let keys: Vec<_> = (0..DOCUMENTS).map(|document| key("document", &document.to_string())).collect();
        let request = Request { until_micros, ..Request::default() };
        let (histories, _) = reader.runtime.block_on(restored_histories(&url, request, keys.iter(), &reader.seams))?;

        let mut content = Content::new();
        for (document, key) in (0..).zip(&keys) {
            for (_, data) in &histories[key] {
                if let Some(value) = String::from_utf8_lossy(data).split('#').nth(1) {
                    content.entry(document).or_default().push(value.parse().unwrap());
                }
            }
        }
        Ok(content)
    }

    pub(super) fn choose(&mut self, path: &str) {
        self.try_to_choose(path, true).unwrap();
        self.pass(8);
    }

    pub(super) fn try_to_choose(&self, path: &str, is_confirmed: bool) -> Result<String, Incomplete> {
        let Process { runtime, seams, .. } = Process::new(0);
        let named = runtime.block_on(open(&self.archive.path().join(path), KeyFiles::default(), &seams));
        runtime.block_on(berth_node::archive::choose(&named, is_confirmed))
    }

    /// Runs the maintenance of all clusters, as it would be this much later.
    pub(super) fn maintain(&self, later: Duration) {
        let Process { runtime, seams, .. } = Process::new(self.number + later.as_secs());
        let archive = runtime.block_on(open(self.archive.path(), KeyFiles::default(), &seams));
        for cluster in clusters(self.archive.path()) {
            let (now_micros, keep) = (self.now_micros + later.as_micros() as u64, self.config.archive.keep.0);
            runtime.block_on(berth_node::archive::maintain(&archive, cluster, now_micros, keep)).unwrap();
        }
    }

    fn command(&mut self, place: usize, document: u64, command: &str) -> u64 {
        self.number += 1;
        let (id, number) = (document.to_string(), self.number.to_string());
        let body = if command == "put" { format!("{{\"value\":\"#{number}#\"}}") } else { String::new() };
        let Process { nodes, seams, runtime, .. } = self.all[place].process.as_ref().unwrap();
        runtime.block_on(Routed { nodes, seams }.run(Call::new("document", &id, command, &body, &number)));
        self.number
    }
}
