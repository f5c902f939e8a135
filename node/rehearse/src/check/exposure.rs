//! Finds what a release newly shows to end users, or newly allows them. It compares schemas and not the lists of shown fields,
//! because a new field inside a shown one is shown too. Pure.

use berth_node_entity::Registry;
use berth_node_entity::script::places::{Path, new_paths, overlap, values_at};
use berth_node_entity::script::{Change, Definition, Terms};
use berth_shared::field_path::{FieldPath, Step};
use berth_shared::key::root_kind;
use berth_shared::rollup;
use berth_shared::schema::{Forms, Schema};
use serde_json::Value;

use super::{protections, rollups};
use crate::difference::named;
use crate::outline::{Outline, names, own_field};
use crate::pointer::below;
use crate::renames;
use crate::view::View;

/// The event that stands for hidden ones.
pub(super) const HIDDEN: &str = "berth-hidden";

#[derive(Clone, Debug)]
pub(crate) struct Exposure {
    /// Its name for `--accept`, after the kind's.
    pub(super) name: String,
    pub(super) text: String,
    pub(super) subject: Subject,
    reach: Reach,
}

/// Says whether end users get more of the data that is stored already.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reach {
    Stored,
    /// More of a command. Its code can read and change the stored relatives of any kind, and a new name does not show that
    /// the code is new.
    Family,
    /// A part of states or events that the earlier release declares, and hides.
    Hidden,
    /// A part that it does not declare.
    Undeclared,
    /// Nothing that is stored.
    Later,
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

/// The changes that give end users more of the deployed kinds, or protect them less. Those that reach stored data need consent.
/// It reads no data, and leaves the values that a migration moves to a [`Conversion`](crate::judge::Conversion).
pub fn new_access(before: &Registry, after: &Registry, terms: &Terms) -> Vec<Change> {
    let mut changes = Vec::new();
    for new in after.iter().filter(|kind| kind.script().is_some()) {
        let kind = new.name();
        let known = renames::outlines(kind, [before, after]).filter(|[earlier, _]| earlier.script.is_some());
        let is_new = known.is_none();
        let [earlier, later] = known.unwrap_or_else(|| [Outline::default(), Outline::of(&**new, after)]);

        let mut family = before.iter().map(|other| other.name()).filter(|other| root_kind(other) == root_kind(kind));
        let has_family = family.any(|other| terms.may_have_entities(other));
        let has_own = !is_new && terms.may_have_entities(kind);

        changes.extend(rollups::closed(&earlier, &later).into_iter().map(|text| Change::warning(kind, text)));
        for exposure in between(&earlier, &later) {
            let has_entities = if exposure.reach == Reach::Family { has_family } else { has_own };
            let needs_consent = has_entities && exposure.reaches_stored_data(&earlier, &later, terms.is_rollback);
            changes.push(match exposure.reach {
                _ if needs_consent => Change::to_accept(kind, &exposure.name, exposure.text),
                _ if is_new => continue,
                Reach::Family | Reach::Later => Change::warning(kind, exposure.text),
                Reach::Stored => Change::note(kind, exposure.text),
                Reach::Hidden | Reach::Undeclared => Change::note(
                    kind,
                    format!("{}; that uncovers no stored value, so it needs no consent", exposure.text),
                ),
            });
        }
    }
    changes
}

pub(crate) fn between(before: &Outline, after: &Outline) -> Vec<Exposure> {
    let parts: Vec<_> = View::all(before, after).iter().flat_map(|view| new_parts(view, before)).collect();
    let gains_readers = further_rules(before, after).iter().any(|(action, _)| *action == "read");
    let gains_users = |rollup: &rollup::Definition| gains_readers || parts.iter().any(|part| part.is_part_of(rollup));

    let mut found = new_rules(before, after);
    found.extend(returning_fields(before, after));
    let lost = protections::lost(before, after).into_iter().chain(rollups::changes(before, after, gains_users));
    found.extend(lost.map(|(name, text)| Exposure { name, text, subject: Subject::All, reach: Reach::Stored }));
    found.extend(parts);

    // Replies are not filtered. If nobody could run a command before, the new rule is the finding.
    if [before, after].iter().all(|outline| names(&outline.shown["commands"]).next().is_some()) {
        for path in new_paths(Forms::new(&before.shown["reply"]), Forms::new(&after.shown["reply"])) {
            found.push(Exposure {
                name: format!("reply{}", pointer(&path)),
                text: format!("end users would newly see {}", part_of("replies", &path)),
                subject: Subject::Future,
                reach: Reach::Family,
            });
        }
    }
    found
}

/// The fields that a deployment has taken out of a command which end users run, and that the command takes again.
fn returning_fields(before: &Outline, after: &Outline) -> Vec<Exposure> {
    let Some(script) = &before.script else { return Vec::new() };

    let mut found = Vec::new();
    for command in names(&before.shown["commands"]) {
        let [old, new] = [before, after].map(|outline| Forms::new(&outline.shown["commands"][command]));
        let is_former = |path: &Path| script.former_body_paths(command).any(|former| overlap(former, path));
        found.extend(new_paths(old, new).into_iter().filter(is_former).map(|path| Exposure {
            name: format!("run/{command}/body{}", pointer(&path)),
            text: format!("end users could again send {}", part_of(&format!("the command {command:?}"), &path)),
            subject: Subject::Future,
            reach: Reach::Family,
        }));
    }
    found
}

