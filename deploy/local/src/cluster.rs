//! Starts the nodes and the gateway of a local cluster and stops them in order. `nodes` has the changes in between.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use berth_gateway::Additions;
use berth_node::app;
use berth_node::entity::Registry;
use berth_node::entity::erased::Kind;
use berth_node::shard::kinds::Kinds;
use berth_shared::ids::ShardId;
use berth_shared::net::tls::PortConfig;
use berth_shared::process::cause::in_one_line;
use berth_shared::process::embedding::Host;
use berth_shared::process::open_files;
use berth_shared::progress::Bar;
use berth_shared::seam::Seams;
use berth_shared::telemetry::{Metrics, Tracing};
use berth_shared::views::report::ReplicaReport;
use futures_util::future::{join_all, select_all};
use tokio_util::sync::CancellationToken;

use crate::access_key::AccessKey;
use crate::arguments::Arguments;
use crate::listen::{self, Listen};
use crate::nearby::{self, Addresses, Note};
use crate::nodes::{Folders, Nodes, Number};
use crate::settings::Settings;
use crate::starting;

/// Limit on the time without progress, until every shard has an owner and replicas that follow it. A start usually takes a second.
const READY_SILENCE_MAX: Duration = Duration::from_mins(1);
/// The same if the data comes from an archive, whose storage may be slow, and whose listings are not counted.
const RESTORE_SILENCE_MAX: Duration = Duration::from_hours(1);
/// Time after which a cluster with damaged files starts without being ready.
const REPAIRED_MAX: Duration = Duration::from_secs(15);
/// Interval at which nodes are polled for readiness.
const READY_PAUSE: Duration = Duration::from_millis(10);

/// Maximum number of unsettled shards that an error text describes.
const SHARDS_TOLD_MAX: usize = 3;

/// Choices of the user.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    /// The least number of nodes. Without it, a cluster keeps those that it has.
    pub(crate) nodes: Option<u16>,
    /// True if users may add, drain, kill and start nodes.
    pub(crate) has_node_routes: bool,
    /// For the gateway's ports. Nodes always listen on loopback.
    pub(crate) listen: Listen,
    /// Ports; 0 takes free ones.
    pub(crate) gateway_port: u16,
    pub(crate) admin_port: u16,
    pub(crate) node_port: u16,
    pub(crate) kinds: Registry,
    pub(crate) settings: Settings,
    pub(crate) additions: Option<Additions>,
    /// Set if a port has got its only credential from this program.
    pub(crate) key: Option<AccessKey>,
}

impl Options {
    /// A cluster on free ports of loopback.
    pub(crate) fn private(nodes: u16, kinds: Registry, settings: Settings) -> Self {
        let (nodes, listen) = (Some(nodes), Listen::LOOPBACK);
        Self {
            nodes,
            has_node_routes: false,
            listen,
            gateway_port: 0,
            admin_port: 0,
            node_port: 0,
            kinds,
            settings,
            additions: None,
            key: None,
        }
    }

    pub(crate) fn of(arguments: &Arguments, kinds: Registry, settings: Settings) -> Self {
        let Arguments { nodes, listen, gateway_port, admin_port, node_port, fixture, .. } = *arguments;
        let nodes = if fixture { Some(1) } else { nodes };
        Self {
            nodes,
            has_node_routes: !fixture,
            listen: Listen(listen),
            gateway_port,
            admin_port,
            node_port,
            kinds,
            settings,
            additions: None,
            key: None,
        }
    }

    /// Closes the gateway's ports with a key if they would be open to other machines.
    pub(crate) fn require_key(&mut self, data: &Path) -> anyhow::Result<()> {
        self.key = AccessKey::require(self.listen, &mut self.settings.gateway, data)?;
        Ok(())
    }

    /// Call it once the data folder exists.
    pub(crate) fn save_key(&self, data: &Path) {
        if let Some(Err(error)) = self.key.as_ref().map(|key| key.save(data)) {
            self.warn(&format!("cannot store the key in {}, so the next start makes another: {error}", data.display()));
        }
    }

    /// The key, if the REST API needs it.
    pub(crate) fn public_key(&self) -> Option<&AccessKey> {
        self.key.as_ref().filter(|key| key.closes_public_port)
    }

