//! The list of subcommands in `berth --help`, grouped by task. clap would print them as one list of whole descriptions.

use std::fmt::Write;

/// A subcommand's name, and the line that describes it.
type Entry = (&'static str, &'static str);

const GROUPS: [(&str, &[Entry]); 7] = [
    (
        "to build an application",
        &[
            ("init", "Create a project"),
            ("check", "Load kinds in TypeScript, and update their types"),
            ("test", "Run the tests of kinds in TypeScript"),
            ("types", "Print the types of kinds for a client"),
            ("k6", "Write a load test for your kinds"),
        ],
    ),
    (
        "to work with entities",
        &[
            ("call", "Run a command of an entity"),
            ("get", "Print the state of an entity"),
            ("history", "Print the events of an entity"),
            ("find", "List the entities of a kind"),
        ],
    ),
    (
        "to release kinds",
        &[
            ("deploy", "Deploy kinds in TypeScript to a running cluster"),
            ("deployments", "List the recent deployments"),
            ("rollback", "Deploy an earlier deployment again"),
            ("rehearse", "Try this program's kinds on a copy of the data"),
        ],
    ),
    (
        "to set up",
        &[
            ("secure", "Write certificates and settings for several machines"),
            ("secrets", "Write the Kubernetes Secrets for production"),
            ("completions", "Print the completions for a shell"),
        ],
    ),
    (
        "to operate a cluster",
        &[
            ("status", "Show nodes, shards and what needs attention"),
            ("runbook", "Print what to do about a finding"),
            ("logs", "Print recent decisions, with their times and log lines"),
            ("node", "Add, drain, kill or start a node of a one-process cluster"),
            ("split", "Double the number of shards"),
            ("calls", "Release or end the calls that a restored cluster holds"),
            ("penalties", "List or lift the penalties of commands that harmed a node"),
        ],
    ),
    (
        "to get data back",
        &[
            ("undelete", "Bring back a deleted entity"),
            ("recover", "Recover shards that have lost their quorum"),
            ("restore", "Restore an archive into a new cluster"),
            ("verify", "Check that an archive can be restored"),
            ("choose", "Say which timeline of an archive counts"),
        ],
    ),
    ("to learn more", &[("help", "Describe a command and its options")]),
];

/// Returns clap's template for the whole help.
pub(crate) fn help_template() -> String {
    let mut template = String::from("{about-with-newline}\n{usage-heading} {usage}\n\n");
    for (task, entries) in GROUPS {
        _ = writeln!(template, "Commands {task}:");
        for (name, line) in entries {
            _ = writeln!(template, "  {name:<13}{line}");
        }
        template.push('\n');
    }

    template + "Options:\n{options}"
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use crate::command_line::CommandLine;

    #[test]
    fn the_help_lists_each_subcommand_once() {
        let mut command = CommandLine::command();
        let help = command.render_long_help().to_string();
        let (overview, _) = help.split_once("Options:").unwrap();
        let entries: Vec<_> =
            overview.lines().filter(|line| line.starts_with("  ") && !line.starts_with("   ")).collect();
        assert!(entries.iter().all(|line| line.len() <= 80), "{overview}");

        let mut listed: Vec<_> = entries.iter().filter_map(|line| line.split_whitespace().next()).collect();
        let mut existing: Vec<_> = command.get_subcommands().map(clap::Command::get_name).collect();
        listed.sort_unstable();
        existing.sort_unstable();
        assert_eq!(listed, existing);
    }
}
