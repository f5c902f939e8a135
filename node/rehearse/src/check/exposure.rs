//! Finds what a release newly shows to end users, or newly allows them. It compares schemas and not the lists of shown fields,
//! because a new field inside a shown one is shown too. Pure.

use std::collections::{BTreeSet, VecDeque};

use berth_node_entity::Registry;
use berth_node_entity::script::Change;
use berth_shared::field_path::{FieldPath, Step};
use berth_shared::schema::Forms;
use serde_json::Value;

use crate::difference::named;
use crate::outline::{Outline, names, own_field};
use crate::pointer::below;

/// The event that stands for hidden ones.
pub(super) const HIDDEN: &str = "berth-hidden";
/// Limit on the warnings of a deployment about one kind.
const WARNINGS_MAX: usize = 10;

#[derive(Clone, Debug)]
pub(crate) struct Exposure {
    /// Its name for `--accept`, after the kind's.
    pub(super) name: String,
    pub(super) text: String,
    pub(super) subject: Subject,
}

/// Says which entities are affected.
#[derive(Clone, Debug)]
pub(super) enum Subject {
    /// Those with a value at this place of the state.
    State(Path),
    /// Those with a value at this place of such an event.
    Event(String, Path),
    All,
    /// No stored one.
    Future,
}

/// The names of fields. `None` stands for every item of an array, or every value of a map.
pub(crate) type Path = Vec<Option<String>>;

/// Warnings about the deployed kinds of `before` that end users get more of in `after`. It needs no data.
pub fn new_access(before: &Registry, after: &Registry) -> Vec<Change> {
    let mut warnings = Vec::new();
    for old in before.iter().filter(|kind| kind.script().is_some()) {
        let Some(new) = after.get(old.name()) else { continue };
        let (earlier, later) = (Outline::of(&**old, before), Outline::of(&**new, after));
        let revealed = revealed_fields(old.state_schema(), &earlier.shown["state"], &later.shown["state"]).join(", ");
        if !revealed.is_empty() && earlier.state_version == later.state_version {
            let text = format!("end users would see these hidden fields as members of a loose object: {revealed}");
            warnings.push(Change::to_accept(old.name(), Change::REVEAL, text));
        }

        let mut found = between(&earlier, &later);
        // Past states may have values that were redacted, so a warning after the fact would come too late.
        let past = found.extract_if(.., |exposure| exposure.name == Change::PAST);
        warnings.extend(past.map(|exposure| Change::to_accept(old.name(), Change::PAST, exposure.text)));

        let more = found.len().checked_sub(WARNINGS_MAX).filter(|more| *more > 0);
        let more = more.map(|more| format!("end users get {more} more rights or fields; a rehearsal lists them"));
        let texts = found.into_iter().take(WARNINGS_MAX).map(|exposure| exposure.text).chain(more);
        warnings.extend(texts.map(|text| Change::warning(old.name(), text)));
    }
    warnings
}

pub(crate) fn between(before: &Outline, after: &Outline) -> Vec<Exposure> {
    let mut found = new_rules(before, after);
    let mut see = |name: String, what: &str, path: &Path, subject| {
        let what = if path.is_empty() { what.to_owned() } else { format!("{} of {what}", pointer(path)) };
        found.push(Exposure {
            name: name + &pointer(path),
            text: format!("end users would newly see {what}"),
            subject,
        });
    };
    if before.hides_past && !after.hides_past && after.rules.contains_key("read") {
        see(Change::PAST.to_owned(), "past states", &Path::new(), Subject::All);
    }
    // A state without shown fields is an empty object.
    let nothing = serde_json::json!({ "type": "object" });
    let old_state = if before.shown.is_null() { &nothing } else { &before.shown["state"] };
    for path in new_paths(old_state, &after.shown["state"]).into_iter().filter(|_| !after.shown.is_null()) {
        see("state".to_owned(), "the state", &path, Subject::State(path.clone()));
    }
    for event in names(&after.shown["events"]).filter(|name| *name != HIDDEN) {
        for path in new_paths(&before.shown["events"][event], &after.shown["events"][event]) {
            see(
                format!("events/{event}"),
                &format!("the event {event:?}"),
                &path,
                Subject::Event(event.to_owned(), path.clone()),
            );
        }
    }
    // Replies are not filtered. If nobody could run a command before, the new rule is the finding.
    if [before, after].iter().all(|outline| names(&outline.shown["commands"]).next().is_some()) {
        for path in new_paths(&before.shown["reply"], &after.shown["reply"]) {
            see("reply".to_owned(), "replies", &path, Subject::Future);
        }
    }
    found
}

impl Exposure {
    pub(super) fn pointer(&self) -> Option<String> {
        match &self.subject {
            Subject::State(path) | Subject::Event(_, path) => Some(pointer(path)),
            Subject::All | Subject::Future => None,
        }
    }
}

