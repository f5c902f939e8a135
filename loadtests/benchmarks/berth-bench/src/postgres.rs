//! The usual alternative to Berth: a stateless axum service on one PostgreSQL server, with pooled connections and prepared
//! statements. A write is one statement, which updates the counter, inserts the event, and is answered once durable.

use std::ffi::OsStr;
use std::io::Write;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use axum::Router;
use axum::body::Bytes;
use axum::extract::{Path as Captured, State};
use axum::http::StatusCode;
use axum::http::header::{CONTENT_TYPE, HeaderName};
use axum::routing::{get, post};
use axum::serve::ListenerExt;
use deadpool_postgres::tokio_postgres::{self, NoTls, Row};
use deadpool_postgres::{Manager, ManagerConfig, Pool, PoolError, RecyclingMethod};
use serde_json::{Value, json};

/// Size of the connection pool. Larger ones were slower on two cores.
const POOL: usize = 32;
const START_TIMEOUT: Duration = Duration::from_secs(30);

const TABLES: &str = "
CREATE TABLE IF NOT EXISTS counters (id text PRIMARY KEY, version bigint NOT NULL, value bigint NOT NULL);
CREATE TABLE IF NOT EXISTS events (
  id text, version bigint, at timestamptz NOT NULL DEFAULT now(), by bigint NOT NULL, PRIMARY KEY (id, version)
);";
const ADD: &str = "
WITH changed AS (
  INSERT INTO counters AS counter VALUES ($1, 1, $2)
  ON CONFLICT (id) DO UPDATE SET version = counter.version + 1, value = counter.value + excluded.value
  RETURNING id, version, value
), recorded AS (INSERT INTO events (id, version, by) SELECT id, version, $2 FROM changed)
SELECT version, value FROM changed";
const READ: &str = "SELECT version, value FROM counters WHERE id = $1";

/// A PostgreSQL server.
pub(crate) struct Database {
    server: Child,
    data: PathBuf,
    programs: PathBuf,
    port: u16,
}

impl Database {
    /// Folder with the programs of the Debian package, which are not on the path. `None` if it is not installed.
    pub(crate) fn programs() -> Option<PathBuf> {
        let versions = std::fs::read_dir("/usr/lib/postgresql").ok()?;
        let folders = versions.filter_map(|entry| Some(entry.ok()?.path().join("bin")));
        folders.filter(|folder| folder.join("postgres").exists()).max()
    }

    /// With default settings.
    pub(crate) fn start(programs: &Path, port: u16, out: &Path) -> Result<Self> {
        Self::start_tuned(programs, port, out, "")
    }

    /// `settings` are further lines of `postgresql.conf`, which its standbys inherit.
    pub(crate) fn start_tuned(programs: &Path, port: u16, out: &Path, settings: &str) -> Result<Self> {
        Self::start_from(programs, port, out, &["initdb", "--username", "bench", "--auth", "trust"], settings)
    }

    /// Starts a standby on each of these ports. From then on, a commit waits until one of them has it on disk.
    pub(crate) fn add_standbys(&self, ports: &[u16], out: &Path) -> Result<Vec<Self>> {
        Self::wait_until_ready(&self.programs, self.port)?;
        let source = format!("--dbname=host=127.0.0.1 port={} user=bench", self.port);
        let backup = ["pg_basebackup", &source, "--write-recovery-conf", "--checkpoint=fast"];
        let standbys = ports.iter().map(|port| Self::start_from(&self.programs, *port, out, &backup, ""));
        let standbys = standbys.collect::<Result<Vec<_>>>()?;
        self.sql("ALTER SYSTEM SET synchronous_standby_names = 'ANY 1 (*)'")?;
        self.sql("SELECT pg_reload_conf()")?;
        let begun = crate::now();
        while self.sql("SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'")?
            != ports.len().to_string()
        {
            ensure!(begun.elapsed() < START_TIMEOUT, "the standbys of PostgreSQL do not follow");
            crate::pause(Duration::from_millis(100));
        }
        Ok(standbys)
    }

