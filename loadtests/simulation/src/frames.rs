//! Splits the traffic between pods into frames, so that a frame can be delivered twice, late or never. Knows only the
//! headers of the peer protocol (`shared/src/protocol/peer`). Pure.

use std::collections::VecDeque;
use std::fmt::{self, Write};

use tokio::io::ReadBuf;

/// First bytes of a greeting; as a frame length they would exceed any limit. Bytes 7 and 8 are the length of the body.
const GREETING: &[u8] = b"BRTH";
const GREETING_PREFIX_BYTES: usize = 9;
/// Size of the length field of a frame, which is little-endian and counts the bytes after it.
const LENGTH_BYTES: usize = 4;
/// Length and kind.
pub const PREFIX_BYTES: usize = LENGTH_BYTES + 1;
/// Length, kind, correlation id and deadline.
pub const REQUEST_HEADER_BYTES: usize = PREFIX_BYTES + 8 + 4;

// The kinds of frames.
pub const REQUEST: u8 = 1;
pub const REPLY: u8 = 2;
pub const PUSH: u8 = 5;
pub const PING: u8 = 6;
pub const PONG: u8 = 7;

/// One direction of a connection.
#[derive(Debug, Default)]
pub struct Frames {
    /// An incomplete message.
    begun: Vec<u8>,
    /// Complete messages that have not been read yet.
    whole: VecDeque<u8>,
}

impl Frames {
    /// Adds received bytes. Asks `copies` for each frame how often it arrives now; a greeting always arrives once.
    pub fn take(&mut self, arrived: &[u8], mut copies: impl FnMut(&[u8]) -> usize) {
        self.begun.extend_from_slice(arrived);
        let mut passed = 0;
        while let Some((length, is_frame)) = message(&self.begun[passed..]) {
            let message = &self.begun[passed..passed + length];
            for _ in 0..if is_frame { copies(message) } else { 1 } {
                self.whole.extend(message);
            }
            passed += length;
        }
        self.begun.drain(..passed);
    }

    /// Adds a frame that was withheld.
    pub fn release(&mut self, frame: &[u8]) {
        self.whole.extend(frame);
    }

    /// Moves bytes of complete messages into `buffer`, as far as they fit. Returns false if there are none.
    pub fn give(&mut self, buffer: &mut ReadBuf<'_>) -> bool {
        let (front, _) = self.whole.as_slices();
        let length = front.len().min(buffer.remaining());
        buffer.put_slice(&front[..length]);
        self.whole.drain(..length);
        length > 0
    }
}

pub fn kind(frame: &[u8]) -> Option<u8> {
    frame.get(LENGTH_BYTES).copied()
}

/// The name of a request's or a push's variant.
pub fn variant_name(message: &dyn fmt::Debug) -> String {
    /// Keeps the first piece of text, which is the variant's name, and refuses the fields.
    struct First(String);

    impl Write for First {
        fn write_str(&mut self, text: &str) -> fmt::Result {
            self.0.push_str(text);
            Err(fmt::Error)
        }
    }

    let mut first = First(String::new());
    let _ = write!(first, "{message:?}");
    first.0
}

/// Length of the first message, and whether it is a frame. `None` while it is incomplete.
fn message(bytes: &[u8]) -> Option<(usize, bool)> {
    if bytes.starts_with(GREETING) {
        let prefix = bytes.first_chunk::<GREETING_PREFIX_BYTES>()?;
        let length = GREETING_PREFIX_BYTES + usize::from(u16::from_le_bytes([prefix[7], prefix[8]]));
        return (bytes.len() >= length).then_some((length, false));
    }
    let length = LENGTH_BYTES + u32::from_le_bytes(*bytes.first_chunk()?) as usize;
    (bytes.len() >= length).then_some((length, true))
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: [u8; 6] = [2, 0, 0, 0, 5, 6];
    const SECOND: [u8; 5] = [1, 0, 0, 0, 7];

    fn greeting() -> Vec<u8> {
        [GREETING, &[4, 0, 0, 3, 0], b"abc"].concat()
    }

    fn passed(pieces: impl IntoIterator<Item = Vec<u8>>, mut repeats: impl FnMut() -> bool) -> Vec<u8> {
        let (mut frames, mut all) = (Frames::default(), Vec::new());
        for piece in pieces {
            frames.take(&piece, |_| 1 + usize::from(repeats()));
            let mut space = [0; 3];
            loop {
                let mut buffer = ReadBuf::new(&mut space);
                if !frames.give(&mut buffer) {
                    break;
                }
                all.extend_from_slice(buffer.filled());
            }
        }
        all
    }

    #[test]
    fn bytes_stay_as_they_are_however_they_arrive() {
        let sent = [greeting(), FIRST.into(), SECOND.into()].concat();
        for length in 1..=sent.len() {
            assert_eq!(passed(sent.chunks(length).map(<[u8]>::to_vec), || false), sent, "{length} at a time");
        }
    }

    #[test]
    fn whole_frames_are_repeated_and_greetings_are_not() {
        let sent = [greeting(), FIRST.into(), SECOND.into()].concat();
        let mut turn = 0;
        let every_second = || {
            turn += 1;
            turn % 2 == 0
        };
        let expected = [greeting(), FIRST.into(), SECOND.into(), SECOND.into()].concat();
        assert_eq!(passed(sent.chunks(4).map(<[u8]>::to_vec), every_second), expected);
    }
}
