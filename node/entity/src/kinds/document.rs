//! `document`: any JSON value, replaced as a whole, merged (RFC 7396) or patched (RFC 6902).

use json_patch::{Patch, PatchErrorKind, PatchOperation};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Number, Value};

use crate::{Context, DEPTH_MAX, Decision, Entity, rejection_codes};

/// The state is the value itself, `null` at first. Members of objects are sorted by name; of duplicate names the last one
/// counts. Numbers are 64-bit integers or doubles; commands with other numbers are refused.
#[derive(Clone, Copy, Debug)]
pub struct Document;

/// A command that does not change the value writes no event. Putting `null` always does, so that the document exists.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Command {
    /// Replaces the value.
    Put { value: Value },
    /// Merges by RFC 7396: `null` removes a member, arrays are replaced.
    Merge { patch: Value },
    /// Applies the operations of RFC 6902 in order, all or none; at most 256 of them.
    Patch {
        #[schemars(transform = say_pointers)]
        ops: Patch,
    },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Event {
    Put { value: Value },
    Merged { patch: Value },
    Patched { ops: Patch },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Reply {
    /// True if the command wrote an event.
    pub changed: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("the test in operation {0} found a different value")]
    TestFailed(usize),
    #[error("operation {0} names a place that does not exist or cannot hold the value")]
    InvalidPath(usize),
    #[error("the patch has more than {OPERATIONS_MAX} operations")]
    TooManyOperations,
    #[error("operation {0} would nest the document deeper than {DEPTH_MAX} levels")]
    TooDeep(usize),
    #[error("with operation {0}, the patch would copy more than {COPIED_BYTES_MAX} bytes")]
    TooMuchCopied(usize),
}

/// Marks the paths of a patch as JSON Pointers, which the library's schema does not.
fn say_pointers(patch: &mut schemars::Schema) {
    let operations = patch.pointer_mut("/items/oneOf").and_then(Value::as_array_mut);
    for operation in operations.into_iter().flatten() {
        for name in ["path", "from"] {
            if let Some(Value::Object(path)) = operation.pointer_mut(&format!("/properties/{name}")) {
                path.insert("format".into(), "json-pointer".into());
            }
        }
    }
}

/// Limit on operations per patch.
pub const OPERATIONS_MAX: usize = 256;
/// Limit on the bytes that the `copy` operations of one patch add. Without it a short patch could double the document again and
/// again.
pub const COPIED_BYTES_MAX: usize = 1024 * 1024;

impl Entity for Document {
    const KIND: &'static str = "document";
    const IS_BUILT_IN: bool = true;
    const REJECTIONS: &'static [&'static str] = Refusal::CODES;
    type State = Value;
    type Command = Command;
    type Event = Event;
    type Reply = Reply;
    type Rejection = Refusal;

    fn decide(
        &self,
        state: &Value,
        command: &Command,
        _context: &Context<'_>,
    ) -> Result<Decision<Event, Reply>, Refusal> {
        let mut next = state.clone();
        let event = match command {
            Command::Put { value: Value::Null } => {
                return Ok(Decision::event(Event::Put { value: Value::Null }).reply(Reply { changed: true }));
            }
            Command::Put { value } => {
                next.clone_from(value);
                Event::Put { value: value.clone() }
            }
            Command::Merge { patch } => {
                json_patch::merge(&mut next, patch);
                Event::Merged { patch: patch.clone() }
            }
            Command::Patch { ops } => {
                let mut ops = ops.clone();
                apply(&mut next, &mut ops)?;
                Event::Patched { ops }
            }
        };
        let changed = next != *state;
        let decision = if changed { Decision::event(event) } else { Decision::no_change() };
        Ok(decision.reply(Reply { changed }))
    }

    fn evolve(state: &mut Value, event: &Event) {
        match event {
            Event::Put { value } => state.clone_from(value),
            Event::Merged { patch } => json_patch::merge(state, patch),
            Event::Patched { ops } => {
                json_patch::patch_unsafe(state, ops).expect("the owner applied the same operations to the same value");
            }
        }
    }

    fn resizes_freely(event: &Event) -> bool {
        match event {
            Event::Put { .. } => true,
            Event::Merged { .. } => false,
            Event::Patched { ops } => ops.iter().any(|operation| matches!(operation, PatchOperation::Copy(_))),
        }
    }
}

