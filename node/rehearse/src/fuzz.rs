//! The fuzz target for the lines that two releases exchange, and for the comparison of their schemas and states.

use std::sync::LazyLock;

use berth_node_entity::Registry;
use serde_json::Value;

use crate::check::exposure;
use crate::difference::{self, Side};
use crate::outline::Outline;
use crate::previous::protocol::{self, Hello, Response};

static KINDS: LazyLock<Registry> = LazyLock::new(Registry::all_examples);

/// Whatever the bytes are, nothing panics, and nothing differs from itself.
pub fn rehearsal(bytes: &[u8]) {
    let mut answers = Vec::new();
    let _ = crate::serve(&KINDS, bytes, &mut answers);
    for line in answers.split(|byte| *byte == b'\n').skip(1).filter(|line| !line.is_empty()) {
        let json = protocol::marked(line).expect("every line is marked");
        serde_json::from_slice::<Response>(json).expect("every answer can be read");
    }
    let lines = || bytes.split(|byte| *byte == b'\n').map(|line| protocol::marked(line).unwrap_or(line));
    for outline in lines().filter_map(|line| serde_json::from_slice::<Hello>(line).ok()).flat_map(|hello| hello.kinds) {
        assert!(exposure::between(&outline.1, &outline.1).is_empty());
        exposure::between(&Outline::default(), &outline.1);
    }
    if let [schema, one, other] =
        &lines().filter_map(|line| serde_json::from_slice(line).ok()).collect::<Vec<Value>>()[..]
    {
        assert!(difference::between(&Side::new(one, schema), &Side::new(one, schema)).is_empty());
        difference::between(&Side::new(one, schema), &Side::new(other, schema));
    }
}
