//! Widens the rejections of the kinds in a family. A command that runs a relative is rejected with that relative's code. Pure.

use std::collections::BTreeSet;

use berth_shared::key::{parent_kind, root_kind};

use super::Kind;

/// The code of a `run` whose entity, or whose entity's parent, does not exist.
const NOT_FOUND: &str = "not-found";

/// Gives each kind of a family the codes that any of them lists. If one of them lists none, others are possible too.
pub(super) fn share_rejections(kinds: &mut [Kind]) {
    let children = kinds.iter().filter(|kind| parent_kind(&kind.name).is_some());
    let roots: BTreeSet<String> = children.map(|kind| root_kind(&kind.name).to_owned()).collect();

    for root in roots {
        let family: Vec<_> = kinds.iter_mut().filter(|kind| root_kind(&kind.name) == root).collect();
        let lists: Vec<_> = family.iter().filter_map(|kind| kind.rejections.clone()).collect();
        if lists.is_empty() {
            continue;
        }

        let has_unlisted = lists.len() < family.len();
        let codes: BTreeSet<String> = lists.into_iter().flatten().chain([NOT_FOUND.to_owned()]).collect();
        for kind in family {
            kind.rejections = Some(codes.iter().cloned().collect());
            kind.has_unlisted_rejections = has_unlisted;
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn relatives_share_their_rejections() {
        let kind = |(name, codes): (&str, Value)| -> Kind {
            let kind = json!({ "kind": name, "state": true, "reply": true, "commands": {}, "events": {}, "rejections": codes });
            serde_json::from_value(kind).unwrap()
        };
        let (one, other) = (json!(["a"]), json!(["b"]));
        let given = [
            ("x", one.clone()),
            ("x.y", other),
            ("alone", one.clone()),
            ("open", Value::Null),
            ("open.y", one),
            ("none.y", Value::Null),
        ];
        let mut kinds = given.map(kind);
        share_rejections(&mut kinds);
        let (all, known) = (["a", "b", NOT_FOUND], ["a", NOT_FOUND]);
        assert_eq!(kinds.each_ref().map(|kind| kind.has_unlisted_rejections), [false, false, false, true, true, false]);
        assert_eq!(json!(kinds.map(|kind| kind.rejections)), json!([all, all, ["a"], known, known, null]));
    }
}
