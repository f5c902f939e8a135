//! The form in which an engine returns a state: JSON in which `|START-END|` stands for these bytes of the state before it. The bar
//! is the control character 1, which JSON cannot have. A small state is written whole, so it has no such part. Pure.

const BAR: char = '\u{1}';

/// The pieces of the new state, in order. `None` if the patch does not belong to `before`.
pub fn pieces<'a>(before: &'a [u8], patch: &'a str) -> Option<Vec<&'a [u8]>> {
    let copied = |place: &str| {
        let (start, end) = place.split_once('-')?;
        before.get(start.parse::<usize>().ok()?..end.parse().ok()?)
    };
    let piece =
        |(index, part): (usize, &'a str)| if index.is_multiple_of(2) { Some(part.as_bytes()) } else { copied(part) };
    patch.split(BAR).enumerate().map(piece).collect()
}
