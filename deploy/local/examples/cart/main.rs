//! Shopping carts for visitors who have not signed in. A cookie names the session, and `POST /cart/items` adds to its cart through
//! either of two gateways. The program owns its `main`, and starts a node and the gateways in it.

use std::collections::BTreeMap;

use axum::extract::Request;
use axum::http::header::{CONTENT_TYPE, COOKIE, SET_COOKIE};
use axum::http::{HeaderValue, StatusCode};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use berth_gateway::{Additions, Caller, Gateway, Refusal, User};
use berth_node::Node;
use berth_node::entity::{Allow, Context, Decision, Entity, Registry, Who};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::prelude::*;

pub(crate) struct Cart;

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct State {
    items: BTreeMap<String, u64>,
}

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Item {
    #[schemars(length(min = 1, max = 40))]
    sku: String,
    #[schemars(range(min = 1, max = 99))]
    quantity: u32,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Command {
    Add(Item),
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Event {
    Added(Item),
}

impl Entity for Cart {
    const KIND: &'static str = "cart";
    /// A user reaches only the cart whose id is that user's name, through our route and through Berth's own.
    const ACCESS: &'static [Allow] = &[Allow::run(&["add"], Who::Id), Allow::read(Who::Id)];
    const SHOWN_STATE: &'static [&'static str] = &["items"];
    type State = State;
    type Command = Command;
    type Event = Event;
    type Reply = ();
    type Rejection = std::convert::Infallible;

    fn decide(&self, _: &State, command: &Command, _: &Context<'_>) -> Result<Decision<Event>, Self::Rejection> {
        let Command::Add(item) = command;
        Ok(Decision::event(Event::Added(item.clone())))
    }

    fn evolve(state: &mut State, Event::Added(item): &Event) {
        *state.items.entry(item.sku.clone()).or_default() += u64::from(item.quantity);
    }
}

/// Turns the cookie into a user, and gives a new visitor one. The user's name is a hash of the cookie, so every gateway finds the same
/// without a table of sessions, and no event or log reveals the cookie.
#[expect(clippy::disallowed_methods, reason = "Berth's rule about randomness is not for its users")]
async fn session(mut request: Request, next: Next) -> Result<Response, Refusal> {
    let lines = request.headers().get_all(COOKIE).iter().filter_map(|line| line.to_str().ok());
    let sent = lines.flat_map(|line| line.split(';')).find_map(|cookie| cookie.trim().strip_prefix("session="));
    let sent = sent.filter(|secret| secret.len() == 32).map(str::to_owned);
    let secret = sent.clone().unwrap_or_else(|| format!("{:032x}", rand::random::<u128>()));

    request.extensions_mut().insert(User::new(&blake3::hash(secret.as_bytes()).to_hex())?);
    let mut response = next.run(request).await;

    // Behind TLS, add `Secure`.
    let cookie = HeaderValue::try_from(format!("session={secret}; Path=/; HttpOnly; SameSite=Lax"));
    if let (None, Ok(cookie)) = (sent, cookie) {
        response.headers_mut().append(SET_COOKIE, cookie);
    }
    Ok(response)
}

/// With axum's default features, `Json<Item>` would parse the body.
async fn add_item(caller: Caller, body: String) -> Result<Response, Refusal> {
    let item = match serde_json::from_str(&body) {
        Ok(item) => item,
        Err(error) => return Ok((StatusCode::BAD_REQUEST, error.to_string()).into_response()),
    };
    let outcome = caller.of::<Cart>(caller.name()).send(Command::Add(item)).await?;
    Ok(([(CONTENT_TYPE, "application/json")], serde_json::json!(outcome.state).to_string()).into_response())
}

pub(crate) fn additions() -> Additions {
    Additions::new(axum::Router::new().route("/cart/items", post(add_item))).layer(middleware::from_fn(session))
}

/// In production, the node and each gateway are processes of their own, and the gateways need the table `auth`.
#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let log = tracing_subscriber::fmt::layer().with_filter(EnvFilter::new("warn,openraft=error"));
    let export = berth_node::Export::start("cart").await?;
    tracing_subscriber::registry().with(log).with(export.layer()).init();

    let node = Node::builder(Registry::new().add(Cart)?)
        .config("cluster = { replicas = 1, leave_on_sigterm = false }")
        .start()
        .await?;
    let gateway = |public: u16, admin: u16| {
        let config = format!(
            "listen = '127.0.0.1:{public}'\nadmin_listen = '127.0.0.1:{admin}'\nnodes = ['{}']",
            node.address()
        );
        Gateway::builder().config(config).additions(additions()).start()
    };
    let (one, other) = (gateway(8080, 8090).await?, gateway(8081, 8091).await?);
    node.ready().await?;
    println!("Serving at http://{} and http://{}. Ctrl-C stops.", one.address(), other.address());

    // The gateways stop first, so that their last requests still reach the node.
    let stop = async {
        drop(tokio::signal::ctrl_c().await);
        tokio::join!(one.shutdown(), other.shutdown());
    };
    let ended = node.run_until(stop).await;
    export.shutdown().await;
    Ok(ended?)
}
