//! Turns the bytes of a text file into UTF-8 lines, whatever its encoding and line ends. It holds one line at a time, so files may
//! have any size.

use std::io::{self, BufRead, BufReader, Chain, Cursor, Read};

use super::{Encoding, Error, RECORD_BYTES_MAX};

/// How much of a file is inspected to recognise its layout.
const HEAD_BYTES: u64 = 256 << 10;
const BYTE_ORDER_MARK: char = '\u{feff}';
/// Stands for bytes that cannot be decoded. It never occurs in UTF-8, so the line that contains it is refused.
const INVALID: u8 = 0xff;
/// The characters 0x80 to 0x9f of Windows-1252. All others have their code point as their byte.
const WINDOWS_1252: &str = "€\u{81}‚ƒ„…†‡ˆ‰Š‹Œ\u{8d}Ž\u{8f}\u{90}‘’“”•–—˜™š›œ\u{9d}žŸ";

type Bytes = Box<dyn Read + Send>;

/// A file's text as UTF-8, without its byte-order mark. [`Lines`] validates it.
pub(super) struct Text {
    head: Vec<u8>,
    rest: Bytes,
}

pub(super) type Input = BufReader<Chain<Cursor<Vec<u8>>, Bytes>>;

impl Text {
    pub(super) fn open(mut bytes: Bytes, encoding: Encoding) -> Result<Self, Error> {
        let mut start = Vec::new();
        bytes.by_ref().take(4).read_to_end(&mut start).map_err(|error| Error::reading(1, &error))?;
        let (mark, unit) = recognise(&start, encoding).map_err(|cause| Error { line: 1, cause })?;
        let bytes = Cursor::new(start.split_off(mark)).chain(bytes);
        let mut rest: Bytes = match unit {
            None => Box::new(bytes),
            Some(unit) => Box::new(Transcoder { bytes, unit, undecoded: Vec::new(), decoded: Cursor::default() }),
        };
        let mut head = Vec::new();
        rest.by_ref().take(HEAD_BYTES).read_to_end(&mut head).map_err(|error| Error::reading(1, &error))?;
        Ok(Self { head, rest })
    }

    /// The beginning of the text. It may end within a line or a character.
    pub(super) fn head(&self) -> &[u8] {
        &self.head
    }

    pub(super) fn into_input(self) -> Input {
        BufReader::with_capacity(64 << 10, Cursor::new(self.head).chain(self.rest))
    }
}

/// The encodings that must be converted.
#[derive(Clone, Copy)]
enum Unit {
    Utf16(fn([u8; 2]) -> u16),
    Windows1252,
}

/// Returns the length of the byte-order mark, and the encoding unless it is UTF-8. A mark overrules the setting.
fn recognise(start: &[u8], encoding: Encoding) -> Result<(usize, Option<Unit>), String> {
    let not_text = |what: &str, remedy: &str| Err(format!("this is {what}; {remedy}"));
    match start {
        b"PK\x03\x04" | b"\xd0\xcf\x11\xe0" => not_text("a workbook or a ZIP archive", "save it as \"CSV UTF-8\""),
        [0x1f, 0x8b, ..] | b"\x28\xb5\x2f\xfd" => not_text("a compressed file", "unpack it first"),
        b"\xff\xfe\0\0" | b"\0\0\xfe\xff" => not_text("UTF-32", "save the file as UTF-8"),
        [0xef, 0xbb, 0xbf, ..] => Ok((3, None)),
        [0xff, 0xfe, ..] => Ok((2, Some(Unit::Utf16(u16::from_le_bytes)))),
        [0xfe, 0xff, ..] => Ok((2, Some(Unit::Utf16(u16::from_be_bytes)))),
        [1..=0x7f, 0, 1..=0x7f, 0] => Ok((0, Some(Unit::Utf16(u16::from_le_bytes)))),
        [0, 1..=0x7f, 0, 1..=0x7f] => Ok((0, Some(Unit::Utf16(u16::from_be_bytes)))),
        _ => Ok((0, (encoding == Encoding::Windows1252).then_some(Unit::Windows1252))),
    }
}

