//! Recognises files in gzip by their content, and checks them. All calls block.

use std::io::{self, Read};

use flate2::read::MultiGzDecoder;

pub(super) const MAGIC: [u8; 2] = [0x1f, 0x8b];

/// Returns whether the bytes are gzip, and fails if they are damaged or cut. The checksum comes last, so damage would otherwise show
/// only after wrong records have taken effect.
pub(crate) fn verify(mut bytes: impl Read) -> io::Result<bool> {
    let mut start = Vec::new();
    bytes.by_ref().take(2).read_to_end(&mut start)?;
    if start != MAGIC {
        return Ok(false);
    }
    match io::copy(&mut MultiGzDecoder::new(start.chain(bytes)), &mut io::sink()) {
        Ok(_) => Ok(true),
        Err(error) => Err(io::Error::new(error.kind(), format!("the gzip file is damaged or incomplete: {error}"))),
    }
}
