//! The commands of `kinds.js` on PostgreSQL, under the same paths. Each is one prepared statement that updates the rows and inserts
//! their events, so no lock is held across a round trip. It must not depend on Berth.

use axum::Router;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::routing::post;
use deadpool_postgres::Pool;
use serde_json::{Value, json};

use crate::postgres::{Answer, failed};

pub(crate) const TABLES: &str = "
CREATE TABLE IF NOT EXISTS orgs (id text PRIMARY KEY, version bigint NOT NULL, credits bigint NOT NULL);
CREATE TABLE IF NOT EXISTS projects (id text PRIMARY KEY, version bigint NOT NULL, last bigint NOT NULL);
CREATE TABLE IF NOT EXISTS issues (id text PRIMARY KEY, version bigint NOT NULL, number bigint NOT NULL);
CREATE TABLE IF NOT EXISTS changes (
  id text, version bigint, at timestamptz NOT NULL DEFAULT now(), value bigint NOT NULL, PRIMARY KEY (id, version)
);";
const ADD: &str = "INSERT INTO orgs VALUES ($1, 1, $2) RETURNING version, credits";
const COUNT: &str = "
WITH changed AS (
  INSERT INTO issues AS issue VALUES ($1, 1, $2)
  ON CONFLICT (id) DO UPDATE SET version = issue.version + 1, number = issue.number + excluded.number
  RETURNING id, version, number
), recorded AS (INSERT INTO changes (id, version, value) SELECT * FROM changed)
SELECT version, number FROM changed";
/// Each step takes its row from the one before, so nothing changes without a credit, and locks are taken in one order.
const NUMBER: &str = "
WITH paid AS (
  UPDATE orgs SET version = version + 1, credits = credits - $2 WHERE id = split_part($1, '/', 1) AND credits >= $2
  RETURNING id, version, credits
), taken AS (
  INSERT INTO projects AS project SELECT id || '/main', 1, 1 FROM paid
  ON CONFLICT (id) DO UPDATE SET version = project.version + 1, last = project.last + 1
  RETURNING id, version, last
), changed AS (
  INSERT INTO issues AS issue SELECT $1, 1, last FROM taken
  ON CONFLICT (id) DO UPDATE SET version = issue.version + 1, number = excluded.number
  RETURNING id, version, number
), recorded AS (
  INSERT INTO changes (id, version, value) SELECT * FROM paid UNION ALL SELECT * FROM taken UNION ALL SELECT * FROM changed
)
SELECT version, number FROM changed";

pub(crate) fn routes() -> Router<Pool> {
    let of_issue = |statement: &'static str| {
        post(move |State(pool): State<Pool>, Path((org, id)): Path<(String, String)>, body: Bytes| {
            run(pool, statement, format!("{org}/{id}"), body)
        })
    };
    let add = |State(pool): State<Pool>, Path(id): Path<String>, body: Bytes| run(pool, ADD, id, body);
    Router::new()
        .route("/v1/entities/org/{id}/add", post(add))
        .route("/v1/entities/org.issue/{org}/{id}/count", of_issue(COUNT))
        .route("/v1/entities/org.issue/{org}/{id}/number", of_issue(NUMBER))
}

async fn run(pool: Pool, statement: &'static str, id: String, body: Bytes) -> Answer {
    let by = serde_json::from_slice::<Value>(&body).ok().and_then(|body| body["by"].as_i64());
    let by = by.ok_or_else(|| (StatusCode::BAD_REQUEST, "the body has no whole number `by`".to_owned()))?;
    let client = pool.get().await.map_err(failed)?;
    let statement = client.prepare_cached(statement).await.map_err(failed)?;
    let row = client.query_opt(&statement, &[&id, &by]).await.map_err(failed)?;
    let row = row.ok_or_else(|| (StatusCode::UNPROCESSABLE_ENTITY, "no-credit".to_owned()))?;
    let (version, number): (i64, i64) = (row.get(0), row.get(1));
    let json = json!({ "id": id, "version": version, "state": { "number": number } });
    Ok(([(CONTENT_TYPE, "application/json")], json.to_string()))
}
