//! Writes the places of findings as JSON Pointers (RFC 6901), without the keys of maps, which are users' data. Pure.

use berth_shared::schema::Forms;

/// Appends a segment to a pointer.
pub(crate) fn below(pointer: &str, name: &str) -> String {
    format!("{pointer}/{}", name.replace('~', "~0").replace('/', "~1"))
}

pub(crate) fn segments(pointer: &str) -> impl Iterator<Item = String> {
    pointer.split('/').skip(1).map(|segment| segment.replace("~1", "/").replace("~0", "~"))
}

/// Replaces the segments of a pointer that are no declared fields by `*`.
pub(crate) fn without_keys(pointer: &str, mut forms: Forms<'_>) -> String {
    let mut masked = String::new();
    for name in segments(pointer) {
        let is_field = forms.declares(&name);
        masked = below(&masked, if is_field { &name } else { "*" });
        forms = if is_field { forms.member(&name) } else { forms.unnamed() };
    }
    masked
}
