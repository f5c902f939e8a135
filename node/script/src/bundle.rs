//! Turns the positions that QuickJS reports in a bundle into those in the user's own files. Pure.

use berth_node_entity::script::{Modules, Origin, Origins};

pub(crate) struct Bundle {
    origins: Origins,
    /// The offset of each line.
    lines: Vec<u32>,
}

impl Bundle {
    pub(crate) fn of(modules: &Modules) -> Option<Self> {
        let origins = Origins::of(modules)?;
        let later = modules.get(Origins::BUNDLE)?.match_indices('\n').map(|(at, _)| at as u32 + 1);
        Some(Self { origins, lines: [0].into_iter().chain(later).collect() })
    }

    /// Replaces each `BUNDLE:line:column` by `file:line:column`, or by only the file if that is in a package.
    pub(crate) fn unbundled(&self, text: &str) -> String {
        let mut parts = text.split(Origins::BUNDLE);
        let mut result = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let position = number(part).and_then(|(line, rest)| Some((line, number(rest)?)));
            let (origin, rest) = position.map_or((None, part), |(line, (column, rest))| (self.at(line, column), rest));
            let place = match origin {
                Some(Origin { file, position: Some((line, column)) }) => format!("{file}:{line}:{column}{rest}"),
                _ => format!("{}{rest}", origin.map_or(Origins::BUNDLE, |origin| origin.file)),
            };
            result += &place;
        }
        result
    }

    /// The parts of the bundle's text that come from the user's own files.
    pub(crate) fn own_parts<'a>(&self, text: &'a str) -> Vec<&'a str> {
        self.origins.own_parts(text.len()).into_iter().filter_map(|part| text.get(part)).collect()
    }

    fn at(&self, line: u32, column: u32) -> Option<Origin<'_>> {
        self.origins.at(self.lines.get(line.checked_sub(1)? as usize)?.saturating_add(column.saturating_sub(1)))
    }
}

/// Reads a colon and a number, and also returns the rest.
fn number(text: &str) -> Option<(u32, &str)> {
    let text = text.strip_prefix(':')?;
    let (digits, rest) = text.split_at(text.bytes().take_while(u8::is_ascii_digit).count());
    Some((digits.parse().ok()?, rest))
}
