//! Small files of the simulated disk. They change as a whole, and take no room.

use std::io;

use super::super::check_name;
use super::{Operation, SimulatedDisk, fail_if};

pub(super) fn read(disk: &SimulatedDisk, name: &str) -> io::Result<Option<Vec<u8>>> {
    check_name(name)?;
    let state = disk.shared.state.lock();
    state.check_power()?;
    fail_if(state.faults.read, "read")?;
    if let Some(bad) = state.bad_small_files.get(name) {
        bad.check_read(0..usize::MAX)?;
    }
    Ok(state.small_files.get(name).cloned())
}

/// Replaces a file, or removes it if `bytes` is `None`.
pub(super) fn change(disk: &SimulatedDisk, name: &str, bytes: Option<&[u8]>) -> io::Result<()> {
    check_name(name)?;
    disk.watched(name, Operation::Replace, || {
        let mut state = disk.shared.state.lock();
        state.check_power()?;
        let fault = if bytes.is_some() { state.faults.write_small } else { state.faults.remove_small };
        fail_if(state.faults.write.or(fault), "write")?;
        if state.count_operation().is_err() {
            state.small_unfinished = Some((name.to_owned(), bytes.map(<[u8]>::to_vec)));
            return state.check_power();
        }
        match bytes {
            Some(bytes) => state.small_files.insert(name.to_owned(), bytes.to_vec()),
            None => state.small_files.remove(name),
        };
        state.bad_small_files.remove(name);
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::super::super::Disk;
    use super::*;

    #[test]
    fn a_removal_is_durable_once_it_returns() {
        let survivors = |disk: &SimulatedDisk| -> BTreeSet<Option<Vec<u8>>> {
            (0..50).map(|seed| disk.power_cut(seed).read_small("f").unwrap()).collect()
        };
        let disk = SimulatedDisk::new();
        disk.write_small("f", b"old").unwrap();
        let interrupted = disk.process_killed();
        disk.remove("f").unwrap();
        assert_eq!(survivors(&disk), BTreeSet::from([None]));
        interrupted.cut_power_after(0);
        interrupted.remove("f").unwrap_err();
        assert_eq!(survivors(&interrupted), BTreeSet::from([None, Some(b"old".to_vec())]));
    }
}