    /// Creates counters as the service would, but with one statement. Leaves those that exist.
    pub(crate) fn create_counters(&self, prefix: &str, count: u32) -> Result<()> {
        self.sql(&format!(
            "WITH made AS (INSERT INTO counters SELECT '{prefix}-' || n, 1, 1 FROM generate_series(0, {count} - 1) n \
             ON CONFLICT DO NOTHING RETURNING id) INSERT INTO events (id, version, by) SELECT id, 1, 1 FROM made"
        ))?;
        self.sql("VACUUM ANALYZE").map(drop)
    }

    pub(crate) fn sql(&self, statement: &str) -> Result<String> {
        self.psql("--command", statement.as_ref())
    }

    pub(crate) fn run_file(&self, file: &Path) -> Result<()> {
        self.psql("--file", file.as_os_str()).map(drop)
    }

    fn psql(&self, option: &str, value: &OsStr) -> Result<String> {
        let mut psql = Command::new(self.programs.join("psql"));
        psql.args(["--no-psqlrc", "--tuples-only", "--no-align", "--set=ON_ERROR_STOP=1", option]).arg(value);
        psql.arg(format!("host=127.0.0.1 port={} user=bench dbname=postgres", self.port));
        Ok(crate::processes::run_tool(&mut psql, "postgresql")?.trim().to_owned())
    }

    /// `maker` is the program that fills the data directory, with its arguments.
    fn start_from(programs: &Path, port: u16, out: &Path, maker: &[&str], settings: &str) -> Result<Self> {
        let data = out.join(format!("postgres-{port}"));
        std::fs::DirBuilder::new().mode(0o700).create(&data)?;
        let user = user()?;
        std::os::unix::fs::chown(&data, user, user)?;
        let run = |name: &str| {
            let mut command = Command::new(programs.join(name));
            command.stdin(Stdio::null()).current_dir(&data);
            if let Some(user) = user {
                command.uid(user).gid(user);
            }
            command
        };
        crate::processes::run_tool(run(maker[0]).args(&maker[1..]).arg("--pgdata").arg(&data), "postgresql")?;
        let mut file = std::fs::OpenOptions::new().append(true).open(data.join("postgresql.conf"))?;
        file.write_all(settings.as_bytes())?;
        let log = std::fs::File::create(out.join(format!("postgres-{port}.log")))?;
        let server = run("postgres")
            .args(["-p", &port.to_string(), "-h", "127.0.0.1", "-k", "", "-D"])
            .arg(&data)
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()
            .context("cannot start postgres")?;
        Ok(Self { server, data, programs: programs.to_owned(), port })
    }

    pub(crate) fn wait_until_ready(programs: &Path, port: u16) -> Result<()> {
        let (begun, mut probe) = (crate::now(), Command::new(programs.join("pg_isready")));
        probe.args(["--quiet", "--host", "127.0.0.1", "--username", "bench", "--dbname", "postgres"]);
        probe.args(["--port", &port.to_string()]);
        while !probe.status().context("cannot run pg_isready")?.success() {
            ensure!(begun.elapsed() < START_TIMEOUT, "PostgreSQL does not answer");
            crate::pause(Duration::from_millis(100));
        }
        Ok(())
    }

    /// The server and its child processes, except the short-lived autovacuum workers.
    pub(crate) fn processes(&self) -> Vec<u32> {
        let own = self.server.id();
        let children = std::fs::read_to_string(format!("/proc/{own}/task/{own}/children")).unwrap_or_default();
        let children = children.split_whitespace().filter_map(|id| id.parse::<u32>().ok());
        let stays = |id: &u32| {
            let title = std::fs::read_to_string(format!("/proc/{id}/cmdline")).unwrap_or_default();
            !title.contains("autovacuum worker")
        };
        std::iter::once(own).chain(children.filter(stays)).collect()
    }
}