/// The fields and events that the view gains.
fn new_parts(view: &View<'_>, before: &Outline) -> Vec<Exposure> {
    let mut found = Vec::new();
    let events = names(&view.after["events"]).filter(|name| *name != HIDDEN).map(Some);
    for event in [None].into_iter().chain(events) {
        let (part, whole, old, new, declared) = match event {
            None => {
                ("state".to_owned(), "the state".to_owned(), view.old_state(), view.new_state(), before.state_schema())
            }
            Some(event) => (
                format!("events/{event}"),
                format!("the event {event:?}"),
                view.old_event(event),
                Forms::new(&view.after["events"][event]),
                &before.description["events"][event],
            ),
        };

        let declared = Schema::new(declared).inlined();
        let hidden = new_paths(old.clone(), Forms::new(&declared));
        for path in new_paths(old, new) {
            found.push(Exposure {
                name: view.name(&(part.clone() + &pointer(&path))),
                text: format!("{} would newly see {}", view.who(), part_of(&whole, &path)),
                reach: if hidden.iter().any(|it| overlap(it, &path)) { Reach::Hidden } else { Reach::Undeclared },
                subject: match event {
                    None => Subject::State(path),
                    Some(event) => Subject::Event(event.to_owned(), path),
                },
            });
        }
    }
    found
}

pub(super) fn part_of(whole: &str, path: &Path) -> String {
    if path.is_empty() { whole.to_owned() } else { format!("{} of {whole}", pointer(path)) }
}

impl Exposure {
    pub(super) fn pointer(&self) -> Option<String> {
        match &self.subject {
            Subject::State(path) | Subject::Event(_, path) => Some(pointer(path)),
            Subject::All | Subject::Future => None,
        }
    }

    /// True if it shows a whole event that the roll-up counts, or one of its grouping fields.
    fn is_part_of(&self, rollup: &rollup::Definition) -> bool {
        match &self.subject {
            Subject::State(path) => rollup.group_by.iter().any(|field| overlap(&path_of(field), path)),
            Subject::Event(event, path) => path.is_empty() && rollup.events.contains(event),
            Subject::All | Subject::Future => false,
        }
    }

    /// The files of a rollback have served before, so they may have stored all that they declare.
    fn reaches_stored_data(&self, before: &Outline, after: &Outline, is_rollback: bool) -> bool {
        let script = before.script.as_ref();
        let (path, former) = match (self.reach, &self.subject) {
            (Reach::Stored | Reach::Family, _) => return true,
            (Reach::Later, _) | (_, Subject::All | Subject::Future) => return false,
            (_, Subject::State(path)) => (path, script.map_or_default(Definition::former_state_paths)),
            (_, Subject::Event(event, path)) => (path, script.map_or_default(|it| it.former_event_paths(event))),
        };
        let has_values = self.reach == Reach::Hidden || is_rollback || former.iter().any(|it| overlap(it, path));
        has_values && after.has_readers()
    }
}

/// The first value at this place, other than `null`.
pub(super) fn value_at<'a>(value: &'a Value, path: &[Option<String>]) -> Option<&'a Value> {
    values_at(value, path).into_iter().find(|value| !value.is_null())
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

pub(crate) fn who_of(users: &str) -> String {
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
            Some(field) => Subject::State(path_of(field)),
            None => Subject::All,
        };
        let (who, verb) = (who_of(users), verb_of(action));
        let text = format!("{who} could newly {verb}{}", if creates { " to create an entity" } else { "" });
        let reach = if action == "signal" {
            Reach::Later
        } else if creates {
            // A narrower rule gains only erased ids, which have no data.
            let mut earlier = before.rules.get(action).into_iter().flatten();
            if earlier.any(|old| narrows_creation(old, users)) { Reach::Later } else { Reach::Family }
        } else if action.starts_with("run/") {
            Reach::Family
        } else {
            Reach::Stored
        };
        found.push(Exposure { name: format!("{action}/{users}"), text, subject, reach });
    }
    found
}

fn path_of(field: &str) -> Path {
    FieldPath::parse(field).steps().map(name_of).collect()
}

/// True if the rule `old` allows all that `new` does. A further condition narrows a rule, with two exceptions: `new` lets it create
/// children, and another condition beside `new` may let it reuse erased ids.
pub(crate) fn covers(old: &str, new: &str, is_child: bool) -> bool {
    let has = |condition: &str| new.split('&').any(|own| own == condition);
    if has("new") {
        return old == new || (old == "anyone" && !is_child);
    }
    old.split('&').all(|condition| condition == "anyone" || has(condition))
}

/// True if the rule `old` lets users create entities, and `new` has all its conditions.
fn narrows_creation(old: &str, new: &str) -> bool {
    let has = |condition: &str| condition == "anyone" || new.split('&').any(|own| own == condition);
    old.split('&').any(|condition| condition == "new") && old.split('&').all(has)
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

fn name_of(step: Step<'_>) -> Option<String> {
    if let Step::Member(name) = step { Some(name.to_owned()) } else { None }
}

pub(crate) fn pointer(path: &Path) -> String {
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
            let found: Vec<String> = new_paths(Forms::new(before), Forms::new(after)).iter().map(pointer).collect();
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
            new_access(&few, &all, &Terms::default()),
            [Change::warning("board", "anyone could newly set a presence and send broadcasts")]
        );
        assert_eq!(new_access(&all, &few, &Terms::default()), []);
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