    /// Keeps the commands in the project's folder from other clusters while this one starts. Fails if it already runs.
    pub(crate) fn announce(&self, data: &Path) -> anyhow::Result<()> {
        wait_until_unlocked(data);
        if let Some(found) = nearby::read(data).filter(|found| found.is_serving) {
            bail!(
                "this project's cluster already runs at {}, so the folder {} is in use by another process. Stop that cluster first",
                found.addresses.url,
                data.display()
            );
        }

        let gateway = &self.settings.gateway;
        let url = url_of(&gateway.tls, &self.listen.at(self.gateway_port));
        let admin_url = url_of(&gateway.admin_tls, &self.listen.at(self.admin_port));
        // The start itself reports a folder that cannot be written.
        _ = Note::announce(data, &Addresses { url, admin_url });
        Ok(())
    }

    /// Warns on standard error, or in the log if that belongs to a user's program.
    fn warn(&self, text: &str) {
        match self.settings.node.host {
            Host::Berth => eprintln!("berth: {text}"),
            Host::Embedded => tracing::warn!("{text}"),
        }
    }
}

/// Waits for about two seconds at most. `kill -9` returns before its process has ended, and so before that has given up its locks.
#[expect(clippy::disallowed_methods, reason = "no runtime has started yet")]
fn wait_until_unlocked(data: &Path) {
    const LOOKS_MAX: usize = 100;
    const LOOK_PAUSE: Duration = Duration::from_millis(20);

    let is_locked = || nearby::read(data).is_some_and(|found| found.is_serving) || Folders::of(data).are_in_use();
    for _ in 0..LOOKS_MAX {
        if !is_locked() {
            return;
        }
        std::thread::sleep(LOOK_PAUSE);
    }
}

pub(crate) struct Cluster {
    nodes: Nodes,
    gateway: berth_gateway::Handle,
}

impl Cluster {
    /// Returns once every node is ready and the gateway knows the owner of every shard, or `None` if `given_up` is cancelled
    /// before. Nodes that have started are stopped again if the rest does not start.
    pub(crate) async fn start(
        options: &Options,
        data: &Path,
        seams: &Seams,
        tracing: Tracing,
        given_up: &CancellationToken,
    ) -> anyhow::Result<Option<Self>> {
        let open_files_max = match options.settings.node.host {
            Host::Berth => open_files::raise(),
            Host::Embedded => open_files::limit(),
        };
        let mut nodes = Nodes::new(options, data, seams, tracing);
        let gateway = async {
            nodes.start_all(given_up).await?;
            if given_up.is_cancelled() {
                return Ok(None);
            }
            start_gateway(options, &nodes, open_files_max, tracing, given_up).await
        };
        let gateway = gateway.await;
        if let Ok(Some(gateway)) = gateway {
            return Box::pin(Self { nodes, gateway }.grown(options, data)).await.map(Some);
        }
        match (gateway, nodes.shutdown().await) {
            (Err(error), Err(nodes)) => Err(anyhow!("{}: {nodes}", in_one_line(&*error))),
            (gateway, stopped) => gateway.and(stopped).map(|()| None),
        }
    }

    /// Adds the nodes that `--nodes` asks for beyond those of the data. They take over their shards while the cluster serves.
    async fn grown(mut self, options: &Options, data: &Path) -> anyhow::Result<Self> {
        let found = self.nodes.count();
        let wanted = options.nodes.map_or(found, usize::from);
        if wanted < found {
            let data = data.display();
            options.warn(&format!(
                "{data} has {found} nodes, so all start despite --nodes {wanted}; `berth node drain` removes one"
            ));
        }

        for _ in found..wanted {
            if let Err(error) = self.nodes.add().await {
                return self.shutdown().await.and(Err(error));
            }
        }
        Ok(self)
    }

    /// The gateway, and a future that makes the changes of nodes that users ask it for. That future never ends.
    pub(crate) fn gateway_and_changes(&mut self) -> (&berth_gateway::Handle, impl Future<Output = ()>) {
        (&self.gateway, self.nodes.follow_changes())
    }

    pub(crate) fn gateway(&self) -> &berth_gateway::Handle {
        &self.gateway
    }

