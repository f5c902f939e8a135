//! Tells whether the last record of a file may be cut. No waiting can show that a copy has ended and not merely stalled, so only
//! the content counts. All calls block.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Seek};
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::{Options, Rows, gzip};

/// A record that may be cut.
pub(super) struct Doubtful {
    /// `u64::MAX` if the record cannot be read at all.
    pub(super) number: u64,
    pub(super) line: u64,
}

/// Returns the last record if it may be cut. Only the first `bytes` count. A file that cannot be opened is reported when it is read.
pub(super) fn doubtful_record(path: &Path, bytes: u64, options: &Options) -> Option<Doubtful> {
    doubtful_in(File::open(path).ok()?, path, bytes, options)
}

/// The line of the last record, if that may be cut and a reader would not notice. It moves the file's offset.
pub(crate) fn doubtful_line(file: &File, path: &Path, options: &Options) -> io::Result<Option<u64>> {
    let (mut file, bytes) = (file.try_clone()?, file.metadata()?.len());
    file.rewind()?;
    Ok(doubtful_in(file, path, bytes, options).filter(|record| record.number != u64::MAX).map(|record| record.line))
}

fn doubtful_in(mut file: File, path: &Path, bytes: u64, options: &Options) -> Option<Doubtful> {
    let mut end = [0; 2];
    match gzip::verify((&file).take(bytes)) {
        Ok(false) => file.rewind().ok()?,
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Some(Doubtful { number: u64::MAX, line: 1 }),
        // Gzip shows by itself that it is complete.
        _ => return None,
    }
    // Two bytes, because of UTF-16. DOS programs end a file with Ctrl-Z.
    file.read_exact_at(&mut end[2 - bytes.min(2) as usize..], bytes.saturating_sub(2)).ok()?;
    if bytes == 0 || matches!(end, [_, b'\n' | b'\r' | 0x1a] | [b'\n' | b'\r', 0]) {
        return None;
    }
    let mut rows = match Rows::open(Box::new(file.take(bytes)), path, options) {
        Ok(rows) => rows,
        Err(error) => return Some(Doubtful { number: u64::MAX, line: error.line }),
    };
    let mut doubtful = None;
    loop {
        match rows.next(0) {
            Ok(Some(row)) => {
                // JSON shows by itself that it is complete, unless it is a bare number.
                let is_closed = |json: &str| row.is_item || !json.ends_with(|last: char| last.is_ascii_digit());
                let is_whole = rows.is_json() && row.value.as_ref().is_ok_and(|value| is_closed(value.get()));
                doubtful = (!is_whole).then_some(Doubtful { number: row.number, line: row.line });
            }
            Ok(None) => return doubtful,
            Err(error) => return Some(Doubtful { number: u64::MAX, line: error.line }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_cut_of_a_file_gives_a_wrong_record() {
        let folder = tempfile::tempdir().unwrap();
        for (name, text, is_whole) in [
            ("a.csv", "id;by\na;1200\nb;34", false),
            ("a.csv", "id;by\r\na;1200\r\n", true),
            ("a.ndjson", "{\"a\":12}\n{\"a\":{\"b\":34}}", true),
            ("a.ndjson", "{\"a\":12}\n3400", false),
            ("a.json", "[1200, {\"a\":[34]}]", true),
        ] {
            let (path, options) = (folder.path().join(name), Options::default());
            std::fs::write(&path, text).unwrap();
            let is_ready = |bytes: usize| doubtful_record(&path, bytes as u64, &options).is_none();
            assert_eq!(is_ready(text.len()), is_whole, "{text}");
            let values = |bytes: usize| {
                let mut rows = Rows::open(Box::new(&text.as_bytes()[..bytes]), &path, &options).ok()?;
                let rows = std::iter::from_fn(|| rows.next(0).unwrap());
                Some(rows.map(|row| row.value.unwrap().to_string()).collect::<Vec<_>>())
            };
            for bytes in (0..text.len()).filter(|bytes| is_ready(*bytes)) {
                assert!(
                    values(text.len()).unwrap().starts_with(&values(bytes).unwrap_or_default()),
                    "{}",
                    &text[..bytes]
                );
            }
        }
    }
}