/// Applies the operations in order, each after a check of the resulting depth and size. A test that finds an equal value is
/// given exactly the value found, because replicas that fold the event compare notations too.
fn apply(document: &mut Value, ops: &mut Patch) -> Result<(), Refusal> {
    if ops.len() > OPERATIONS_MAX {
        return Err(Refusal::TooManyOperations);
    }
    let mut copied_bytes = 0;
    for (place, operation) in ops.0.iter_mut().enumerate() {
        if let PatchOperation::Test(test) = operation
            && let Some(found) = document.pointer(test.path.as_str())
            && is_equal(found, &test.value)
        {
            test.value.clone_from(found);
        }
        let operation = &*operation;
        let inserted = match operation {
            PatchOperation::Add(add) => Some(&add.value),
            PatchOperation::Replace(replace) => Some(&replace.value),
            PatchOperation::Move(moved) => document.pointer(moved.from.as_str()),
            PatchOperation::Copy(copy) => document.pointer(copy.from.as_str()),
            PatchOperation::Remove(_) | PatchOperation::Test(_) => None,
        };
        if inserted.is_some_and(|value| operation.path().count() + depth(value) > DEPTH_MAX) {
            return Err(Refusal::TooDeep(place));
        }
        if let (PatchOperation::Copy(_), Some(value)) = (operation, inserted) {
            copied_bytes += size(value);
            if copied_bytes > COPIED_BYTES_MAX {
                return Err(Refusal::TooMuchCopied(place));
            }
        }
        json_patch::patch_unsafe(document, std::slice::from_ref(operation)).map_err(|error| match error.kind {
            PatchErrorKind::TestFailed => Refusal::TestFailed(place),
            _ => Refusal::InvalidPath(place),
        })?;
    }
    Ok(())
}

/// Equality of RFC 6902, section 4.6: numbers are compared by value, whatever their notation, at every depth.
fn is_equal(one: &Value, other: &Value) -> bool {
    match (one, other) {
        (Value::Number(one), Value::Number(other)) => match (whole(one), whole(other)) {
            (None, None) => one.as_f64() == other.as_f64(),
            (one, other) => one == other,
        },
        (Value::Array(one), Value::Array(other)) => {
            one.len() == other.len() && one.iter().zip(other).all(|(one, other)| is_equal(one, other))
        }
        (Value::Object(one), Value::Object(other)) => {
            let has_equal = |(name, value)| other.get(name).is_some_and(|other| is_equal(value, other));
            one.len() == other.len() && one.iter().all(has_equal)
        }
        _ => one == other,
    }
}

/// Returns the exact value of a whole number, unless it exceeds 2¹²⁶.
fn whole(number: &Number) -> Option<i128> {
    const MAX: f64 = (1_u128 << 126) as f64;
    let is_whole = |double: &f64| double.fract() == 0.0 && double.abs() <= MAX;
    number.as_i128().or_else(|| number.as_f64().filter(is_whole).map(|double| double as i128))
}

/// Nesting depth of arrays and objects.
fn depth(value: &Value) -> usize {
    match value {
        Value::Array(items) => 1 + items.iter().map(depth).max().unwrap_or(0),
        Value::Object(members) => 1 + members.values().map(depth).max().unwrap_or(0),
        _ => 0,
    }
}

/// Approximate size of the value's JSON, in bytes.
fn size(value: &Value) -> usize {
    match value {
        Value::Array(items) => 2 + items.iter().map(|item| 1 + size(item)).sum::<usize>(),
        Value::Object(members) => 2 + members.iter().map(|(name, member)| 4 + name.len() + size(member)).sum::<usize>(),
        Value::String(text) => 2 + text.len(),
        _ => 4,
    }
}

rejection_codes!(Refusal {
    TestFailed => "test-failed",
    InvalidPath => "invalid-path",
    TooManyOperations => "too-many-operations",
    TooDeep => "too-deep",
    TooMuchCopied => "too-much-copied",
});