/// The first value at this place, other than `null`.
pub(crate) fn value_at<'a>(value: &'a Value, path: &[Option<String>]) -> Option<&'a Value> {
    match (path.split_first(), value) {
        (None, Value::Null) => None,
        (None, value) => Some(value),
        (Some((Some(name), rest)), value) => value_at(value.get(name)?, rest),
        (Some((None, rest)), Value::Array(items)) => items.iter().find_map(|item| value_at(item, rest)),
        (Some((None, rest)), Value::Object(members)) => members.values().find_map(|member| value_at(member, rest)),
        (Some((None, _)), _) => None,
    }
}

/// A shown value with its place, for `--show-values`.
pub(super) fn quoted(path: &Path, value: &Value) -> String {
    format!("{} has {value}", named(&pointer(path)))
}

/// The actions and users of the rules in `after` that allow more than those in `before`.
pub(super) fn further_rules<'a>(before: &Outline, after: &'a Outline) -> Vec<(&'a str, &'a str)> {
    let is_child = after.description["kind"].as_str().is_some_and(|kind| kind.contains('.'));
    let mut found = Vec::new();
    for (action, users) in &after.rules {
        let is_old =
            |users: &str| before.rules.get(action).into_iter().flatten().any(|old| covers(old, users, is_child));
        found.extend(users.iter().filter(|users| !is_old(users)).map(|users| (action.as_str(), users.as_str())));
    }
    found
}

pub(super) fn verb_of(action: &str) -> String {
    match action.strip_prefix("run/") {
        Some(command) => format!("run {command:?}"),
        None if action == "signal" => "set a presence and send broadcasts".to_owned(),
        None => action.to_owned(),
    }
}

pub(super) fn who_of(users: &str) -> String {
    let conditions = users.split('&').filter(|condition| *condition != "new");
    let who = conditions.map(users_of).collect::<Vec<_>>().join(", if also among ");
    if who.is_empty() { "every signed-in user".to_owned() } else { who }
}

fn new_rules(before: &Outline, after: &Outline) -> Vec<Exposure> {
    let mut found = Vec::new();
    for (action, users) in further_rules(before, after) {
        let creates = users.split('&').any(|condition| condition == "new");
        let subject = match users.split('&').find_map(own_field) {
            _ if creates => Subject::Future,
            Some(field) => Subject::State(FieldPath::parse(field).steps().map(name_of).collect()),
            None => Subject::All,
        };
        let (who, verb) = (who_of(users), verb_of(action));
        let text = format!("{who} could newly {verb}{}", if creates { " to create an entity" } else { "" });
        found.push(Exposure { name: format!("{action}/{users}"), text, subject });
    }
    for command in after.erasing().filter(|command| before.erasing().all(|old| old != *command)) {
        let text = format!("the command {command:?} could newly erase its entity and all below it, for good");
        found.push(Exposure { name: format!("erasing/{command}"), text, subject: Subject::All });
    }
    found
}

/// True if the rule `old` allows all that `new` does. A further condition narrows a rule, with two exceptions: `new` lets it create
/// children, and another condition beside `new` may let it reuse erased ids.
fn covers(old: &str, new: &str, is_child: bool) -> bool {
    let has = |condition: &str| new.split('&').any(|own| own == condition);
    if has("new") {
        return old == new || (old == "anyone" && !is_child);
    }
    old.split('&').all(|condition| condition == "anyone" || has(condition))
}

fn users_of(condition: &str) -> String {
    match condition.split_once(':').unwrap_or((condition, "")) {
        ("anyone", _) => "anyone".to_owned(),
        ("id", _) => "the user whose name is the id".to_owned(),
        ("in", field) => format!("the users in {field:?}"),
        ("claim-in", both) => {
            let (claim, field) = both.rsplit_once('=').unwrap_or_default();
            format!("users whose claim {claim} is in {field:?}")
        }
        (_, claim) => format!("users with the claim {claim}"),
    }
}

/// The highest places that the schema `after` has, and `before` lacks or restricts to known fields.
pub(crate) fn new_paths(before: &Value, after: &Value) -> Vec<Path> {
    let (mut found, mut seen) = (Vec::new(), BTreeSet::new());
    let mut open = VecDeque::from([(Path::new(), Forms::new(before), Forms::new(after))]);
    // Breadth first, so that a field of a recursive type is named at its highest place.
    while let Some((path, old, new)) = open.pop_front() {
        if new.is_empty() || old.is_free_form() || !seen.insert((old.identity(), new.identity())) {
            continue;
        }
        if old.is_empty() || new.is_free_form() {
            found.push(path);
            continue;
        }
        let deeper = |name: Option<&str>| [&path[..], &[name.map(str::to_owned)]].concat();
        open.push_back((deeper(None), old.unnamed(), new.unnamed()));
        open.extend(new.fields().into_iter().map(|name| (deeper(Some(name)), old.member(name), new.member(name))));
    }
    found.sort();
    found
}

