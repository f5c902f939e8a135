//! A wrong kind, command or field does not compile. The test runs rustc itself, because on stable Rust a doctest with
//! `compile_fail` passes for any error.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

const PRELUDE: &str = "
use berth_node_entity::kinds::{Account, Cart, account::Command, counter};
use berth_node_entity::testing::{Scenario, World};
use berth_node_entity::{Context, Message};
type Inputs<'a> = (&'a Context<'a>, berth_client::Client, World, std::num::NonZeroU64);
";

/// Each takes a kind and a command.
const USES: [&str; 5] = [
    r#"Message::to::<KIND>("a", COMMAND)"#,
    r#"context.run_on::<KIND>("a", COMMAND)"#,
    "Scenario::new(KIND).when_command(COMMAND)",
    r#"world.when_command::<KIND>("a", COMMAND)"#,
    r#"client.of::<KIND>("a").send(COMMAND)"#,
];

const DEPOSIT: &str = "Command::Deposit { amount_cents: cents }";

/// A kind, a command, and a part of the error that they cause.
const TYPOS: [[&str; 3]; 5] = [
    ["Acount", DEPOSIT, "`Acount` in this scope"],
    ["Account", "Command::Depost { amount_cents: cents }", "no variant named `Depost`"],
    ["Account", "Command::Deposit { amout_cents: cents }", "has no field named `amout_cents`"],
    ["Cart", DEPOSIT, "mismatched types"],
    ["Account", "counter::Command::Reset", "mismatched types"],
];

#[test]
fn typos_do_not_compile() {
    let program = std::env::current_exe().unwrap();
    let folders = &output_folders(program.ancestors().nth(4).unwrap());

    // The folders may also have the libraries of other builds. The twin without a typo finds two that fit.
    let clients = newest_first(folders, "berth_client");
    let entities = newest_first(folders, "berth_node_entity");
    let mut pairs = clients.iter().flat_map(|client| entities.iter().map(move |entity| [client, entity]));
    let Some(libraries) = pairs.find(|pair| errors(folders, *pair, "Account", DEPOSIT).is_empty()) else {
        panic!("the twin does not compile: {:#?}", errors(folders, [&clients[0], &entities[0]], "Account", DEPOSIT));
    };

    for [kind, command, cause] in TYPOS {
        let errors = errors(folders, libraries, kind, command);
        let has_cause = errors.iter().all(|error| error.contains(cause));
        assert!(has_cause && errors.len() == USES.len(), "{kind}, {command}: {errors:#?}");
    }
}

fn entries(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    folder.read_dir().into_iter().flatten().map(|entry| entry.unwrap().path())
}

/// Cargo writes each library to `build/PACKAGE/HASH/out`.
fn output_folders(build: &Path) -> Vec<PathBuf> {
    entries(build).flat_map(|package| entries(&package)).map(|unit| unit.join("out")).collect()
}

fn newest_first(folders: &[PathBuf], library: &str) -> Vec<PathBuf> {
    let prefix = format!("lib{library}-");
    let is_wanted = |path: &PathBuf| {
        path.extension().is_some_and(|it| it == "rlib")
            && path.file_name().unwrap().to_string_lossy().starts_with(&prefix)
    };
    let mut paths: Vec<_> = folders.iter().flat_map(|folder| entries(folder)).filter(is_wanted).collect();
    paths.sort_by_cached_key(|path| std::cmp::Reverse(path.metadata().unwrap().modified().unwrap()));
    paths
}

/// Checks all uses with this kind and command, and returns a line for each error.
fn errors(folders: &[PathBuf], [client, entity]: [&PathBuf; 2], kind: &str, command: &str) -> Vec<String> {
    let function = |(number, code): (usize, &&str)| {
        let code = code.replace("KIND", kind).replace("COMMAND", command);
        format!("fn use_{number}((context, client, world, cents): Inputs) {{ {code}; }}\n")
    };
    let source = PRELUDE.to_owned() + &USES.iter().enumerate().map(function).collect::<String>();

    let output = tempfile::tempdir().unwrap();
    let mut rustc = Command::new(std::env::var_os("RUSTC").unwrap_or("rustc".into()))
        .args(["-", "--edition=2024", "--crate-type=lib", "--emit=metadata", "--error-format=short", "-Awarnings"])
        .arg(format!("--out-dir={}", output.path().display()))
        .args(folders.iter().map(|folder| format!("-Ldependency={}", folder.display())))
        .arg(format!("--extern=berth_client={}", client.display()))
        .arg(format!("--extern=berth_node_entity={}", entity.display()))
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    rustc.stdin.take().unwrap().write_all(source.as_bytes()).unwrap();

    let printed = String::from_utf8(rustc.wait_with_output().unwrap().stderr).unwrap();
    let is_error =
        |line: &&str| line.contains("error") && !line.starts_with("error: aborting") && !line.contains("--explain");
    printed.lines().filter(is_error).map(str::to_owned).collect()
}
