//! Aims damage at the bytes of a disk that are in use, and tells whether any is left there. It finds them with the parsers of the
//! audit, and asks the node nothing.
//!
//! It stays outside the two cases that a node cannot repair: the loss of only those batches that are newer than the journal's recorded
//! end, and the loss of both copies of the identity.

use std::ops::Range;

use berth_node::cluster::identity;
use berth_node::disk::{Damage, Disk, SimulatedDisk};
use berth_node::store::tamper;
use berth_shared::ids::ShardId;
use berth_shared::seam::Random;

use crate::audit::journal::{self, END_FILE, Journal};
use crate::audit::store;
use crate::plan::damage::{Harm, Target};

/// Lengths of zeroed and unreadable ranges: a few bytes, a sector, a page, and many pages.
const LENGTHS: [usize; 4] = [16, 512, 4096, 64 << 10];
/// The kind of entities whose rows are aimed at.
const KIND: &str = "counter";

/// A range of a file.
type Place = (String, Range<usize>);

/// Damages the disk, and returns the name of the file. `None` if the disk has no such bytes at the moment.
pub fn inflict(disk: &SimulatedDisk, harm: Harm, random: &dyn Random) -> Option<String> {
    let length = pick(LENGTHS.into(), random)?;
    let aim = |target| aim(disk, target, random);
    let (file, damage) = match harm {
        Harm::LostEnd => return lose_end(disk),
        Harm::ChangedEvent => return change_event(disk),
        Harm::FlippedBit(target) => {
            aim(target).map(|(file, at)| (file, Damage::FlippedBit(8 * at + (random.next_u64() % 8) as usize)))?
        }
        Harm::Zeros(target) => aim(target).map(|(file, at)| (file, Damage::Zeros(at..at + length)))?,
        Harm::Unreadable(target) => aim(target).map(|(file, at)| (file, Damage::Unreadable(at..at + length)))?,
        Harm::Shortened(target) => aim(target).map(|(file, at)| (file, Damage::Shortened(at - at % length)))?,
    };
    tracing::info!("{file} gets {damage:?}");
    disk.damage(&file, &damage);
    Some(file)
}

/// Fails if the store's last checkpoint or a needed batch of the journal is damaged.
pub fn check_used_bytes(disk: &SimulatedDisk) -> Result<(), String> {
    Journal::read(disk)?;
    let pages = store::used_pages(disk)?.into_iter().map(|page| (store::FILE.to_owned(), page));
    for (name, span) in pages.chain(journal::needed_batches(disk).into_values()) {
        let file = disk.open_plain(&name).ok().flatten().ok_or_else(|| format!("{name} cannot be opened"))?;
        file.read_at(span.start as u64, &mut vec![0; span.len()]).map_err(|error| format!("{name}: {error}"))?;
    }
    Ok(())
}

/// True if the disk has damage that may yet cause a repair, at the next start if not before.
pub fn may_need_repair(disk: &SimulatedDisk) -> bool {
    let is_redundant = |name: &str| [identity::FILE, identity::COPY, END_FILE].contains(&name);
    disk.damaged_files().iter().any(|name| !is_redundant(name))
}

/// A file, and the offset of a byte in it. That byte is not zero, so it is no padding, and zeros change it.
fn aim(disk: &SimulatedDisk, target: Target, random: &dyn Random) -> Option<(String, usize)> {
    let (file, span) = pick(places(disk, target), random)?;
    let bytes = content(disk, &file, span.clone());
    let used = span.zip(bytes).filter(|(_, byte)| *byte != 0).map(|(at, _)| at);
    Some((file, pick(used.collect(), random)?))
}

fn places(disk: &SimulatedDisk, target: Target) -> Vec<Place> {
    let pages = || store::used_pages(disk).into_iter().flatten().map(|page| (store::FILE.to_owned(), page));
    let has_rows =
        |(file, page): &Place| content(disk, file, page.clone()).windows(KIND.len()).any(|key| key == KIND.as_bytes());
    match target {
        Target::Journal => {
            let Some(end) = recorded_end(disk) else { return Vec::new() };
            journal::needed_batches(disk).range(..=end).map(|(_, place)| place.clone()).collect()
        }
        Target::Store => pages().filter(|(_, page)| page.start > 0).collect(),
        Target::Rows => pages().filter(has_rows).collect(),
        Target::StoreHeader => pages().filter(|(_, page)| page.start == 0).collect(),
        Target::Other => other_files(disk).into_iter().map(|name| (name, 0..usize::MAX)).collect(),
    }
}

fn other_files(disk: &SimulatedDisk) -> Vec<String> {
    let (batches, damaged) = (journal::needed_batches(disk), disk.damaged_files());
    let is_identity = |name: &str| [identity::FILE, identity::COPY].contains(&name);
    let mut names = disk.file_names();
    names.extend(disk.small_files().into_iter().map(|(name, _)| name));
    names.retain(|name| name != store::FILE && batches.values().all(|(segment, _)| segment != name));
    if damaged.iter().any(|name| is_identity(name)) {
        names.retain(|name| !is_identity(name));
    }
    if damaged.iter().any(|name| journal::is_segment(name)) {
        names.retain(|name| name != END_FILE);
    }
    names
}

/// The recorded end, if the node can read it too.
fn recorded_end(disk: &SimulatedDisk) -> Option<u64> {
    journal::recorded_end(disk).filter(|_| disk.damaged_files().iter().all(|name| name != END_FILE))
}

fn lose_end(disk: &SimulatedDisk) -> Option<String> {
    let (end, batches) = (recorded_end(disk)?, journal::needed_batches(disk));
    let (first, _) = batches.get(&end)?;
    tracing::info!("the journal loses its batches from {end} on");
    for (_, (file, span)) in batches.range(end..) {
        disk.damage(file, &Damage::Zeros(span.start..usize::MAX));
    }
    Some(first.clone())
}

/// No client checks the time of a counter's event, so the replica may serve it until a comparison has found it.
fn change_event(disk: &SimulatedDisk) -> Option<String> {
    let changed = tamper::change_event(disk, ShardId(0), &mut |key, event| {
        let is_wanted = key.kind() == KIND && key.id().starts_with('c');
        event.time_micros -= u64::from(is_wanted);
        is_wanted
    });
    changed.expect("the store was sound").then(|| store::FILE.to_owned())
}

/// The durable bytes of `span`, as far as the file has them.
fn content(disk: &SimulatedDisk, file: &str, span: Range<usize>) -> Vec<u8> {
    let part = |bytes: &[u8]| bytes.get(span.start..span.end.min(bytes.len())).unwrap_or_default().to_vec();
    let of_small = || disk.small_files().iter().find(|(name, _)| name == file).map(|(_, bytes)| part(bytes));
    disk.read_synced(file, part).or_else(of_small).unwrap_or_default()
}

fn pick<T>(mut choices: Vec<T>, random: &dyn Random) -> Option<T> {
    let place = random.next_u64().checked_rem(choices.len() as u64)?;
    Some(choices.swap_remove(place as usize))
}
