//! Refuses a file that has been imported under another name, such as a second download. A ledger is found by its name, so it
//! would not notice that by itself.

use std::sync::Arc;

use anyhow::bail;
use berth_client::Client;

use super::digests::Digests;
use super::ledger::Ledger;
use super::scan::{Input, Selection};
use crate::files::store::{self, Store};
use crate::files::{Beginning, Catalogue};

/// Reads the file's first commands, if it has any.
pub(super) async fn beginning(input: &Arc<Input>) -> anyhow::Result<Option<Beginning>> {
    let mut scan = input.scan(Selection::all());
    let mut beginning = Beginning::default();
    let mut sum = 0_u64;
    while !beginning.is_full() {
        let line = match scan.next().await {
            Ok(Some(line)) => line,
            Err(error) if beginning.is_empty() => return Err(error),
            // The import reports an error once it has sent the lines before it.
            Ok(None) | Err(_) => break,
        };
        for (key, _) in line.commands.iter().flatten() {
            sum = sum.wrapping_add(key.digest);
            beginning.add(|| format!("{sum:016x}"));
        }
    }
    Ok((!beginning.is_empty()).then_some(beginning))
}

/// Fails if an import is new, and repeats the beginning of another one, or all its commands. Otherwise it notes the import for later
/// checks.
pub(super) async fn check(
    input: &Arc<Input>,
    beginning: &Beginning,
    name: &str,
    client: &Client,
) -> anyhow::Result<()> {
    let catalogue = match Catalogue::load(client, "", beginning).await {
        Err(error) if error.is_forbidden() => bail!("{error}. A credential for only some imports needs a --name"),
        catalogue => catalogue?,
    };
    if catalogue.others(name).next().is_some() && load(client, name).await?.is_none() {
        let mut earlier = Vec::new();
        for other in catalogue.others(name) {
            earlier.extend(load(client, other).await?.map(|ledger| (other.as_str(), ledger)));
        }
        let begun = earlier.iter().map(|(other, _)| *other).rfind(|other| catalogue.has_same_beginning(other));
        if let Some(other) = find_repeated(input, earlier).await? {
            bail!(
                "it repeats the commands of the import {other:?}. To send only the lines that are new, add --name {other:?}. \
                 To run all of them again, add --name {name:?}"
            );
        }
        if let Some(other) = begun {
            bail!(
                "its first lines repeat those of the import {other:?}. Remove the lines that have been imported. To run all of \
                 them again, add --name {name:?}"
            );
        }
    }
    Ok(catalogue.add(name).await?)
}

/// Notes an import whose name the user has chosen. The credential may be limited to that name.
pub(super) async fn note(beginning: &Beginning, name: &str, client: &Client) -> Result<(), store::Error> {
    match async { Catalogue::load(client, "", beginning).await?.add(name).await }.await {
        Err(error) if error.is_forbidden() => Ok(()),
        noted => noted,
    }
}

/// `None` unless a command may have taken effect.
async fn load(client: &Client, name: &str) -> Result<Option<Ledger>, store::Error> {
    Ok(Store::new(client, name).load::<Ledger>().await?.filter(|ledger| ledger.commands > 0))
}

/// Compares the file with all ledgers in one scan.
async fn find_repeated<'a>(input: &Arc<Input>, earlier: Vec<(&'a str, Ledger)>) -> anyhow::Result<Option<&'a str>> {
    let claimed = earlier.iter().map(|(_, ledger)| ledger.claimed_lines());
    let Some(longest) = claimed.max_by_key(|lines| *lines.range.end()) else { return Ok(None) };

    let mut scan = input.scan(longest);
    let mut found = vec![Digests::default(); earlier.len()];
    while let Some(line) = scan.next().await? {
        for (key, _) in line.commands.iter().flatten() {
            for (_, digests) in earlier.iter().zip(&mut found).filter(|((_, ledger), _)| ledger.is_claimed(*key)) {
                digests.add(key.line, key.digest);
            }
        }
    }

    let mut compared = earlier.into_iter().zip(found).rev();
    Ok(compared.find_map(|((name, ledger), digests)| digests.difference(ledger.digests).is_none().then_some(name)))
}
