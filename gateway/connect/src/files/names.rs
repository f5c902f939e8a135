//! Matches the columns of a table with the fields that a program reads. jq gives null for a field that is not there, so a header in
//! another spelling would otherwise be imported as empty values. Pure.

use unicode_normalization::UnicodeNormalization;

use crate::jq::Inputs;

/// So many of a table's columns are listed in a refusal.
const LISTED_MAX: usize = 20;

/// Returns the name of each column's field. That is the program's spelling if the column differs from it only in letter case or
/// Unicode form. The error is the cause.
pub(super) fn fit(columns: &[String], inputs: &Inputs) -> Result<Vec<String>, String> {
    let mut fields = columns.to_vec();
    for wanted in inputs.fields.iter().filter(|wanted| !columns.contains(wanted)) {
        let key = fold(wanted);
        // A column that the program reads in its own spelling keeps that.
        let is_match = |place: &usize| !inputs.fields.contains(&fields[*place]) && fold(&fields[*place]) == key;
        match (0..fields.len()).filter(is_match).collect::<Vec<_>>()[..] {
            [] => {}
            [place] => fields[place].clone_from(wanted),
            [one, other, ..] => {
                return Err(format!(
                    "both {:?} and {:?} could be the column {wanted:?}; rename one",
                    fields[one], fields[other]
                ));
            }
        }
    }

    let is_lacking = |choices: &&Vec<String>| !choices.iter().any(|choice| fields.contains(choice));
    let Some(choices) = inputs.needs.iter().find(is_lacking) else { return Ok(fields) };
    let more = if columns.len() > LISTED_MAX { ", …" } else { "" };
    Err(format!(
        "the column {} is read, but the file has only {}{more}. Correct the header or the program. If the column is optional, \
         read it in jq as .[{:?}]?",
        quoted(choices).join(" or "),
        quoted(&columns[..columns.len().min(LISTED_MAX)]).join(", "),
        choices.first().map_or("", String::as_str),
    ))
}

fn fold(name: &str) -> String {
    // The capital of ß is SS.
    name.to_uppercase().to_lowercase().nfc().collect()
}

fn quoted(names: &[String]) -> Vec<String> {
    names.iter().map(|name| format!("{name:?}")).collect()
}