    /// The kinds that are served, with those of the highest deployment.
    pub(crate) fn kinds(&self) -> Arc<Kinds> {
        self.nodes.handles().map(app::Handle::kinds).max_by_key(|kinds| kinds.id).unwrap_or_default()
    }

    /// The report of the restore with which the cluster has begun.
    pub(crate) fn later_erasures(&self) -> berth_node::archive::LaterErasures {
        self.nodes.handles().flat_map(|node| node.later_erasures().into_entities()).collect()
    }

    /// True if the cluster is a copy that was not released.
    pub(crate) fn is_held_copy(&self) -> bool {
        self.nodes.handles().any(app::Handle::is_held_copy)
    }

    /// Resolves when an error has stopped a node. [`Self::shutdown`] returns that error.
    pub(crate) async fn failed(&self) {
        select_all(self.nodes.handles().map(|node| Box::pin(node.ended()))).await;
    }

    /// The address of the REST API.
    pub(crate) fn url(&self, options: &Options) -> String {
        url_of(&options.settings.gateway.tls, self.gateway.public_address())
    }

    /// The address of the gateway's admin port.
    pub(crate) fn admin_url(&self, options: &Options) -> String {
        url_of(&options.settings.gateway.admin_tls, self.gateway.admin_address())
    }

    /// Tells the commands in the project's folder that this cluster serves, and where, until the note is dropped.
    pub(crate) fn note_addresses(&self, options: &Options, data: &Path) -> Option<Note> {
        let addresses = Addresses { url: self.url(options), admin_url: self.admin_url(options) };
        Note::write(data, &addresses).unwrap_or_else(|error| {
            options.warn(&format!("cannot note the addresses in {}, so commands need --url: {error}", data.display()));
            None
        })
    }

    /// Resolves once the nodes follow a step of the wall clock, and have run the timers that it has made due.
    pub(crate) fn follow_clock(&self) -> impl Future<Output = Vec<Option<String>>> + use<> {
        join_all(self.nodes.handles().map(app::Handle::follow_clock))
    }

    /// The text for a user once the cluster is up: addresses, kinds, data folder, and commands to try. `page` is the address of
    /// the program's own page, if it has one.
    pub(crate) fn greeting(&self, options: &Options, data: &Path, is_temporary: bool, page: Option<&str>) -> String {
        let node = &options.settings.node;
        let url = self.url(options);
        let fragment = options.public_key().map_or_default(|key| format!("/#key={}", key.in_shell()));
        let page = page.map(|address| format!("  page      http://{}{fragment}\n", listen::reachable(address)));
        let page = page.unwrap_or_default();
        let admin = self.admin_url(options);
        let nodes: Vec<_> =
            self.nodes.handles().map(|handle| url_of(&node.admin_tls, handle.admin_address())).collect();
        let nodes = nodes.join("\n            ");
        let lifetime = if is_temporary { " (removed at the end)" } else { "" };
        let newest = self.nodes.handles().max_by_key(|handle| handle.kinds().id);
        let kinds = &*newest.map_or_default(app::Handle::served);
        let count = match self.nodes.count() {
            1 => "one node".to_owned(),
            count => format!("{count} nodes"),
        };
        format!(
            "Berth is ready: {count} and a gateway in this process.

{page}  console   {console}
  docs      {docs}
  REST API  {url}{mcp}
  kinds     {kinds}
  admin     {admin} (gateway: /livez /readyz /metrics; nodes below)
            {nodes}
  data      {data}{lifetime}{key}

Try:
  {examples}

{speed}Ctrl-C stops.",
            speed =
                if cfg!(debug_assertions) { "This build is not optimized. Load tests need --release.\n" } else { "" },
            kinds = names(kinds, node.scripts.enabled),
            console = self.gateway.console_url(),
            docs = self.gateway.docs_url(),
            mcp = self.gateway.mcp_url().map_or_default(|url| format!("\n  MCP       {url}")),
            key = options.key.as_ref().map_or_default(|key| key.describe(data)),
            data = data.display(),
            examples = examples(kinds, &url, options.public_key()),
        )
    }

    /// Stops the gateway first, so that no request meets a node that is stopping. Fails if a node does, for example because it
    /// could not archive its last writes.
    pub(crate) async fn shutdown(self) -> anyhow::Result<()> {
        self.gateway.shutdown().await;
        self.nodes.shutdown().await
    }
}

