//! Turns a page of the manual into a tree of elements, from which `runbook.js` builds the document. The console makes no markup from
//! text, so it cannot take HTML. Pure.
//!
//! A node of the tree is a string, or an object with `tag` and `children`. A heading also has an `id`, a link a `target`, and a
//! numbered list a `start`. The children of a `thead` are the names of the columns.

use std::ops::Range;

use pulldown_cmark::{Event, HeadingLevel, Options, Parser, Tag};
use serde_json::{Value, json};

pub(super) struct Heading {
    /// Its offset in the page.
    pub(super) start: usize,
    pub(super) level: HeadingLevel,
    pub(super) anchor: String,
}

/// The nodes of a page, as an array.
pub(super) fn tree(page: &str) -> Value {
    Value::Array(nodes(&mut parse(page).map(|(event, _)| event)))
}

pub(super) fn headings(page: &str) -> Vec<Heading> {
    let (mut events, mut found) = (parse(page), Vec::new());
    while let Some((event, range)) = events.next() {
        if let Event::Start(Tag::Heading { level, .. }) = event {
            let title = nodes(&mut events.by_ref().map(|(event, _)| event));
            found.push(Heading { start: range.start, level, anchor: anchor_of(&title) });
        }
    }
    found
}

fn parse(page: &str) -> impl Iterator<Item = (Event<'_>, Range<usize>)> {
    Parser::new_ext(page, Options::ENABLE_TABLES).into_offset_iter()
}

/// Takes the events up to the end of the open element.
fn nodes(events: &mut dyn Iterator<Item = Event<'_>>) -> Vec<Value> {
    let mut found = Vec::new();
    while let Some(event) = events.next() {
        match event {
            Event::Start(tag) => found.extend(element(&tag, &nodes(events))),
            Event::End(_) => break,
            Event::Text(text) | Event::Html(text) | Event::InlineHtml(text) => found.push(text.into_string().into()),
            Event::Code(code) => found.push(json!({ "tag": "code", "children": [code.into_string()] })),
            Event::SoftBreak => found.push("\n".into()),
            Event::HardBreak => found.push(json!({ "tag": "br", "children": [] })),
            Event::Rule => found.push(json!({ "tag": "hr", "children": [] })),
            // The others need options that are off.
            _ => {}
        }
    }
    found
}

/// `None` for pictures, which are not embedded, and for comments, which only direct the tools of the manual.
fn element(tag: &Tag<'_>, children: &[Value]) -> Option<Value> {
    let plain = |name: &str| json!({ "tag": name, "children": children });
    Some(match tag {
        Tag::Image { .. } => return None,
        Tag::HtmlBlock if is_comment(text_of(children).trim()) => return None,
        Tag::Paragraph | Tag::HtmlBlock => plain("p"),
        Tag::Heading { level, .. } => {
            json!({ "tag": level.to_string(), "id": anchor_of(children), "children": children })
        }
        Tag::BlockQuote(_) => plain("blockquote"),
        Tag::CodeBlock(_) => json!({ "tag": "pre", "children": [plain("code")] }),
        Tag::List(Some(start)) => json!({ "tag": "ol", "start": start, "children": children }),
        Tag::List(None) => plain("ul"),
        Tag::Item => plain("li"),
        Tag::Table(_) => plain("table"),
        Tag::TableHead => {
            let names: Vec<String> = children.iter().map(text_in).collect();
            json!({ "tag": "thead", "children": names })
        }
        Tag::TableRow => plain("tr"),
        Tag::TableCell => plain("td"),
        Tag::Emphasis => plain("em"),
        Tag::Strong => plain("strong"),
        Tag::Link { dest_url, .. } => json!({ "tag": "a", "target": dest_url.to_string(), "children": children }),
        // The others need options that are off.
        _ => plain("span"),
    })
}

fn is_comment(html: &str) -> bool {
    html.starts_with("<!--") && html.ends_with("-->")
}

/// The anchor that GitHub and the book give a heading.
fn anchor_of(title: &[Value]) -> String {
    let title = text_of(title).to_lowercase().replace(' ', "-");
    title.chars().filter(|character| character.is_alphanumeric() || "-_".contains(*character)).collect()
}

fn text_of(nodes: &[Value]) -> String {
    nodes.iter().map(text_in).collect()
}

fn text_in(node: &Value) -> String {
    match node["children"].as_array() {
        Some(children) => text_of(children),
        None => node.as_str().unwrap_or_default().to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn raw_html_stays_text() {
        for page in ["<script>alert(1)</script>", "a <b onclick=\"b()\">c</b>"] {
            let tree = tree(page);
            assert_eq!(tree[0]["tag"], "p");
            assert!(tree[0]["children"].as_array().unwrap().iter().all(Value::is_string), "{tree}");
            assert_eq!(text_in(&tree[0]).trim(), page);
        }
    }

    #[test]
    fn comments_and_pictures_are_left_out() {
        assert_eq!(tree("<!-- run: ls -->\n\n![a](b.png)\n"), json!([{ "tag": "p", "children": [] }]));
    }

    #[test]
    fn a_table_names_its_columns() {
        let tree = tree("| `a` | b |\n| --- | --- |\n| `c\\|d` | [e](f.md#g) |\n");
        assert_eq!(tree[0]["children"][0], json!({ "tag": "thead", "children": ["a", "b"] }));
        let cells = &tree[0]["children"][1]["children"];
        assert_eq!(cells[0]["children"], json!([{ "tag": "code", "children": ["c|d"] }]));
        assert_eq!(cells[1]["children"], json!([{ "tag": "a", "target": "f.md#g", "children": ["e"] }]));
    }

    #[test]
    fn only_headings_have_anchors() {
        let page = "```sh\n# A comment\n```\n\n## 1. Run `berth status`\n";
        let found: Vec<_> = headings(page).into_iter().map(|heading| (heading.start, heading.anchor)).collect();
        assert_eq!(found, [(page.find("##").unwrap(), "1-run-berth-status".to_owned())]);
        assert_eq!(tree(page)[1]["id"], "1-run-berth-status");
    }
}