struct Transcoder<R> {
    bytes: R,
    unit: Unit,
    /// The beginning of a character whose rest has not been read yet.
    undecoded: Vec<u8>,
    decoded: Cursor<Vec<u8>>,
}

impl<R: Read> Transcoder<R> {
    fn decode_more(&mut self) -> io::Result<()> {
        const STEP: u64 = 32 << 10;
        let is_end = (self.bytes.by_ref().take(STEP).read_to_end(&mut self.undecoded)? as u64) < STEP;
        let mut decoded = Vec::new();
        let mut push = |character: Option<char>| match character {
            Some(character) => decoded.extend(character.encode_utf8(&mut [0; 4]).bytes()),
            None => decoded.push(INVALID),
        };
        let used = match self.unit {
            Unit::Windows1252 => {
                self.undecoded.iter().for_each(|&byte| match byte {
                    0x80..0xa0 => push(WINDOWS_1252.chars().nth(usize::from(byte - 0x80))),
                    _ => push(Some(char::from(byte))),
                });
                self.undecoded.len()
            }
            Unit::Utf16(unit) => {
                let (mut pairs, odd) = self.undecoded.as_chunks::<2>();
                if let [whole @ .., last] = pairs
                    && !is_end
                    && (0xd800..0xdc00).contains(&unit(*last))
                {
                    pairs = whole;
                }
                char::decode_utf16(pairs.iter().copied().map(unit)).for_each(|character| push(character.ok()));
                if is_end && !odd.is_empty() {
                    push(None);
                }
                if is_end { self.undecoded.len() } else { pairs.len() * 2 }
            }
        };
        self.undecoded.drain(..used);
        self.decoded = Cursor::new(decoded);
        Ok(())
    }
}

impl<R: Read> Read for Transcoder<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.decoded.fill_buf()?.is_empty() {
            self.decode_more()?;
        }
        self.decoded.read(buffer)
    }
}

/// Splits text at LF, CRLF and CR, and counts the lines.
pub(super) struct Lines<R> {
    input: R,
    line: Vec<u8>,
    number: u64,
}

impl<R: BufRead> Lines<R> {
    pub(super) fn new(input: R) -> Self {
        Self { input, line: Vec::new(), number: 0 }
    }

    /// Returns the next line with its end, and its number, which counts from 1.
    pub(super) fn next(&mut self) -> Result<Option<(u64, &str)>, Error> {
        let number = self.number + 1;
        self.read().map_err(|error| Error::reading(number, &error))?;
        if self.line.is_empty() {
            return Ok(None);
        }
        if self.line.len() > RECORD_BYTES_MAX {
            return Err(Error::too_long(number));
        }
        self.number = number;
        // Files that were joined have marks in the middle, and DOS programs end a file with Ctrl-Z.
        let line = validate(&self.line, number)?.trim_start_matches(BYTE_ORDER_MARK);
        Ok(Some((number, line.trim_end_matches('\u{1a}'))))
    }

    fn read(&mut self) -> io::Result<()> {
        self.line.clear();
        while self.line.len() <= RECORD_BYTES_MAX {
            let available = self.input.fill_buf()?;
            let end = available.iter().position(|byte| matches!(byte, b'\n' | b'\r'));
            let length = end.map_or(available.len(), |end| end + 1);
            self.line.extend_from_slice(&available[..length]);
            self.input.consume(length);
            if end.is_some() || length == 0 {
                break;
            }
        }
        if self.line.ends_with(b"\r") && self.input.fill_buf()?.starts_with(b"\n") {
            self.line.push(b'\n');
            self.input.consume(1);
        }
        Ok(())
    }
}

pub(super) fn validate(bytes: &[u8], line: u64) -> Result<&str, Error> {
    let cause = match std::str::from_utf8(bytes) {
        Ok(text) if !bytes.contains(&0) => return Ok(text),
        Ok(_) => "there is a NUL character, so the file is damaged or is not text",
        Err(_) => {
            "the text is not valid UTF-8; save the file as UTF-8, or give the encoding windows-1252 if it has that"
        }
    };
    Err(Error::new(line, cause))
}