pub(crate) fn url_of(tls: &PortConfig, address: &str) -> String {
    let scheme = if tls.certificate_file.is_some() { "https" } else { "http" };
    format!("{scheme}://{}", listen::reachable(address))
}

/// Lists the kinds that take commands, without those that nodes add for themselves.
fn names(kinds: &Registry, runs_scripts: bool) -> String {
    let is_removed = |kind: &dyn Kind| kind.script().is_some_and(|script| script.definition().is_removed);
    let listed = || kinds.iter().filter(|kind| !kind.name().starts_with("berth-") && !is_removed(&***kind));
    let names = listed().map(|kind| kind.name()).collect::<Vec<_>>().join(", ");
    if names.is_empty() {
        "none yet".to_owned()
    } else if !runs_scripts && listed().any(|kind| kind.script().is_some()) {
        format!("{names}\n            Those in TypeScript can only be read. To run their commands, add --scripts.")
    } else {
        names
    }
}

/// Commands that work with these kinds.
fn examples(kinds: &Registry, url: &str, key: Option<&AccessKey>) -> String {
    let header = key.map_or_default(|key| format!(" -H \"authorization: Bearer {}\"", key.in_shell()));
    // A program may have its own kind named `counter`, with other commands.
    let body = r#"{"by":1}"#;
    if kinds.get("counter").is_none_or(|counter| counter.decode("add", body.as_bytes()).is_err()) {
        return format!("curl{header} {url}/v1/kinds");
    }
    let entity = format!("{url}/v1/entities/counter/visits");
    format!(
        "curl{header} -X POST {entity}/add -H 'content-type: application/json' -d '{body}'\n  curl{header} {entity}"
    )
}

/// Starts the gateway and waits until it knows the owners of all shards and all nodes are ready. `None` if given up before.
async fn start_gateway(
    options: &Options,
    nodes: &Nodes,
    open_files_max: usize,
    tracing: Tracing,
    given_up: &CancellationToken,
) -> anyhow::Result<Option<berth_gateway::Handle>> {
    let (given, seams) = (options.settings.gateway.clone(), &nodes.seams());
    let config = berth_gateway::Config {
        listen: options.listen.at(options.gateway_port),
        admin_listen: options.listen.at(options.admin_port),
        nodes: nodes.running().map(|(number, _)| number.address()).collect(),
        connections_max: open_files::connections(given.connections_max, open_files_max),
        ..given
    };
    for warning in config.warnings() {
        options.warn(&warning);
    }
    let metrics = Metrics::new(&[("role", "gateway")])?;
    let gateway = berth_gateway::start_with(config, options.additions.clone(), seams.clone(), tracing, metrics).await;
    let gateway = gateway.context(match options.settings.node.host {
        Host::Berth => "cannot start the gateway (see --listen, --gateway-port and --admin-port)",
        Host::Embedded => "cannot start the gateway",
    })?;
    if options.has_node_routes {
        gateway.serve_nodes(nodes.link());
    }
    let all_ready = async {
        gateway.ready().await;
        // Without scripts, the entities of deployed kinds can still be read.
        while !nodes.handles().all(app::Handle::serves) {
            seams.spawner.sleep(READY_PAUSE).await;
        }
    };
    let silence_max =
        if options.settings.node.archive.wanted().is_some() { RESTORE_SILENCE_MAX } else { READY_SILENCE_MAX };
    let bar = matches!(options.settings.node.host, Host::Berth).then(|| Bar::new(seams));
    // Its error is told when all nodes are shut down.
    let ended = select_all(nodes.handles().map(|node| Box::pin(node.ended())));
    let outcome = async {
        tokio::select! {
            () = all_ready => Some(true),
            () = starting::until_stuck(nodes, silence_max, bar, seams) => Some(false),
            () = report_lasting_faults(options, nodes, seams) => Some(true),
            _ = ended => None,
        }
    };
    match given_up.run_until_cancelled(outcome).await {
        Some(Some(true)) => Ok(Some(gateway)),
        waited => {
            gateway.shutdown().await;
            match waited {
                Some(None) => bail!("the cluster did not start"),
                Some(Some(_)) => {
                    bail!(
                        "the cluster is not ready after {} s without progress: {}",
                        silence_max.as_secs(),
                        unsettled(nodes)
                    )
                }
                None => Ok(None),
            }
        }
    }
}

