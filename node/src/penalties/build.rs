//! Tells the builds of a program apart, so that a release which may have repaired a kind ends its penalties.

use std::io::{self, Read};
use std::path::PathBuf;
use std::sync::OnceLock;

use berth_shared::seam::Spawner;
use serde::{Deserialize, Serialize};

const CHUNK_BYTES: usize = 256 << 10;

static OWN: OnceLock<Option<Build>> = OnceLock::new();

/// An executable file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Build {
    pub(super) architecture: String,
    pub(super) bytes: u64,
    /// The CRC32C of its content.
    pub(super) checksum: u32,
}

impl Build {
    /// Reads the whole program at the first call, so it is used only after an offence. `None` if the file cannot be read.
    pub(super) async fn own(spawner: Spawner) -> Option<&'static Self> {
        spawner.blocking(|| OWN.get_or_init(|| Self::read().ok()).as_ref()).await
    }

    /// One release has different files for two architectures, so those tell nothing.
    pub(super) fn may_have_code_of(&self, other: &Self) -> bool {
        self == other || self.architecture != other.architecture
    }

    fn read() -> io::Result<Self> {
        // On Linux, that name leads to the running program even if an upgrade has replaced its file.
        let path = if cfg!(target_os = "linux") { PathBuf::from("/proc/self/exe") } else { std::env::current_exe()? };
        #[expect(clippy::disallowed_methods, reason = "the program is not in the data directory")]
        let mut file = std::fs::File::open(path)?;

        let mut build = Self { architecture: std::env::consts::ARCH.to_owned(), bytes: 0, checksum: 0 };
        let mut chunk = vec![0; CHUNK_BYTES];
        loop {
            let count = file.read(&mut chunk)?;
            if count == 0 {
                return Ok(build);
            }
            build.bytes += count as u64;
            build.checksum = crc32c::crc32c_append(build.checksum, &chunk[..count]);
        }
    }
}