/// The fields of the schema `whole` that its shown part `before` hides, and that `after` shows without declaring them.
fn revealed_fields(whole: &Value, before: &Value, after: &Value) -> Vec<String> {
    let (mut found, mut seen) = (Vec::new(), BTreeSet::new());
    let mut open = VecDeque::from([(String::new(), [whole, before, after].map(Forms::new))]);
    while let Some((place, [all, old, new])) = open.pop_front() {
        let is_new = seen.insert((all.identity(), old.identity(), new.identity()));
        if !is_new || all.is_empty() || new.is_empty() || old.is_free_form() {
            continue;
        }

        open.push_back((below(&place, "*"), [all.unnamed(), old.unnamed(), new.unnamed()]));
        for name in all.fields() {
            let (was_shown, shown) = (old.member(name), new.member(name));
            if was_shown.is_empty() && !shown.is_empty() && !new.declares(name) {
                found.push(below(&place, name));
            } else {
                open.push_back((below(&place, name), [all.member(name), was_shown, shown]));
            }
        }
    }
    found
}

fn name_of(step: Step<'_>) -> Option<String> {
    if let Step::Member(name) = step { Some(name.to_owned()) } else { None }
}

pub(super) fn pointer(path: &Path) -> String {
    path.iter().fold(String::new(), |pointer, name| below(&pointer, name.as_deref().unwrap_or("*")))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn object(fields: Value) -> Value {
        json!({ "type": "object", "properties": fields })
    }

    #[test]
    fn only_wider_schemas_show_more() {
        let text = json!({ "type": "string" });
        let (one, two) = (object(json!({ "a": text })), object(json!({ "a": text, "b": text })));
        let list = |item: &Value| json!({ "type": "array", "items": item });
        let tree = |leaf: &Value| json!({ "$ref": "#/$defs/t", "$defs": { "t": object(json!({ "t": { "$ref": "#/$defs/t" }, "l": leaf })) } });
        for (before, after, expected) in [
            (&one, &two, &["/b"][..]),
            (&two, &one, &[]),
            (&Value::Null, &two, &[""]),
            (&list(&one), &json!({ "anyOf": [list(&two), { "type": "null" }] }), &["/*/b"]),
            (&one, &object(json!({ "a": {} })), &["/a"]),
            (&json!({}), &two, &[]),
            (&json!({ "type": "null" }), &text, &[""]),
            (&tree(&one), &tree(&one), &[]),
            (&tree(&one), &tree(&two), &["/l/b"]),
        ] {
            let found: Vec<String> = new_paths(before, after).iter().map(pointer).collect();
            assert_eq!(found, expected, "{before} and {after}");
        }
    }

    #[test]
    fn only_wider_rules_allow_more() {
        let outline = |rules: Value| Outline { rules: serde_json::from_value(rules).unwrap(), ..Outline::default() };
        let before = outline(json!({ "read": ["anyone"], "run/say": ["in:members"] }));
        let after =
            outline(json!({ "read": ["id"], "run/say": ["in:members", "claim:roles=staff"], "delete": ["id"] }));
        let names: Vec<String> = between(&before, &after).into_iter().map(|exposure| exposure.name).collect();
        assert_eq!(names, ["delete/id", "run/say/claim:roles=staff"]);
    }

    #[test]
    fn an_opened_past_needs_a_review() {
        let rules = || serde_json::from_value(json!({ "read": ["id"] })).unwrap();
        let [hidden, shown] =
            [true, false].map(|hides_past| Outline { hides_past, rules: rules(), ..Outline::default() });
        assert_eq!(between(&hidden, &shown)[0].text, "end users would newly see past states");
        assert!(between(&shown, &hidden).is_empty());
    }

    #[test]
    fn new_signallers_need_reviews() {
        use berth_node_entity::script::{Deployment, Manifest};

        let deployed = |who: Value| {
            let board =
                json!({ "state": {}, "reply": {}, "presence": {}, "access": [{ "action": "signal", "who": who }] });
            let manifest: Manifest = serde_json::from_value(json!({ "kinds": { "board": board } })).unwrap();
            let deployment = Deployment { number: 1, time_micros: 1, modules: [].into(), manifest };
            Registry::new().with_deployment(&deployment, None).unwrap()
        };
        let (few, all) = (deployed(json!("id")), deployed(json!("anyone")));
        assert_eq!(
            new_access(&few, &all),
            [Change::warning("board", "anyone could newly set a presence and send broadcasts")]
        );
        assert_eq!(new_access(&all, &few), []);
    }

    #[test]
    fn families_and_erasures_need_reviews() {
        let outline = |erasing: Value, rules: Value| Outline {
            description: json!({ "kind": "org.issue", "erasing": erasing }),
            rules: serde_json::from_value(rules).unwrap(),
            ..Outline::default()
        };
        let rules = json!({ "read": ["in:@org.members"], "delete": ["id&in:@org.members"], "run/open": ["anyone"] });
        let before = outline(json!(["purge"]), rules);
        let rules = json!({ "read": ["claim-in:email=invited&in:@org.members"], "delete": ["id"], "run/open": ["in:@org.members&new"] });
        let after = outline(json!(["purge", "close"]), rules);
        let found = between(&before, &after);
        let names: Vec<&str> = found.iter().map(|exposure| exposure.name.as_str()).collect();
        assert_eq!(names, ["delete/id", "run/open/in:@org.members&new", "erasing/close"]);
        assert_eq!(found[1].text, r#"the users in "@org.members" could newly run "open" to create an entity"#);
        assert_eq!(after.member_fields(), ["invited"].into());
    }
}
