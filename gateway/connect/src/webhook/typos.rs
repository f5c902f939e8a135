//! Finds mistakes in `answer` at the start. They would otherwise show only after a webhook has been delivered, which cannot be
//! taken back. Whatever the program calculates is left alone.

use berth_client::{Client, Code};

use crate::driver::{Invalid, Unfit};
use crate::jq::{Members, Outline};

const INPUTS: [&str; 3] = ["record", "status", "body"];
const REQUIRED: [&str; 3] = ["kind", "id", "command"];

/// Checks the names of the fields that the program reads and gives.
pub(super) fn check_fields(outline: &Outline) -> Result<(), String> {
    if let Some(name) = outline.inputs.fields.iter().find(|name| !INPUTS.contains(&name.as_str())) {
        return Err(format!("its input is {{record, status, body}}, which has no `{name}`"));
    }
    for members in &outline.outputs {
        let names: Vec<&str> = members.iter().map(|(name, _)| name.as_str()).collect();
        if let Some(name) = names.iter().find(|name| **name != "body" && !REQUIRED.contains(name)) {
            return Err(format!("a command is {{kind, id, command, body}}, and has no `{name}`"));
        }
        if let Some(name) = REQUIRED.iter().find(|name| !names.contains(name)) {
            return Err(format!("a command is {{kind, id, command, body}}, and needs `{name}`"));
        }
    }
    Ok(())
}

/// Asks Berth for the kinds and commands that the program names.
pub(super) async fn check_names(outline: &Outline, client: &Client) -> Result<(), Unfit> {
    for members in &outline.outputs {
        let Some(kind) = constant(members, "kind") else { continue };
        let description = client.kind(kind).await.map_err(|error| match error.code() {
            Some(Code::UnknownKind) => Invalid::new("answer", format!("Berth has no kind `{kind}`")).into(),
            _ => crate::feed::unfit("answer", &error),
        })?;
        if let (Some(name), Some(commands)) = (constant(members, "command"), description["commands"].as_object())
            && !commands.contains_key(name)
        {
            let known = commands.keys().map(String::as_str).collect::<Vec<_>>().join(", ");
            return Err(Invalid::new("answer", format!("the kind {kind} has no command `{name}`, only {known}")).into());
        }
    }
    Ok(())
}

fn constant<'a>(members: &'a Members, name: &str) -> Option<&'a str> {
    members.iter().rfind(|(key, _)| key == name)?.1.as_deref()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_certain_mistakes_are_refused() {
        let good = r#"{kind: "a", id: .record.id, command: "b"}"#;
        for (code, wrong) in [
            (format!("select(.stauts == 200) | {good}"), Some("`stauts`")),
            (format!("select(.status == 200) | {}", good.replace("record", "recrod")), Some("`recrod`")),
            (format!("{good}, if .body then {} else empty end", good.replace("id:", "di:")), Some("no `di`")),
            (r#".body.items[] | {kind: "a", id}"#.to_owned(), Some("needs `command`")),
            (r#".body.items[] | {kind: "a", id: .key, command: "b", body: {any: .other}}"#.to_owned(), None),
            (r#"{id: (.record | .key)} + {kind: "a", command: "b"}"#.to_owned(), None),
            (format!(".extra = 1 | {{a: .extra}} | {good}"), None),
        ] {
            let found = check_fields(&Outline::of(&code)).err();
            assert_eq!(found.is_some(), wrong.is_some(), "{code}: {found:?}");
            assert!(found.unwrap_or_default().contains(wrong.unwrap_or_default()), "{code}");
        }
    }
}
