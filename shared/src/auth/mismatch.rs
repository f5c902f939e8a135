//! Tells a wrong `audience` or `issuer` in the settings from the bad tokens of single users. A setting is suspect if tokens with a
//! valid signature are refused for it, and no token of that issuer has been accepted since the start. It verifies nothing itself.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use super::{Refusal, token};
use crate::seam::BootInstant;

/// Fewer refusals raise no suspicion.
const COUNT_MIN: u32 = 3;
/// Refusals are forgotten this long after the last one, so that a stray token does not mark an idle gateway for good.
const KEPT_FOR: Duration = Duration::from_mins(10);

/// The evidence about one issuer's settings.
#[derive(Debug, Default)]
pub(super) struct Mismatch {
    has_accepted: AtomicBool,
    refused: Mutex<Option<Refused>>,
}

#[derive(Debug)]
struct Refused {
    count: u32,
    last: BootInstant,
    /// Describes the last refusal.
    why: String,
}

impl Mismatch {
    /// Notes the verdict of one issuer on a token; `None` if it was accepted.
    pub(super) fn note(&self, refusal: Option<Refusal>, token: &[u8], now: impl FnOnce() -> BootInstant) {
        if self.has_accepted.load(Ordering::Relaxed) {
            return;
        }
        match refusal {
            None => self.has_accepted.store(true, Ordering::Relaxed),
            // An issuer checks these claims only after the signature, so nobody can make such a token up.
            Some(refusal @ (Refusal::WrongAudience | Refusal::BadClaim("aud") | Refusal::WrongIssuer)) => {
                let (why, now) = (token::explain(refusal, token), now());
                let mut refused = self.refused.lock();
                let recent = refused.as_ref().filter(|refused| now.since(refused.last) < KEPT_FOR);
                let count = recent.map_or(0, |refused| refused.count).saturating_add(1);
                *refused = Some(Refused { count, last: now, why });
            }
            Some(_) => {}
        }
    }

    /// Describes the last refusal, if the settings are suspect.
    pub(super) fn suspicion(&self, now: BootInstant) -> Option<String> {
        let refused = self.refused.lock();
        let Refused { count, last, why } = refused.as_ref().filter(|_| !self.has_accepted.load(Ordering::Relaxed))?;
        (*count >= COUNT_MIN && now.since(*last) < KEPT_FOR).then(|| why.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: BootInstant = BootInstant(0);

    fn refuse(mismatch: &Mismatch, refusal: Refusal, count: u32, now: BootInstant) {
        (0..count).for_each(|_| mismatch.note(Some(refusal), b"", || now));
    }

    #[test]
    fn one_accepted_token_clears_the_settings_for_good() {
        for refusal in [Refusal::WrongAudience, Refusal::BadClaim("aud"), Refusal::WrongIssuer] {
            let mismatch = Mismatch::default();
            refuse(&mismatch, refusal, COUNT_MIN, START);
            assert_eq!(mismatch.suspicion(START), Some(refusal.to_string()));
            mismatch.note(None, b"", || START);
            refuse(&mismatch, refusal, COUNT_MIN, START);
            assert_eq!(mismatch.suspicion(START), None);
        }
    }

    #[test]
    fn forged_and_expired_tokens_raise_no_suspicion() {
        let mismatch = Mismatch::default();
        for refusal in [Refusal::BadToken, Refusal::UnknownSigner, Refusal::WrongSignature, Refusal::Expired] {
            refuse(&mismatch, refusal, COUNT_MIN, START);
        }
        assert_eq!(mismatch.suspicion(START), None);
    }

    #[test]
    fn stray_tokens_are_forgotten() {
        let mismatch = Mismatch::default();
        refuse(&mismatch, Refusal::WrongAudience, COUNT_MIN, START);
        assert_eq!(mismatch.suspicion(START + KEPT_FOR), None);
        refuse(&mismatch, Refusal::WrongAudience, COUNT_MIN - 1, START + KEPT_FOR);
        assert_eq!(mismatch.suspicion(START + KEPT_FOR), None);
    }
}
