//! Recognises the delimiter and the header of a table from its first rows. Where two readings are plausible it refuses, and names
//! the setting that decides. Pure.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use csv::StringRecord;

use super::cells::{Splitter, extent};
use super::{Delimiter, Error, Options};

const DELIMITERS: [u8; 4] = [b',', b';', b'\t', b'|'];
const SAMPLE_ROWS: usize = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Layout {
    pub(super) delimiter: u8,
    /// The number of lines before the header, or before the first row if there is no header.
    pub(super) lines_before: u64,
    /// True if those lines have text that is not read.
    pub(super) has_title: bool,
}

/// The rows with text at the beginning of a file, each with its line.
type Sample = Vec<(u64, StringRecord)>;

pub(super) fn recognise(head: &[u8], options: &Options) -> Result<Layout, Error> {
    let declared = declared_delimiter(head);
    let lines_before = options.header_line.map_or(declared.is_some().into(), |line| line.get() - 1);
    let delimiter = match options.delimiter.map(|Delimiter(byte)| byte).or(declared) {
        Some(delimiter) => delimiter,
        None => choose_delimiter(head, lines_before)?,
    };
    let layout = Layout { delimiter, lines_before, has_title: false };
    if options.header_line.is_some() || !options.columns.is_empty() {
        return Ok(layout);
    }
    let sample = sample(head, delimiter, lines_before);
    let Some(header) = find_header(&sample)? else { return Ok(layout) };
    Ok(Layout { delimiter, lines_before: sample[header].0 - 1, has_title: header > 0 })
}

/// Reads the line `sep=;`, by which a file tells Excel its delimiter.
fn declared_delimiter(head: &[u8]) -> Option<u8> {
    let line = head.split(|byte| matches!(byte, b'\n' | b'\r')).next()?;
    let (word, rest) = line.strip_prefix(b"\"").unwrap_or(line).split_at_checked(4)?;
    let (&delimiter, rest) = rest.split_first()?;
    let is_alone = rest.iter().all(|&byte| byte == delimiter || byte == b'"');
    (word.eq_ignore_ascii_case(b"sep=") && is_alone && Delimiter::is_valid(delimiter)).then_some(delimiter)
}

/// Errors only end the sample. They are reported if the reader meets them with the chosen layout.
fn sample(head: &[u8], delimiter: u8, lines_before: u64) -> Sample {
    let (mut splitter, mut sample) = (Splitter::new(head, delimiter), Sample::new());
    let _ = (0..lines_before).all(|_| splitter.skip_line().is_ok_and(|has_more| has_more));
    while let Ok(Some(found)) = splitter.advance()
        && sample.len() < SAMPLE_ROWS
    {
        if found.has_stray_quote {
            sample.push((found.line, StringRecord::from(vec![splitter.text()])));
        } else if let Ok(cells) = splitter.split(found)
            && extent(cells) > 0
        {
            sample.push((found.line, cells.clone()));
        }
    }
    sample
}

/// Chooses the delimiter that gives the most rows the same number of cells, and among those the one that gives the most cells.
fn choose_delimiter(head: &[u8], lines_before: u64) -> Result<u8, Error> {
    let fit = |delimiter: u8| {
        let sample = sample(head, delimiter, lines_before);
        let (rows, width) = most_frequent(sample.iter().map(|(_, cells)| cells.len()).filter(|width| *width > 1))?;
        Some(((rows, width), delimiter))
    };
    let mut fits: Vec<_> = DELIMITERS.into_iter().filter_map(fit).collect();
    fits.sort_by_key(|(fit, _)| Reverse(*fit));
    match fits[..] {
        [(fit, one), (next_fit, other), ..] if fit == next_fit => {
            let (one, other) = (char::from(one), char::from(other));
            let cause = format!("both {one:?} and {other:?} could separate the cells; give the delimiter");
            Err(Error::new(lines_before + 1, cause))
        }
        [(_, delimiter), ..] => Ok(delimiter),
        [] => Ok(b','),
    }
}

/// Returns the highest frequency, and the greatest value that has it.
fn most_frequent(values: impl Iterator<Item = usize>) -> Option<(usize, usize)> {
    let mut counts = BTreeMap::new();
    values.for_each(|value| *counts.entry(value).or_insert(0) += 1);
    counts.into_iter().map(|(value, count)| (count, value)).max()
}

/// Returns the index of the first row that is not a title. A title is a comment, or fills at most half of the table's width.
fn find_header(sample: &Sample) -> Result<Option<usize>, Error> {
    let extents = || sample.iter().map(|(_, cells)| extent(cells));
    let width = most_frequent(extents().filter(|extent| *extent > 1)).map_or(1, |(_, width)| width);
    let is_title = |cells: &StringRecord| {
        let is_comment = cells[0].starts_with("# ") && cells.len() != width;
        is_comment || extent(cells) * 2 <= width
    };
    let Some(header) = sample.iter().position(|(_, cells)| !is_title(cells)) else { return Ok(None) };
    let (line, cells) = &sample[header];
    let unclear = |why: &str| {
        let remedy = "give the header line, or the columns if the file has no header";
        Err(Error::new(*line, format!("it is unclear whether this is the header, because {why}; {remedy}")))
    };
    if let Some(number) = cells.iter().map(str::trim).find(|cell| is_numeric(cell)) {
        return unclear(&format!("it has the value {number:?}"));
    }
    let below = &sample[header + 1..];
    // A single column in which one value contains a delimiter would otherwise lose all rows above that value.
    let is_wide = |(_, cells): &&(u64, StringRecord)| cells.len() > 1;
    if header > 0 && below.iter().filter(is_wide).count() * 2 <= below.len() && !below.is_empty() {
        return unclear("most rows have only one cell");
    }
    if header > 0 && below.is_empty() {
        return unclear("there is text above it and none below");
    }
    if width == 1 && below.first().is_some_and(|(next, _)| *next > line + 1) {
        return unclear("an empty line follows it, as after a title");
    }
    Ok(Some(header))
}

/// Numbers, dates and times, which are rarely the names of columns.
fn is_numeric(cell: &str) -> bool {
    cell.contains(|c: char| c.is_ascii_digit()) && cell.chars().all(|c| c.is_ascii_digit() || "+-.,:/ ".contains(c))
}
