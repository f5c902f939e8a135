//! Verifies an HMAC that the source's settings describe, for senders without a built-in scheme. Pure.

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use http::HeaderName;
use ring::hmac;
use serde::Deserialize;

use super::payload::{Payload, Pointer};
use super::signature::{KeyParser, Keys, unhex};
use super::template::Template;
use crate::driver::Invalid;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Hmac {
    algorithm: Algorithm,
    /// The encoding of the signature.
    encoding: Encoding,
    /// Without it, the text of a key is the key itself.
    key_encoding: Option<Encoding>,
    /// The signature is either in this header, or in that field.
    header: Option<String>,
    field: Option<Pointer>,
    /// The text before the signature, such as `sha256=`.
    #[serde(default)]
    prefix: String,
    pub signed: Template,
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Algorithm {
    Sha1,
    Sha256,
    Sha512,
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Encoding {
    Hex,
    Base64,
}

impl Hmac {
    pub(super) fn check(&self) -> Result<(), Invalid> {
        if self.header.is_some() == self.field.is_some() {
            return Err(Invalid::new("hmac", "needs either `header` or `field`, to say where the signature is"));
        }
        if self.header.as_ref().is_some_and(|name| name.parse::<HeaderName>().is_err()) {
            return Err(Invalid::new("hmac.header", "must be the name of a header"));
        }
        if !self.signed.uses_body() {
            return Err(Invalid::new("hmac.signed", "needs {body}, {form} or a field, or any body would pass"));
        }
        Ok(())
    }

    /// The sender chooses the keys, so they have no least length.
    pub(super) fn key_parser(&self) -> KeyParser {
        match self.key_encoding {
            None => {
                |text| Keys::of_lines(text, |line| Some(line.into())).ok_or("must have one to four keys, one per line")
            }
            Some(Encoding::Hex) => {
                |text| Keys::of_lines(text, unhex).ok_or("must have one to four keys in hexadecimal, one per line")
            }
            Some(Encoding::Base64) => {
                |text| Keys::of_lines(text, unbase64).ok_or("must have one to four keys in base64, one per line")
            }
        }
    }

    pub(super) fn verify(&self, keys: &Keys, payload: &Payload<'_>) -> Result<(), String> {
        let algorithm = match self.algorithm {
            Algorithm::Sha1 => hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY,
            Algorithm::Sha256 => hmac::HMAC_SHA256,
            Algorithm::Sha512 => hmac::HMAC_SHA512,
        };
        let signature = self.signature(payload)?;
        if signature.len() != algorithm.digest_algorithm().output_len() {
            return Err("the signature's length does not fit `hmac.algorithm` and `hmac.encoding`".to_owned());
        }
        match keys.has_signed(algorithm, &self.signed.fill(payload)?, &signature) {
            true => Ok(()),
            false => {
                Err("the signature matches no key; check `secret`, `hmac.key_encoding` and `hmac.signed`".to_owned())
            }
        }
    }

    fn signature(&self, payload: &Payload<'_>) -> Result<Vec<u8>, String> {
        let text = match &self.field {
            Some(pointer) => payload.field(pointer)?.ok_or_else(|| format!("the field {pointer} is missing"))?,
            None => {
                let name = self.header.as_deref().unwrap_or_default();
                let value = payload.head.headers.get(name).and_then(|value| value.to_str().ok());
                value.ok_or_else(|| format!("the header {name} is missing"))?.to_owned()
            }
        };
        let decoded = text.strip_prefix(&self.prefix).and_then(|encoded| match self.encoding {
            Encoding::Hex => unhex(encoded),
            Encoding::Base64 => unbase64(encoded),
        });
        decoded.ok_or_else(|| "the signature does not fit `hmac.prefix` and `hmac.encoding`".to_owned())
    }
}

pub(super) fn unbase64(text: &str) -> Option<Vec<u8>> {
    STANDARD_NO_PAD.decode(text.trim_end_matches('=')).ok()
}