/// Returns if nodes still have disk faults after a while. Their sound shards can serve, and a recovery needs the admin ports.
async fn report_lasting_faults(options: &Options, nodes: &Nodes, seams: &Seams) {
    loop {
        seams.spawner.sleep(REPAIRED_MAX).await;
        let mut has_any = false;
        for (number, node) in nodes.running() {
            for fault in node.disk_faults() {
                options.warn(&format!("node {}: {fault}", number.get()));
                has_any = true;
            }
        }
        if has_any {
            return;
        }
    }
}

/// Describes the first shards that have no owner, or replicas that hear no leader or lag behind, as the nodes see them.
fn unsettled(nodes: &Nodes) -> String {
    let mut shards: BTreeMap<ShardId, Vec<(Number, ReplicaReport)>> = BTreeMap::new();
    for (number, node) in nodes.running() {
        for replica in node.report().into_iter().flat_map(|report| report.replicas) {
            shards.entry(replica.shard).or_default().push((number, replica));
        }
    }
    shards.retain(|_, replicas| {
        let applied = replicas[0].1.applied;
        !replicas.iter().any(|(_, replica)| replica.owns)
            || replicas.iter().any(|(_, replica)| replica.leader.is_none() || replica.applied != applied)
    });
    let described = shards.iter().take(SHARDS_TOLD_MAX).map(|(shard, replicas)| {
        let at = replicas.iter().map(|(number, replica)| {
            let leader = if replica.leader.is_some() { "hears a leader" } else { "hears no leader" };
            format!("{number} {leader} in term {} and has applied {}", replica.term, replica.applied)
        });
        format!("shard {shard}: {}", at.collect::<Vec<_>>().join(", "))
    });
    let told = described.collect::<Vec<_>>().join("; ");
    if told.is_empty() { "all shards have an owner, so run with --log info to see the cause".to_owned() } else { told }
}

#[cfg(test)]
mod tests {
    use berth_node::disk::DirectoryDisk;
    use berth_node::entity::kinds::Reminder;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[test]
    fn the_greeting_says_if_there_is_no_kind() {
        assert_eq!(names(&Registry::new(), true), "none yet");
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "a thread plays the process that ends")]
    fn a_start_waits_for_an_ending_process() {
        let project = tempfile::tempdir().unwrap();
        let (data, node) = (project.path().join("data"), project.path().join("data/node-1"));
        let options = Options::private(1, Registry::new(), Settings::default());
        let start_beside = |lock: Box<dyn Send>| {
            let ending = std::thread::spawn(move || {
                std::thread::sleep(Duration::from_millis(200));
                drop(lock);
            });
            options.announce(&data).unwrap();
            DirectoryDisk::open(&node).unwrap();
            ending.join().unwrap();
        };

        start_beside(Box::new(DirectoryDisk::open(&node).unwrap()));
        let addresses = Addresses { url: "http://127.0.0.1:1".into(), admin_url: "http://127.0.0.1:2".into() };
        start_beside(Box::new(Note::write(&data, &addresses).unwrap()));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn the_cluster_serves_the_given_kinds_only() {
        let (folder, seams) = (tempfile::tempdir().unwrap(), Seams::system());
        let (kinds, mut settings) = (Registry::new().add(Reminder).unwrap(), Settings::default());
        settings.node.cluster.shards = Some(1);
        let options = Options::private(1, kinds, settings);
        let cluster = Cluster::start(&options, folder.path(), &seams, Tracing::OFF, &CancellationToken::new()).await;
        let cluster = cluster.unwrap().unwrap();
        let greeting = cluster.greeting(&options, folder.path(), false, None);
        assert!(greeting.contains("kinds     reminder\n") && !greeting.contains("counter"), "{greeting}");

        let mut stream = seams.network.connect(cluster.gateway.public_address()).await.unwrap();
        stream.write_all(b"GET /v1/kinds HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n").await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        assert!(response.contains(r#""kind":"reminder""#) && !response.contains(r#""kind":"counter""#), "{response}");
        cluster.shutdown().await.unwrap();
    }
}