/// User and group id for PostgreSQL, which refuses to run as root: root starts it as the package's user `postgres`.
fn user() -> Result<Option<u32>> {
    let id = |arguments: &[&str]| {
        let output = Command::new("id").args(arguments).output().context("cannot run id")?;
        String::from_utf8_lossy(&output.stdout).trim().parse::<u32>().context("there is no user `postgres`")
    };
    if id(&["-u"])? != 0 { Ok(None) } else { id(&["-u", "postgres"]).map(Some) }
}

impl Drop for Database {
    fn drop(&mut self) {
        // Its child processes exit when it is gone.
        let _ = self.server.kill();
        let _ = self.server.wait();
        let _ = std::fs::remove_dir_all(&self.data);
    }
}

/// Serves the measured part of Berth's API from the PostgreSQL at port `database`.
pub(crate) fn serve(port: u16, database: u16) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().thread_name("service").build()?;
    runtime.block_on(async {
        let pool = connect(database).await?;
        let application = Router::new()
            .route("/readyz", get(|| async {}))
            .route("/v1/entities/counter/{id}", get(read))
            .route("/v1/entities/counter/{id}/add", post(add))
            .merge(crate::families::postgres::routes())
            .merge(crate::readings::postgres::routes())
            .with_state(pool);
        #[expect(clippy::disallowed_methods, reason = "a tool beside the cluster, which no simulation runs")]
        let listener = tokio::net::TcpListener::bind(("127.0.0.1", port)).await?;
        let listener = listener.tap_io(|stream| drop(stream.set_nodelay(true)));
        Ok(axum::serve(listener, application).await?)
    })
}

async fn connect(port: u16) -> Result<Pool> {
    let mut config = tokio_postgres::Config::new();
    config.host("127.0.0.1").port(port).user("bench").dbname("postgres");
    let recycling = ManagerConfig { recycling_method: RecyclingMethod::Fast };
    let pool = Pool::builder(Manager::from_config(config, NoTls, recycling)).max_size(POOL).build()?;
    let begun = crate::now();
    loop {
        match pool.get().await {
            Ok(client) => {
                client.batch_execute(TABLES).await?;
                client.batch_execute(crate::families::postgres::TABLES).await?;
                client.batch_execute(crate::readings::postgres::TABLES).await?;
                break;
            }
            Err(error) if begun.elapsed() > START_TIMEOUT => return Err(error).context("PostgreSQL does not answer"),
            Err(_) => crate::pause(Duration::from_millis(100)),
        }
    }
    Ok(pool)
}

async fn add(State(pool): State<Pool>, Captured(id): Captured<String>, body: Bytes) -> Answer {
    let refused = || (StatusCode::BAD_REQUEST, "the body has no whole number `by`".to_owned());
    let body: Value = serde_json::from_slice(&body).map_err(|_| refused())?;
    let by = body["by"].as_i64().ok_or_else(refused)?;
    let client = pool.get().await.map_err(failed)?;
    let statement = client.prepare_cached(ADD).await.map_err(failed)?;
    let row = client.query_one(&statement, &[&id, &by]).await.map_err(failed)?;
    Ok(answer(&id, &row))
}

async fn read(State(pool): State<Pool>, Captured(id): Captured<String>) -> Answer {
    let client = pool.get().await.map_err(failed)?;
    let statement = client.prepare_cached(READ).await.map_err(failed)?;
    let row = client.query_opt(&statement, &[&id]).await.map_err(failed)?;
    row.map(|row| answer(&id, &row)).ok_or((StatusCode::NOT_FOUND, "there is no such counter".to_owned()))
}

pub(crate) type Json = ([(HeaderName, &'static str); 1], String);
pub(crate) type Answer = Result<Json, (StatusCode, String)>;

fn answer(id: &str, row: &Row) -> Json {
    let (version, value): (i64, i64) = (row.get(0), row.get(1));
    let json = json!({ "kind": "counter", "id": id, "version": version, "state": { "value": value } });
    ([(CONTENT_TYPE, "application/json")], json.to_string())
}

pub(crate) fn failed(error: impl Into<PoolError>) -> (StatusCode, String) {
    (StatusCode::SERVICE_UNAVAILABLE, error.into().to_string())
}
