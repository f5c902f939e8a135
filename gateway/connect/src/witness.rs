//! What a flow remembers in Berth about another system, so that it notices when that system was restored or replaced. It is an
//! entity below `berth-import/FLOW/`.

use std::time::Duration;

use berth_client::{Client, Code};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;

use crate::driver::{Context, Error, Invalid, Unfit};
use crate::files::store::{KIND, Store};
use crate::run::UNREACHED_VERSION;

const PROBE_DEADLINE: Duration = Duration::from_secs(3);

pub(crate) struct Witness<T> {
    store: Store,
    known: T,
}

impl<T: Default + PartialEq + Serialize + DeserializeOwned> Witness<T> {
    /// `role` and the name of the flow's `source` select the entity.
    pub(crate) fn new(context: &Context, role: &str, source: &str) -> Self {
        let source = blake3::hash(source.as_bytes()).to_hex();
        let store = Store::new(&context.client, &format!("{}/{role}/{}", context.flow, &source[..16]));
        Self { store, known: T::default() }
    }

    /// What was last loaded or saved.
    pub(crate) fn known(&self) -> &T {
        &self.known
    }

    pub(crate) async fn load(&mut self) -> Result<(), Error> {
        self.known = self.store.load().await?.unwrap_or_default();
        Ok(())
    }

    /// Fails with [`Error::Fenced`] if another process has saved since the last load.
    pub(crate) async fn save(&mut self, known: T) -> Result<(), Error> {
        if known != self.known {
            self.store.save_numbered(&known).await?;
        }
        self.known = known;
        Ok(())
    }
}

/// Asks Berth whether the flow may keep its witnesses, and its other entities below `berth-import/FLOW/`.
pub(crate) async fn check_role(client: &Client, flow: &str) -> Result<(), Unfit> {
    let probe = client.entity(KIND, format!("{flow}/lineage")).execute("store", json!({ "ledger": null }));
    let Err(error) = probe.if_version(UNREACHED_VERSION).deadline(PROBE_DEADLINE).await else { return Ok(()) };
    let remedy = match error.code() {
        Some(Code::VersionMismatch | Code::NotFound | Code::Deleted) => return Ok(()),
        Some(Code::UnknownKind) => "switch on `[feed]` at Berth's nodes".to_owned(),
        Some(Code::Forbidden) => format!("give the token the role write:{KIND}:{flow}/"),
        _ => return Err(crate::feed::unfit("", &error)),
    };
    Err(Invalid::new("", format!("must keep notes in Berth, by which it notices a restore; {remedy}")).into())
}

/// 32 random hexadecimal digits.
pub(crate) fn random_name() -> String {
    format!("{:032x}", rand::random::<u128>())
}

/// The context of a flow whose Berth keeps only ledgers, and fences nobody.
#[cfg(test)]
pub(crate) fn context_with_ledgers() -> Context {
    use http::header::CONTENT_TYPE;
    use http::{StatusCode, Uri};
    use serde_json::Value;

    let ledgers = std::sync::Arc::new(parking_lot::Mutex::new(std::collections::HashMap::new()));
    let answer = move |uri: Uri, body: bytes::Bytes| {
        let path = uri.path().trim_end_matches("/store");
        let mut ledgers = ledgers.lock();
        if let Ok(body) = serde_json::from_slice::<Value>(&body) {
            ledgers.insert(path.to_owned(), json!({ "kind": KIND, "id": "", "version": 1, "state": body["ledger"] }));
        }
        std::future::ready(match ledgers.get(path) {
            Some(entity) => (StatusCode::OK, [(CONTENT_TYPE, "application/json")], entity.to_string()),
            None => (
                StatusCode::NOT_FOUND,
                [(CONTENT_TYPE, "application/problem+json")],
                r#"{"code":"not-found"}"#.to_owned(),
            ),
        })
    };

    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let client = Client::new(format!("http://{}", listener.local_addr().unwrap())).unwrap();
    let berth = axum::Router::new().fallback(answer);
    tokio::spawn(axum::serve(tokio::net::TcpListener::from_std(listener).unwrap(), berth).into_future());
    Context::new("flow", client)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use http::HeaderMap;
    use parking_lot::Mutex;

    use super::*;

    #[tokio::test]
    async fn only_the_first_save_leaves_a_key() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = berth_client::Client::new(format!("http://{}", listener.local_addr().unwrap())).unwrap();
        let requests = Arc::new(Mutex::new(Vec::new()));
        let seen = requests.clone();
        let berth = axum::Router::new().fallback(move |headers: HeaderMap| {
            let mut seen = seen.lock();
            seen.push((headers.contains_key("idempotency-key"), headers.contains_key("if-match")));
            std::future::ready(([("content-type", "application/json")], format!(r#"{{"version":{}}}"#, seen.len())))
        });
        tokio::spawn(axum::serve(listener, berth).into_future());
        let mut witness = Witness::<u64>::new(&Context::new("flow", client), "outbox", "outbox");
        for number in 1..=3 {
            witness.save(number).await.unwrap();
        }
        assert_eq!(*requests.lock(), [(true, false), (false, true), (false, true)]);
    }
}
