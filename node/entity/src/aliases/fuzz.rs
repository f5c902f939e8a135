//! The fuzz target for the survey of undeclared names.

use schemars::JsonSchema;
use serde::Deserialize;

use super::survey::Survey;

#[derive(Debug, Default, PartialEq, Deserialize, JsonSchema)]
#[serde(default)]
struct Tree {
    #[serde(alias = "c")]
    children: Vec<Tree>,
    #[serde(flatten)]
    leaf: Leaf,
}

#[derive(Debug, Default, PartialEq, Deserialize, JsonSchema)]
struct Leaf {
    #[serde(alias = "w")]
    width: Option<u8>,
    #[serde(alias = "h")]
    height: Option<u8>,
}

/// Whatever the bytes are, nothing panics. Replacing the aliases keeps the value, and leaves none.
pub fn survey(bytes: &[u8]) {
    let read = |json: &str| serde_json::from_str::<Tree>(json).ok();
    let reads = |json: &str| read(json).is_some();
    let Some(json) = std::str::from_utf8(bytes).ok().filter(|json| reads(json)) else { return };

    let schema = schemars::schema_for!(Tree).to_value();
    let survey = Survey::new(&schema, json, &reads, usize::MAX).expect("it has no limit");
    for reading in survey.readings() {
        assert_eq!(read(&reading), read(json));
        assert!(Survey::new(&schema, &reading, &reads, usize::MAX).is_some_and(|again| !again.has_aliases()));
    }
}
