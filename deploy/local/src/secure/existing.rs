//! Decides whether `secure` may replace a file that exists already. Its files are recognised by their content, so a file that
//! somebody else has created or edited is never replaced. Pure.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rcgen::KeyPair;

use super::certificates::AUTHORITY_NAME;
use super::files::{self, File};

/// Settings whose values follow from the addresses and API keys, and so may differ between two runs.
const DERIVED: [&str; 5] = ["seeds", "expect", "nodes", "stream_secret", "hash"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Existing {
    /// The file has the wanted content already.
    Same,
    /// An earlier run has written the file.
    Earlier,
    Foreign,
}

/// Compares `found` with the file that would replace it. `certificate` is the content of `pod.crt` in the same folder.
pub(super) fn judge(file: &File, found: &str, certificate: Option<&str>) -> Existing {
    if found.trim() == file.text.trim() {
        return Existing::Same;
    }
    let is_earlier = match file.path.extension().and_then(|extension| extension.to_str()) {
        Some("toml") => fixed_parts(found).eq(fixed_parts(&file.text)),
        Some("crt") => issued_here(found).is_some(),
        _ if file.path.ends_with(files::POD_KEY) => {
            let (key, certificate) = (KeyPair::from_pem(found).ok(), certificate.and_then(issued_here));
            key.zip(certificate).is_some_and(|(key, certificate)| contains(&certificate, key.public_key_raw()))
        }
        _ => false,
    };
    if is_earlier { Existing::Earlier } else { Existing::Foreign }
}

/// The lines of a configuration, without the values of derived settings.
fn fixed_parts(text: &str) -> impl Iterator<Item = &str> {
    text.lines().map(|line| match line.split_once(" = ") {
        Some((name, _)) if DERIVED.contains(&name) => name,
        _ => line,
    })
}

/// The DER bytes of a single certificate, if it names an authority that `secure` has made.
fn issued_here(pem: &str) -> Option<Vec<u8>> {
    let body = pem.trim().strip_prefix("-----BEGIN CERTIFICATE-----")?.strip_suffix("-----END CERTIFICATE-----")?;
    let der = STANDARD.decode(body.split_whitespace().collect::<String>()).ok()?;
    let is_name = |bytes: &[u8]| {
        bytes.strip_prefix(AUTHORITY_NAME.as_bytes()).is_some_and(|id| id.iter().all(u8::is_ascii_hexdigit))
    };
    der.windows(AUTHORITY_NAME.len() + 16).any(is_name).then_some(der)
}

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}
