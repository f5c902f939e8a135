//! The commands of `device.js` on PostgreSQL, under the same paths. It must not depend on Berth.
//!
//! A reading is one prepared statement, which inserts it unless its number is known, and then updates four rows of sums. A row lock
//! lasts until a standby has the commit, so each backend has its own rows for a site. A read adds those up.

use std::sync::LazyLock;

use axum::Router;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, StatusCode};
use axum::routing::post;
use deadpool_postgres::Pool;
use serde_json::Value;

use crate::postgres::{Answer, failed};

/// All indexes stay in memory, and checkpoints are rare.
pub(super) const SETTINGS: &str = "shared_buffers = 1GB\nmax_wal_size = 4GB\ncheckpoint_timeout = 30min\n";

/// The `part` of a device is its site, and that of a site is a backend. With the free space, an update changes no index.
pub(crate) const TABLES: &str = "
CREATE TABLE IF NOT EXISTS devices (id bigint PRIMARY KEY, site bigint NOT NULL);
CREATE TABLE IF NOT EXISTS readings (
  device bigint, number bigint, at_millis bigint NOT NULL, wh bigint NOT NULL, watts bigint NOT NULL, PRIMARY KEY (device, number)
);
CREATE TABLE IF NOT EXISTS device_sums (
  period_millis bigint, start_millis bigint, subject bigint, part bigint, readings bigint, last_millis bigint,
  wh_sum bigint, wh_min bigint, wh_max bigint, wh_last bigint, watts_sum bigint, watts_min bigint, watts_max bigint, watts_last bigint,
  PRIMARY KEY (period_millis, start_millis, subject, part)
) WITH (fillfactor = 70);
CREATE TABLE IF NOT EXISTS site_sums (LIKE device_sums INCLUDING ALL) WITH (fillfactor = 70);";
const INSTALL: &str = "INSERT INTO devices VALUES ($1, $2) ON CONFLICT (id) DO UPDATE SET site = excluded.site";

static REPORT: LazyLock<String> = LazyLock::new(|| {
    format!(
        "WITH inserted AS (
           INSERT INTO readings VALUES ($1, $2, $3, $4, $5) ON CONFLICT DO NOTHING RETURNING *
         ), placed AS (
           SELECT inserted.*, site, period_millis, at_millis - at_millis % period_millis AS start_millis
           FROM inserted JOIN devices ON id = device CROSS JOIN (VALUES (60000), (3600000)) AS periods (period_millis)
         ), of_device AS ({})
         {}",
        add_to("device_sums", "device, site"),
        add_to("site_sums", "site, pg_backend_pid()"),
    )
});

type Refusal = (StatusCode, String);

pub(crate) fn routes() -> Router<Pool> {
    Router::new()
        .route("/v1/entities/device/{id}/install", post(install))
        .route("/v1/entities/device/{id}/report", post(report))
}

async fn install(State(pool): State<Pool>, Path(id): Path<i64>, body: Bytes) -> Answer {
    let body: Value = serde_json::from_slice(&body).unwrap_or_default();
    let site = field(&body, "site")?;

    let client = pool.get().await.map_err(failed)?;
    let statement = client.prepare_cached(INSTALL).await.map_err(failed)?;
    client.execute(&statement, &[&id, &site]).await.map_err(failed)?;
    Ok(([(CONTENT_TYPE, "application/json")], "{}".to_owned()))
}

async fn report(State(pool): State<Pool>, Path(id): Path<i64>, headers: HeaderMap, body: Bytes) -> Answer {
    let number = sequence_number(&headers).ok_or_else(|| invalid("Berth-Sequence has no number, as in device;n=17"))?;
    let body: Value = serde_json::from_slice(&body).unwrap_or_default();
    let at_millis = field(&body, "at")?;
    let wh = field(&body, "wh")?;
    let watts = field(&body, "watts")?;

    let client = pool.get().await.map_err(failed)?;
    let statement = client.prepare_cached(REPORT.as_str()).await.map_err(failed)?;
    client.execute(&statement, &[&id, &number, &at_millis, &wh, &watts]).await.map_err(failed)?;
    Ok(([(CONTENT_TYPE, "application/json")], "{}".to_owned()))
}

/// The statement that adds the rows of `placed` to a table of sums. `key` has the values of `subject` and `part`.
fn add_to(table: &str, key: &str) -> String {
    let changes = ["wh", "watts"].map(|name| {
        format!(
            "{name}_sum = sums.{name}_sum + excluded.{name}_sum,
             {name}_min = least(sums.{name}_min, excluded.{name}_min),
             {name}_max = greatest(sums.{name}_max, excluded.{name}_max),
             {name}_last = CASE WHEN excluded.last_millis < sums.last_millis THEN sums.{name}_last ELSE excluded.{name}_last END"
        )
    });
    format!(
        "INSERT INTO {table} AS sums
         SELECT period_millis, start_millis, {key}, 1, at_millis, wh, wh, wh, wh, watts, watts, watts, watts FROM placed
         ON CONFLICT (period_millis, start_millis, subject, part) DO UPDATE
         SET readings = sums.readings + 1, last_millis = greatest(sums.last_millis, excluded.last_millis), {}",
        changes.join(", ")
    )
}

fn sequence_number(headers: &HeaderMap) -> Option<i64> {
    let header = headers.get("berth-sequence")?.to_str().ok()?;
    header.split(';').find_map(|part| part.strip_prefix("n="))?.parse().ok()
}

fn field(body: &Value, name: &str) -> Result<i64, Refusal> {
    body[name].as_i64().ok_or_else(|| invalid(&format!("the body has no whole number `{name}`")))
}

fn invalid(cause: &str) -> Refusal {
    (StatusCode::BAD_REQUEST, cause.to_owned())
}
