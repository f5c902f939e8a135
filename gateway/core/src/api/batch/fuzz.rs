//! The fuzz entry point for the body of a batch; see `loadtests/fuzz`. It panics when an invariant is violated.

use std::collections::BTreeSet;

use bytes::Bytes;
use http::Method;
use http::header::{AUTHORIZATION, HOST, ORIGIN};
use serde_json::Value;

use super::answers::Answers;
use super::items::{self, Chain, Items};
use super::subject::Subject;
use super::{ITEMS_MAX, Sort};
use crate::api::enclosed;
use crate::api::path::Resource;
use crate::api::prefix::Prefix;
use crate::operations::header::BERTH_SESSION;
use crate::operations::problem::Problem;

/// Parses a body as a batch of each sort. Its refusal is JSON, and so is a response with a refusal for each item.
pub fn batch(data: &[u8]) {
    let (text, prefix) = (Bytes::copy_from_slice(data), Prefix::parse("/berth"));
    assert!(Subject::guess(data).chains <= data.len());
    for sort in [Sort::Reads, Sort::Commands] {
        let response = match items::parse(sort, &text, prefix.as_ref()) {
            Err(problem) => problem.into_response("", 0),
            Ok(Items { chains, is_ordered }) => {
                let mut answers = Answers::new(check(sort, &chains, is_ordered), prefix.as_ref());
                for item in chains.iter().flatten() {
                    let refusal = Problem::failed_dependency(0, true).into_response(item.request.uri().path(), 0);
                    answers.add(item.place, refusal);
                }
                answers.into_response()
            }
        };

        let json = enclosed::bytes_of(response.into_body());
        assert!(serde_json::from_slice::<Value>(&json).is_ok(), "{json:?}");
    }
}

/// An item cannot speak for its batch, a read changes nothing, and one entity's commands are in one chain, in their order. Returns
/// the number of items.
fn check(sort: Sort, chains: &[Chain], is_ordered: bool) -> usize {
    let mut places: Vec<usize> = chains.iter().flatten().map(|item| item.place).collect();
    places.sort_unstable();
    assert!(places.len() <= ITEMS_MAX && places.iter().copied().eq(0..places.len()), "{places:?}");

    let mut changed = BTreeSet::new();
    for chain in chains {
        assert!(chain.is_sorted_by_key(|item| item.place));
        let mut entities = BTreeSet::new();
        for request in chain.iter().map(|item| &item.request) {
            let reserved = [AUTHORIZATION, HOST, ORIGIN, BERTH_SESSION];
            assert!(reserved.iter().all(|name| !request.headers().contains_key(name)), "{request:?}");
            assert_eq!(request.method() == Method::GET, sort == Sort::Reads, "{request:?}");
            assert!(request.uri().authority().is_none() && request.uri().path().starts_with("/v1/entities/"));
            if let Ok(Resource::Command(key, _) | Resource::Entity(key)) = Resource::parse(request.uri().path()) {
                entities.insert(key);
            }
        }
        assert!(if is_ordered { chains.len() == 1 } else { entities.len() <= 1 }, "{entities:?}");
        assert!(sort == Sort::Reads || entities.into_iter().all(|key| changed.insert(key)), "{chain:?}");
    }
    places.len()
}
