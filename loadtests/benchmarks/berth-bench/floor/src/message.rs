//! The messages between the floor's processes. A frame is a little-endian length of four bytes, and then a message in
//! postcard. Nothing is versioned, because all processes are of one build. Pure.

use anyhow::Result;
use serde::{Deserialize, Serialize};

const LENGTH_BYTES: usize = size_of::<u32>();

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Message<'a> {
    Read {
        request: u64,
        shard: usize,
        entity: &'a str,
    },
    Write {
        request: u64,
        shard: usize,
        #[serde(borrow)]
        command: Command<'a>,
    },
    /// The response to a read or a write. Reply and state are JSON, and a read has an empty reply.
    Answer {
        request: u64,
        version: u64,
        #[serde(with = "serde_bytes")]
        reply: &'a [u8],
        #[serde(with = "serde_bytes")]
        state: &'a [u8],
    },
    /// The response to a write with an invalid body, or with a known idempotency key.
    Refusal {
        request: u64,
    },
    /// The shard's next entry, from its owner.
    Append {
        shard: usize,
        committed: u64,
        #[serde(with = "serde_bytes")]
        records: &'a [u8],
    },
    /// Tells the owner that a follower has the entries up to `index` on disk.
    Durable {
        shard: usize,
        index: u64,
    },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Command<'a> {
    pub(crate) entity: &'a str,
    pub(crate) key: u128,
    #[serde(with = "serde_bytes")]
    pub(crate) body: &'a [u8],
}

impl<'a> Message<'a> {
    pub(crate) fn append_to(&self, output: &mut Vec<u8>) -> Result<()> {
        let start = output.len();
        output.extend_from_slice(&[0; LENGTH_BYTES]);
        postcard::to_extend(self, output)?;

        let (length, message) = output[start..].split_at_mut(LENGTH_BYTES);
        length.copy_from_slice(&u32::try_from(message.len())?.to_le_bytes());
        Ok(())
    }

    /// Takes the first message from `input`, unless a part of it is still missing.
    pub(crate) fn take_from(input: &mut &'a [u8]) -> Result<Option<Self>> {
        let Some((length, rest)) = input.split_first_chunk() else { return Ok(None) };
        let Some((message, rest)) = rest.split_at_checked(u32::from_le_bytes(*length) as usize) else {
            return Ok(None);
        };

        *input = rest;
        Ok(Some(postcard::from_bytes(message)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_messages_are_taken() {
        let (message, mut bytes) = (Message::Append { shard: 5, committed: 300, records: b"records" }, Vec::new());
        message.append_to(&mut bytes).unwrap();
        let length = bytes.len();
        message.append_to(&mut bytes).unwrap();

        for received in 0..2 * length {
            let mut input = &bytes[..received];
            let taken = Message::take_from(&mut input).unwrap();
            assert_eq!(taken.as_ref(), (received >= length).then_some(&message));
            assert_eq!(input.len(), received % length);
        }
    }
}
