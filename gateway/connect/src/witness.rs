//! What a flow remembers in Berth about another system, so that it notices when that system was restored or replaced. It is an
//! entity below `berth-import/FLOW/`. A flow that may not write there remembers only while its process runs, and warns.

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::driver::{Context, Error};
use crate::files::store::{self, KIND, Store};

pub(crate) struct Witness<T> {
    store: Store,
    flow: String,
    known: T,
    is_durable: bool,
}

impl<T: Default + PartialEq + Serialize + DeserializeOwned> Witness<T> {
    /// `role` and the name of the flow's `source` select the entity.
    pub(crate) fn new(context: &Context, role: &str, source: &str) -> Self {
        let (flow, source) = (context.flow.clone(), blake3::hash(source.as_bytes()).to_hex());
        let store = Store::new(&context.client, &format!("{flow}/{role}/{}", &source[..16]));
        Self { store, flow, known: T::default(), is_durable: true }
    }

    /// What was last loaded or saved.
    pub(crate) fn known(&self) -> &T {
        &self.known
    }

    /// False once Berth has refused to keep it.
    pub(crate) fn is_durable(&self) -> bool {
        self.is_durable
    }

    pub(crate) async fn load(&mut self) -> Result<(), Error> {
        if self.is_durable {
            match self.store.load().await {
                Ok(known) => self.known = known.unwrap_or_default(),
                Err(error) => self.tolerate(error)?,
            }
        }
        Ok(())
    }

    /// Fails with [`Error::Fenced`] if another process has saved since the last load.
    pub(crate) async fn save(&mut self, known: T) -> Result<(), Error> {
        if self.is_durable
            && known != self.known
            && let Err(error) = self.store.save_numbered(&known).await
        {
            self.tolerate(error)?;
        }
        self.known = known;
        Ok(())
    }

    fn tolerate(&mut self, error: store::Error) -> Result<(), Error> {
        match error {
            error if error.is_unavailable() => {
                let flow = &self.flow;
                tracing::warn!(
                    flow,
                    "the flow cannot tell whether its database is shared with another Berth cluster, or was restored while the \
                     flow was stopped; that needs the role write:{KIND}:{flow}/"
                );
                self.is_durable = false;
                Ok(())
            }
            store::Error::Fenced => Err(Error::Fenced),
            error @ store::Error::Foreign(_) => Err(Error::Fatal(error.to_string())),
            error => Err(Error::Outage(error.to_string())),
        }
    }
}

/// 32 random hexadecimal digits.
pub(crate) fn random_name() -> String {
    format!("{:032x}", rand::random::<u128>())
}

/// The context of a flow whose Berth refuses every request for lack of a role.
#[cfg(test)]
pub(crate) fn forbidden_context() -> Context {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let client = berth_client::Client::new(format!("http://{}", listener.local_addr().unwrap())).unwrap();
    let refusal =
        (http::StatusCode::FORBIDDEN, [("content-type", "application/problem+json")], r#"{"code":"forbidden"}"#);
    let berth = axum::Router::new().fallback(move || async move { refusal });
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
