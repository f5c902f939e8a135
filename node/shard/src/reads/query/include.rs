//! Reads the relatives to which the rows of a page refer, each in the view of its row and under its own kind's rules. Blocks.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use berth_node_entity::Registry;
use berth_shared::caller::Claims;
use berth_shared::key::EntityKey;
use berth_shared::protocol::access::User;
use berth_shared::protocol::query::{Included, Match, PAGE_BYTES_MAX, Reference};
use berth_shared::seam::BootInstant;

use super::{Error, Plan, Source};
use crate::reads::in_view::States;
use crate::reads::reader;
use crate::reads::states::SharedView;
use crate::state::history::Past;

/// Limit on the relatives of a page. With the page itself, they must fit into one response.
const BYTES_MAX: usize = 2 * PAGE_BYTES_MAX;
/// A page ends after the row with which it has looked up so many relatives, whether or not they exist.
const LOOKUPS_MAX: usize = 4096;

/// Returns the rows for whose relatives there was room and time, and those relatives. `origins` has each row's place in `sources`.
pub(super) fn read(
    plan: &Plan,
    mut rows: Vec<Match>,
    origins: &[usize],
    sources: &[Source],
    views: &BTreeMap<usize, SharedView>,
    until: BootInstant,
) -> Result<(Vec<Match>, Vec<Included>), Error> {
    let (Some(includes), Some(first)) = (&plan.includes, sources.first()) else { return Ok((rows, Vec::new())) };
    let claims = Claims::from_json(&includes.claims).map_err(|error| Error::Invalid(error.to_string()))?;
    let user = User { principal: &includes.principal, claims: &claims };
    // Taken after the views, so that nothing is shown under rules that are older than the data.
    let registry = first.reader.shard.newest_registry();
    let locked: Vec<_> = views.iter().map(|(origin, view)| (*origin, view.lock())).collect();
    let mut states: BTreeMap<_, _> =
        locked.iter().map(|(origin, view)| (*origin, States::new(&sources[*origin].reader, view, until))).collect();
    let (mut included, mut seen, mut bytes, mut count) = (Vec::new(), BTreeSet::new(), 0, 0);
    for (row, origin) in rows.iter().zip(origins) {
        let (states, before) = (states.get_mut(origin).ok_or(Error::Late)?, included.len());
        for (reference, key) in includes.of_row(&plan.kind, &plan.index, row) {
            if bytes <= BYTES_MAX && seen.insert(key.clone()) {
                let found = relative(states, &registry, user, reference, &key)?;
                bytes += found.as_ref().map_or(0, size);
                included.extend(found);
            }
        }
        if bytes > BYTES_MAX {
            included.truncate(before);
            if count == 0 {
                return Err(Error::TooMuchIncluded(BYTES_MAX));
            }
            break;
        }
        count += 1;
        if bytes >= PAGE_BYTES_MAX || seen.len() >= LOOKUPS_MAX || first.reader.shard.seams.clock.now() >= until {
            break;
        }
    }
    // A replica that was replaced meanwhile may have other states under the same versions.
    if views.keys().any(|origin| sources[*origin].reader.check(sources[*origin].warrant).is_err()) {
        return Err(Error::Late);
    }
    rows.truncate(count);
    Ok((rows, included))
}

/// `None` if the entity does not exist, cannot be read, or has nothing for the caller.
fn relative(
    states: &mut States<'_>,
    registry: &Registry,
    user: User<'_>,
    reference: &Reference,
    key: &EntityKey,
) -> Result<Option<Included>, Error> {
    let (version, json, state_version) = match states.read(key)? {
        Past::State { version, json, state_version } => (version, json, state_version),
        Past::Late => return Err(Error::Late),
        _ => return Ok(None),
    };
    let mut shown = None;
    if let Some(access) = registry.get(key.kind()).and_then(|kind| kind.access()).filter(|_| reference.wants_shown) {
        let readers = access.readers();
        let mut grounds = states.of_ancestors(key.parent(), registry, readers)?.ok_or(Error::Late)?;
        if !readers.names_own_field() || grounds.is_current(states.reader, registry, key, state_version) {
            grounds.own = Some(json.clone());
        }
        let judged = match grounds.judge(access, user, key) {
            // Like any relative that cannot be read, it does not hold up the page.
            Err(reader::Error::MigrationFailed(_)) => None,
            judged => judged.map_err(Error::Unmigrated)?,
        };
        shown = judged.map(|additions| access.state_for(additions, &json, state_version));
    }
    let text = |json: Bytes| String::from_utf8(json.into()).ok();
    let (whole, shown) = (reference.wants_whole.then_some(json).and_then(text), shown.and_then(text));
    let (kind, id) = (key.kind().to_owned(), key.id().to_owned());
    Ok((whole.is_some() || shown.is_some()).then_some(Included { kind, id, version, whole, shown }))
}

fn size(Included { kind, id, whole, shown, .. }: &Included) -> usize {
    kind.len() + id.len() + [whole, shown].into_iter().flatten().map(String::len).sum::<usize>()
}
