//! Takes the requests out of a batch's body, and divides them into chains. Pure.
//!
//! A batch is refused whole for a mistake in its own form. A mistake that a single request could also have, such as an invalid id,
//! is left to that item.

use std::collections::BTreeMap;
use std::fmt;

use berth_shared::key::EntityKey;
use berth_shared::problem::Code;
use bytes::Bytes;
use http::header::HeaderName;
use http::{Method, Request};
use http_body_util::Full;
use serde::de::{IgnoredAny, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::{ITEMS_MAX, Sort};
use crate::api::enclosed::{self, malformed};
use crate::api::path::{EVENTS, Resource};
use crate::api::prefix::Prefix;
use crate::api::query_string;
use crate::metrics::Route;
use crate::operations::header::BERTH_SESSION;
use crate::operations::problem::Problem;

pub(super) const ENTITIES: &str = "/v1/entities/";

/// One request of a batch, still without its caller.
#[derive(Debug)]
pub(super) struct Item {
    /// Its position in the batch, from 0.
    pub(super) place: usize,
    pub(super) route: Route,
    pub(super) request: Request<Full<Bytes>>,
}

/// Items that run one after the other: all of an ordered batch, all commands of one entity, or any other item alone.
pub(super) type Chain = Vec<Item>;

pub(super) struct Items {
    pub(super) chains: Vec<Chain>,
    pub(super) is_ordered: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Batch<'a> {
    #[serde(borrow, deserialize_with = "first_items")]
    requests: Vec<&'a RawValue>,
    #[serde(default)]
    ordered: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Members<'a> {
    method: String,
    path: String,
    #[serde(borrow)]
    headers: Option<&'a RawValue>,
    #[serde(borrow)]
    body: Option<&'a RawValue>,
}

/// Parses a batch. The bodies of its items share the memory of `text`.
pub(super) fn parse(sort: Sort, text: &Bytes, prefix: Option<&Prefix>) -> Result<Items, Problem> {
    let Batch { requests, ordered: is_ordered } = object(r#"a batch, {"requests":[...]},"#, text)?;
    if requests.len() > ITEMS_MAX {
        let detail = format!("a batch has at most {ITEMS_MAX} requests; send the others in another one");
        return Err(of_item(ITEMS_MAX, Problem::new(Code::TooLarge, detail)));
    }
    if is_ordered && sort == Sort::Reads {
        return Err(Problem::invalid("only a batch of commands can be ordered; leave that member out"));
    }

    let mut chains: Vec<Chain> = Vec::with_capacity(requests.len());
    let mut by_entity: BTreeMap<EntityKey, usize> = BTreeMap::new();
    for (place, json) in requests.into_iter().enumerate() {
        let request = open(json, text, prefix).map_err(|problem| of_item(place, problem))?;
        let (route, entity) = classify(sort, &request).map_err(|problem| of_item(place, problem))?;
        let item = Item { place, route, request };

        let chain = entity.map_or(chains.len(), |entity| *by_entity.entry(entity).or_insert(chains.len()));
        match chains.get_mut(if is_ordered { 0 } else { chain }) {
            Some(chain) => chain.push(item),
            None => chains.push(vec![item]),
        }
    }
    Ok(Items { chains, is_ordered })
}

fn open(json: &RawValue, text: &Bytes, prefix: Option<&Prefix>) -> Result<Request<Full<Bytes>>, Problem> {
    let members: Members<'_> = object("the request", json.get().as_bytes())?;
    // The `Location` of a creation has the prefix.
    let unprefixed = prefix.filter(|_| !members.path.starts_with(ENTITIES)).and_then(|it| it.rest_of(&members.path));
    let path = unprefixed.unwrap_or(&members.path);
    if !path.starts_with(ENTITIES) {
        return Err(Problem::invalid(format!("path must begin with {ENTITIES}")));
    }

    let (method, uri) = enclosed::request_line(&members.method, path)?;
    let headers = enclosed::headers(members.headers.map(RawValue::get), reserved)?;
    if headers.contains_key(BERTH_SESSION) {
        return Err(reserved(&BERTH_SESSION));
    }

    let body = members.body.map_or_default(|body| text.slice_ref(body.get().as_bytes()));
    let mut request = Request::new(Full::new(body));
    (*request.method_mut(), *request.uri_mut(), *request.headers_mut()) = (method, uri, headers);
    Ok(request)
}

/// Checks that a batch of this sort takes the request. Returns its route, and the entity whose order it keeps.
fn classify(sort: Sort, request: &Request<Full<Bytes>>) -> Result<(Route, Option<EntityKey>), Problem> {
    if query_string::has_any(request.uri().query(), &["until"]) {
        return Err(Problem::invalid("a batch does not wait, so send a request with until by itself"));
    }

    match (sort, request.method(), Resource::parse(request.uri().path()).ok()) {
        (Sort::Reads, &Method::GET, Some(Resource::Entity(_))) => Ok((Route::State, None)),
        (Sort::Commands, &Method::POST, Some(Resource::Command(key, command))) if command != EVENTS => {
            Ok((Route::Command, Some(key)))
        }
        (Sort::Commands, &Method::POST, Some(Resource::Listing(_))) => Ok((Route::Create, None)),
        (Sort::Commands, &Method::DELETE, Some(Resource::Entity(key))) => Ok((Route::Delete, Some(key))),
        // The item gets the refusal of its path.
        (Sort::Reads, &Method::GET, None) | (Sort::Commands, &Method::POST | &Method::DELETE, None) => {
            Ok((Route::Other, None))
        }
        (Sort::Reads, ..) => Err(Problem::invalid("a batch of reads takes only GET /v1/entities/KIND/ID")),
        (Sort::Commands, ..) => Err(Problem::invalid(
            "a batch of commands takes only POST /v1/entities/KIND/ID/COMMAND, POST /v1/entities/KIND and DELETE \
             /v1/entities/KIND/ID",
        )),
    }
}

fn object<'a, T: Deserialize<'a>>(what: &str, json: &'a [u8]) -> Result<T, Problem> {
    // The parser would take an array for the members in their order.
    if !json.trim_ascii_start().starts_with(b"{") {
        return Err(Problem::invalid(format!("{what} must be a JSON object")));
    }
    serde_json::from_slice(json).map_err(|error| malformed(what, &error))
}

/// Keeps only one item beyond the limit, because a million tiny ones would take many times the memory of their text.
fn first_items<'a, D: Deserializer<'a>>(deserializer: D) -> Result<Vec<&'a RawValue>, D::Error> {
    struct FirstItems;

    impl<'de> Visitor<'de> for FirstItems {
        type Value = Vec<&'de RawValue>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("an array of requests")
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut array: A) -> Result<Self::Value, A::Error> {
            let mut items = Vec::new();
            while items.len() <= ITEMS_MAX {
                let Some(item) = array.next_element()? else { return Ok(items) };
                items.push(item);
            }
            while array.next_element::<IgnoredAny>()?.is_some() {}
            Ok(items)
        }
    }

    deserializer.deserialize_seq(FirstItems)
}

fn reserved(name: &HeaderName) -> Problem {
    Problem::invalid(format!("the header {name} belongs to the batch, and not to one of its requests"))
}

/// Makes the refusal of an item that of its batch.
fn of_item(place: usize, problem: Problem) -> Problem {
    problem.within(&format!("/requests/{place}")).with_hint("nothing was applied")
}
