//! Finds the fields that a whole flow reads from the records of its source, so that a table which lacks one can be refused. It writes
//! the steps and the sink's SQL as one jq program, which is only analysed, and never run.

use std::sync::LazyLock;

use fancy_regex::Regex;
use serde_json::{Value, json};

use crate::jq::{Inputs, Jq};

/// `$1->>'name'` or `$1->'name'`. In SQLite, a name that begins with `$` is a path.
static SQL_FIELD: LazyLock<Result<Regex, fancy_regex::Error>> =
    LazyLock::new(|| Regex::new(r"\$1\s*->>?\s*'([^'$]+)'"));

/// The steps must be valid.
pub(crate) fn read_by(steps: &[Value], sink: &Value) -> Result<Inputs, String> {
    // The line break ends a comment.
    let part = |step: &Value| match step["jq"].as_str() {
        Some(code) => format!("({code}\n)"),
        None => format!("(.[{}] = ({}\n))", step["as"], step["id"].as_str().unwrap_or(".")),
    };
    let mut parts: Vec<String> = steps.iter().map(part).collect();

    let statements = sink["sql"].as_array().map_or(std::slice::from_ref(&sink["sql"]), Vec::as_slice);
    let pattern = SQL_FIELD.as_ref().map_err(ToString::to_string)?;
    let found = statements.iter().filter_map(Value::as_str).flat_map(|statement| pattern.captures_iter(statement));
    let fields: Vec<String> = found.flatten().map(|groups| format!(".[{}]", json!(&groups[1]))).collect();
    parts.push(format!("[{}]", fields.join(", ")));

    Ok(Jq::compile(&parts.join(" | "))?.outline().inputs.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_count_until_a_step_replaces_the_record() {
        let enrich = json!({ "enrich": "customer", "id": ".buyer", "as": "customer" });
        let sink = json!({ "sql": ["insert into a values ($1->>'id', $1 -> 'customer'->>'name', $1->>'$.x')"] });
        for (last, expected) in
            [("select(.paid) # only those", &["buyer", "id", "paid"][..]), ("{id: .key}", &["buyer", "key"])]
        {
            let inputs = read_by(&[enrich.clone(), json!({ "jq": last })], &sink).unwrap();
            assert_eq!(Vec::from_iter(inputs.fields), expected);
        }
    }
}
