//! The fuzz entry point for the messages of a socket; see `loadtests/fuzz`. It panics when an invariant is violated.

use bytes::Bytes;
use http::header::{AUTHORIZATION, HOST, ORIGIN};
use serde_json::Value;
use serde_json::value::RawValue;

use super::envelope::{self, Effect};
use super::message::{self, Incoming};
use super::patches::Patches;
use crate::api::path::Resource;
use crate::operations::problem::Problem;

/// Parses a client's message. A request cannot speak for its socket, and goes to the entity in whose queue it waits. Every
/// refusal is JSON. The input also serves as two results, which are divided by a line break.
pub fn socket(data: &[u8]) {
    let text = Bytes::copy_from_slice(data);
    patches(&text);
    let Ok(parsed) = std::str::from_utf8(&text).map(Incoming::parse) else { return };
    let check = |message: Bytes| assert!(serde_json::from_slice::<&RawValue>(&message).is_ok(), "{message:?}");
    let refuse =
        |problem: Problem, path: &str| check(message::end(envelope::answer(1, problem.into_response(path, 0))));
    match parsed {
        Err(problem) => check(message::farewell(problem, 0)),
        Ok(Incoming::Request(_, asked)) => match envelope::open(&asked, &text) {
            Err(problem) => refuse(problem, envelope::path_of(&asked)),
            Ok(request) => {
                assert!([AUTHORIZATION, HOST, ORIGIN].iter().all(|name| !request.headers().contains_key(name)));
                assert_eq!((request.uri().authority(), request.uri().path()), (None, envelope::path_of(&asked)));
                if let Effect::Command(queued) = Effect::of(&asked) {
                    let resource = Resource::parse(request.uri().path());
                    assert!(matches!(resource, Ok(Resource::Command(key, _) | Resource::Entity(key)) if key == queued));
                }
            }
        },
        Ok(Incoming::Watch(_, _, headers)) => _ = headers.parse().map_err(|problem| refuse(problem, "")),
        Ok(Incoming::Join(_, join)) => check(message::user(&[join.kind, join.id, join.key].concat(), None, None, true)),
        Ok(Incoming::Presence(id, json)) => check(message::with_member(id, "presence", json.get().as_bytes())),
        Ok(Incoming::Broadcast(id, _, json)) => check(message::with_member(id, "data", json.get().as_bytes())),
        Ok(_) => {}
    }
}

/// A client that applies a patch to the first result gets the second.
fn patches(text: &Bytes) {
    let Some((first, second)) = std::str::from_utf8(text).ok().and_then(|text| text.split_once('\n')) else { return };
    let (Ok(before), Ok(after)) = (serde_json::from_str::<Value>(first), serde_json::from_str::<Value>(second)) else {
        return;
    };
    let (mut patches, update) =
        (Patches::new(true), |json| format!(r#"{{"id":1,"update":{{"query":"1","result":{json}}}}}"#));
    patches.shorten(1, update(first).into());
    let Ok(mut sent) = serde_json::from_slice::<Value>(&patches.shorten(1, update(second).into())) else { return };
    let Value::Object(mut patch) = sent["update"]["patch"].take() else { return };
    for (name, value) in patch.iter_mut().filter(|(name, _)| super::patches::LISTS.contains(&name.as_str())) {
        let Value::Array(pieces) = value.take() else { panic!("{name} is no list") };
        let rows = |piece: Value| match serde_json::from_value::<(usize, usize)>(piece.clone()) {
            Ok((start, count)) => before[name].as_array().map(|rows| rows[start..start + count].to_vec()),
            Err(_) => Some(vec![piece]),
        };
        *value = pieces.into_iter().filter_map(rows).flatten().collect();
    }
    assert_eq!(Value::Object(patch), after);
}
