//! Texts to insert into a module. None has a line break before the module's end, so all lines keep their numbers. Pure.

#[derive(Debug, Default)]
pub(super) struct Insertions {
    /// Each with its offset, ascending.
    texts: Vec<(usize, String)>,
}

impl Insertions {
    /// Texts with the same offset keep their order.
    #[cfg(feature = "typescript")]
    pub(super) fn new(mut texts: Vec<(usize, String)>) -> Self {
        texts.sort_by_key(|(offset, _)| *offset);
        Self { texts }
    }

    pub(super) fn apply(&self, code: &str) -> String {
        let (mut result, mut copied) = (String::with_capacity(code.len()), 0);
        for (offset, text) in &self.texts {
            result.extend([&code[copied..*offset], text]);
            copied = *offset;
        }
        result + &code[copied..]
    }

    /// Moves ascending offsets to their places in the result of [`Self::apply`]. A text that is inserted at one comes after it.
    pub(super) fn shift<'a>(&self, offsets: impl Iterator<Item = &'a mut usize>) {
        let (mut texts, mut added) = (self.texts.iter().peekable(), 0);
        for offset in offsets {
            while let Some((_, text)) = texts.next_if(|(at, _)| at < offset) {
                added += text.len();
            }
            *offset += added;
        }
    }
}
