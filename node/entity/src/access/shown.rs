//! The parts of states and events that users see. Pure.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use berth_types::access::HIDDEN;
use berth_types::event::{EventBody, SUMMARY, is_tombstone};
use berth_types::field_path::FieldPath;

use super::shape::Shape;
use super::{Error, event_shape, schema};
use crate::script::shown_slice;

/// The fields and event types that one release shows. Manifests store it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Names {
    /// See [`schema::shown_path`].
    pub(crate) state: Vec<String>,
    pub(crate) events: Vec<String>,
}

/// Reduces the states and events of one state version. The default shows nothing. The caller has checked that the user may read
/// the entity.
#[derive(Debug, Default)]
pub struct Shown {
    state: Shape,
    events: BTreeMap<Bytes, Shape>,
}

impl Names {
    pub(crate) fn is_empty(&self) -> bool {
        self.state.is_empty() && self.events.is_empty()
    }

    /// These names together with the `added` ones.
    pub(super) fn with<'a>(&self, added: impl IntoIterator<Item = &'a Self>) -> Self {
        let mut all = self.clone();
        for names in added {
            all.state.extend_from_slice(&names.state);
            all.events.extend_from_slice(&names.events);
        }
        all
    }

    /// The names that both show. Of a field and a part of it, that is the part.
    pub(super) fn common(&self, other: &Self) -> Self {
        let is_within = |path: &str, field: &str| FieldPath::literal(path).is_within(&FieldPath::literal(field));
        let within = |paths: &[String], others: &[String]| -> Vec<String> {
            paths.iter().filter(|path| others.iter().any(|field| is_within(path, field))).cloned().collect()
        };
        Self {
            state: [within(&self.state, &other.state), within(&other.state, &self.state)].concat(),
            events: self.events.iter().filter(|name| other.events.contains(name)).cloned().collect(),
        }
    }
}

impl Shown {
    /// The caller has checked that each field has a shape.
    pub(super) fn new(names: &Names, description: &Value) -> Result<Self, Error> {
        let fields: Vec<&str> = names.state.iter().map(String::as_str).collect();
        let event = |name: &String| Ok((Bytes::from(name.clone()), event_shape("SHOWN_EVENTS", name, description)?));
        let events = names.events.iter().map(event);
        Ok(Self {
            state: Shape::of(&schema::select(&description["state"], &fields)).unwrap_or_default(),
            events: events.collect::<Result<_, Error>>()?,
        })
    }

    pub fn state(&self, state: &[u8]) -> Bytes {
        self.state.copy(state).into()
    }

    pub fn event(&self, event: EventBody) -> EventBody {
        match self.events.get(&event.event_type) {
            Some(shape) => EventBody { data: shape.copy(shown_slice(&event.data)).into(), ..event },
            None if is_tombstone(&event.event_type) => event,
            None if event.event_type == SUMMARY => EventBody { data: self.state(&event.data), ..event },
            None => EventBody { event_type: HIDDEN.into(), data: "{}".into() },
        }
    }
}
