//! This program as the previous release: it folds the histories that a later one sends. It opens no store, so the formats of the
//! two cannot conflict.

use std::io::{BufRead, Write};

use berth_node_entity::Registry;
use berth_node_entity::erased::{Kind, State};
use berth_node_storage::store::StoredEvent;
use bytes::Bytes;

use super::protocol::{self, Entity, Event, Hello, History, MARK, Request, Response, VERSION};
use crate::outline::Outline;
use crate::{Error, folding};

/// The history that the last request has left open.
#[derive(Default)]
enum Open {
    #[default]
    None,
    State(State),
    Failed,
}

/// Answers the requests in `input` until it ends. Blocks.
pub fn serve(kinds: &Registry, input: impl BufRead, mut output: impl Write) -> Result<(), Error> {
    let hello = Hello { protocol: VERSION, kinds: Outline::of_all(kinds) };
    protocol::write_line(&mut output, MARK, &hello).map_err(Error::system("write the output"))?;
    let mut open = Open::None;
    for line in input.split(b'\n') {
        let line = line.map_err(Error::system("read the input"))?;
        let request: Request<'_> = serde_json::from_slice(&line).map_err(Error::Request)?;
        let kind = kinds.get(&request.kind).map(|kind| &**kind);
        let mut response = Response::default();
        for history in &request.histories {
            let state = kind.and_then(|kind| fold(kind, std::mem::take(&mut open), history));
            match history.more {
                true => open = state.map_or(Open::Failed, Open::State),
                false => {
                    response.entities.push(kind.zip(state).and_then(|(kind, state)| finish(kind, &state, history)));
                }
            }
        }
        for command in &request.commands {
            response
                .decoded
                .push(kind.is_some_and(|kind| kind.decode(&command.name, command.body.get().as_bytes()).is_ok()));
        }
        protocol::write_line(&mut output, MARK, &response).map_err(Error::system("write the output"))?;
    }
    Ok(())
}

fn fold(kind: &dyn Kind, open: Open, history: &History<'_>) -> Option<State> {
    let state = match open {
        Open::None => kind.initial(),
        Open::State(state) => state,
        Open::Failed => return None,
    };
    folding::fold(kind, state, &history.events.iter().map(stored).collect::<Vec<_>>()).ok()
}

fn finish(kind: &dyn Kind, state: &State, history: &History<'_>) -> Option<Entity> {
    let folded = folding::finish(kind, state, history.deleted).ok()?;
    Some(Entity {
        state: protocol::raw(&folded.state).to_owned(),
        due_micros: folded.due_micros,
        expiry_micros: folded.expiry_micros,
        is_guarded: folded.is_guarded,
    })
}

/// Kinds see neither the version nor the time of an event.
fn stored(event: &Event<'_>) -> StoredEvent {
    let copy = |text: &str| Bytes::copy_from_slice(text.as_bytes());
    let metadata = event.metadata.map_or_default(|metadata| copy(metadata.get()));
    StoredEvent { version: 0, time_micros: 0, event_type: copy(&event.name), data: copy(event.data.get()), metadata }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REQUESTS: &str = include_str!("samples/requests-v1.ndjson");
    const ANSWERS: &str = include_str!("samples/answers-v1.ndjson");

    #[test]
    fn the_first_version_is_still_spoken() {
        let mut output = Vec::new();
        serve(&Registry::all_examples(), REQUESTS.as_bytes(), &mut output).unwrap();
        let output = String::from_utf8(output).unwrap();
        assert_eq!(output.lines().skip(1).collect::<Vec<_>>(), ANSWERS.lines().skip(1).collect::<Vec<_>>());

        let json = protocol::marked(ANSWERS.lines().next().unwrap().as_bytes()).unwrap();
        let room = &serde_json::from_slice::<Hello>(json).unwrap().kinds["room"];
        assert_eq!((room.state_version, room.indexes.len(), room.keeps_events), (2, 1, Some(100)));
        assert!(room.member_fields().contains("members") && room.state_schema().is_object() && room.shown.is_object());
    }

    #[test]
    fn the_corpus_holds() {
        berth_testkit_base::replay("rehearsal", crate::fuzz::rehearsal);
    }
}
