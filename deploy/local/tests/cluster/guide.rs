//! The program in `node/README.md` is `examples/lamp.rs`, which is compiled and tested, and its `Cargo.toml` matches ours.

use toml_edit::DocumentMut;

const GUIDE: &str = include_str!("../../../../node/README.md");

/// The guide's first code block in this language.
fn block(language: &str) -> &'static str {
    GUIDE.split_once(&format!("```{language}\n")).unwrap().1.split_once("```").unwrap().0
}

#[test]
fn the_program_of_the_guide_is_the_example() {
    assert_eq!(block("rust"), include_str!("../../examples/lamp.rs"));
}

/// With another major version of `schemars` or `serde`, a kind would implement other traits than `Entity` requires.
#[test]
fn the_guide_asks_for_the_versions_that_berth_uses() {
    let ours: DocumentMut = include_str!("../../../../Cargo.toml").parse().unwrap();
    let guide: DocumentMut = block("toml").parse().unwrap();
    let version = |item: &toml_edit::Item| item.get("version").unwrap_or(item).as_str().unwrap().to_owned();
    for name in ["mimalloc", "schemars", "serde", "serde_json"] {
        let (ours, guide) = (version(&ours["workspace"]["dependencies"][name]), version(&guide["dependencies"][name]));
        assert!(format!("{ours}.").starts_with(&format!("{guide}.")), "{name}: {guide} is not {ours}");
    }
}
