//! Kinds as their callers see them, and the way from a typed command to the name and the body that are sent. Pure.

use std::marker::PhantomData;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::{Entity, Replicated};

/// The types that the callers of a kind need. Every [`Entity`] has this trait, and so has [`AsReplicated`].
#[diagnostic::on_unimplemented(note = "implement `Entity`, or write `AsReplicated<{Self}>` for a replicated kind")]
pub trait AnyKind: sealed::Sealed + 'static {
    type Command;
    type State;
    type Reply;

    /// The kind's `KIND`. A constant of that name would be ambiguous wherever both traits are imported.
    fn kind_name() -> &'static str;
}

/// Names a [`Replicated`] kind where a method expects an [`AnyKind`], as in `Message::to::<AsReplicated<CrdtCounter>>(…)`.
#[derive(Debug)]
pub struct AsReplicated<R>(PhantomData<R>);

impl<E: Entity> AnyKind for E {
    type Command = E::Command;
    type State = E::State;
    type Reply = E::Reply;

    fn kind_name() -> &'static str {
        E::KIND
    }
}

impl<R: Replicated> AnyKind for AsReplicated<R> {
    type Command = R::Command;
    type State = R::View;
    type Reply = R::Reply;

    fn kind_name() -> &'static str {
        R::KIND
    }
}

mod sealed {
    pub trait Sealed {}

    impl<E: crate::Entity> Sealed for E {}
    impl<R: crate::Replicated> Sealed for super::AsReplicated<R> {}
}

/// Returns the name and the body of a command, or the reason why it has none.
pub fn split_command(command: &impl Serialize) -> Result<(String, Value), String> {
    split_json(serde_json::to_value(command))
}

fn split_json(json: serde_json::Result<Value>) -> Result<(String, Value), String> {
    let parts = match json.map_err(|error| format!("the command cannot be written as JSON: {error}"))? {
        Value::String(name) => Some((name, Map::new().into())),
        Value::Object(variant) if variant.len() == 1 => variant.into_iter().find(|(_, body)| body.is_object()),
        _ => None,
    };
    let form =
        "a command must be a variant with named fields or without fields, in an enum without serde's tag or untagged";
    parts.ok_or_else(|| form.to_owned())
}

/// Like [`split_command`], for the code of kinds and of tests, where a panic fails only the command or the test.
#[track_caller]
pub(crate) fn name_and_body(command: &impl Serialize) -> (String, Value) {
    match split_command(command) {
        Ok(parts) => parts,
        Err(cause) => panic!("{cause}"),
    }
}

/// Returns the name of the internal command that `command` makes of any result, and its fields beside `field`, which holds that result.
/// Only the name and those fields are stored, so the function must not look at its argument. `samples` find out whether it does.
#[track_caller]
pub(crate) fn answering_command<E: Entity<Command: Serialize>, R: Serialize>(
    command: &(impl FnOnce(R) -> E::Command + Clone),
    field: &str,
    samples: impl IntoIterator<Item = R>,
) -> (String, Value) {
    let mut found: Option<(String, Value)> = None;
    for sample in samples {
        let given = serde_json::json!(sample);
        let (name, mut fields) = name_and_body(&command.clone()(sample));
        let kept = fields.as_object_mut().and_then(|fields| fields.remove(field));
        assert!(kept == Some(given), "the answer {name} must have the unchanged {field} in its field `{field}`");
        assert!(
            found.as_ref().is_none_or(|(first, others)| (first, others) == (&name, &fields)),
            "the function of answer_with must give the same command for every {field}; match on the {field} where `decide` gets that command"
        );
        found = Some((name, fields));
    }

    let (name, fields) = found.unwrap_or_default();
    let kind = E::KIND;
    assert!(
        E::INTERNAL.contains(&&*name),
        "list {name} in INTERNAL of the kind {kind}, or any caller could send that answer"
    );
    (name, fields)
}

/// Reads the reply of a kind. It has another type only if that kind has changed between releases, or reads what it writes
/// differently.
#[track_caller]
pub(crate) fn read_reply<K: AnyKind<Reply: DeserializeOwned>>(reply: &Value) -> K::Reply {
    let Ok(reply) = serde::Deserialize::deserialize(reply) else {
        // serde's error would quote data, and a node logs this text.
        panic!("the reply does not have the type that the kind {} declares", K::kind_name())
    };
    reply
}
