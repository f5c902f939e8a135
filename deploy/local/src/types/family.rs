//! Widens the rejections of the kinds in a family. A command that runs a relative is rejected with that relative's code. Pure.

use std::collections::{BTreeMap, BTreeSet};

use berth_shared::key::{parent_kind, root_kind};

use super::Kind;

/// The code of a `run` whose entity, or whose entity's parent, does not exist.
const NOT_FOUND: &str = "not-found";

/// Gives each kind of a family the codes of all. If one of them lists none, any code is possible.
pub(super) fn share_rejections(kinds: &mut [Kind]) {
    let children = kinds.iter().filter(|kind| parent_kind(&kind.name).is_some());
    let mut families: BTreeMap<String, Option<BTreeSet<String>>> =
        children.map(|kind| (root_kind(&kind.name).to_owned(), Some([NOT_FOUND.to_owned()].into()))).collect();
    for kind in &*kinds {
        match (families.get_mut(root_kind(&kind.name)), &kind.rejections) {
            (Some(Some(codes)), Some(own)) => codes.extend(own.iter().cloned()),
            (Some(codes), _) => *codes = None,
            (None, _) => {}
        }
    }
    for kind in kinds {
        if let Some(codes) = families.get(root_kind(&kind.name)) {
            kind.rejections = codes.clone().map(Vec::from_iter);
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
        let given =
            [("x", one.clone()), ("x.y", other), ("alone", one.clone()), ("open", Value::Null), ("open.y", one)];
        let mut kinds = given.map(kind);
        share_rejections(&mut kinds);
        let all = ["a", "b", NOT_FOUND];
        assert_eq!(json!(kinds.map(|kind| kind.rejections)), json!([all, all, ["a"], null, null]));
    }
}
