//! The issuers whose tokens a port accepts. Each has its own rules and keys, and a token is checked only with those of the
//! issuer that it names. So no issuer can sign for another.

use std::path::Path;

use super::fetch::{Fetched, KeyState, Source, Url};
use super::mismatch::Mismatch;
use super::token::{self, KeySet, Rules};
use super::{Error, JwtConfig, Principal, Refusal, Standing, grants};
use crate::net::outgoing::{self, Proxies};
use crate::net::tls;
use crate::process::config::Environment;
use crate::process::watched::{self, Fault, Watched};
use crate::protocol::issuers::Claim;
use crate::seam::Seams;

/// Invariant: there is at least one, and fixed issuers come before those with a placeholder.
pub(super) struct Issuers(Vec<Issuer>);

/// An issuer whose keys could never be fetched, so that its tokens cannot be checked.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("tokens of {issuer} cannot be checked, because its keys have never been fetched: {why}")]
pub struct MissingKeys {
    issuer: String,
    why: String,
}

struct Issuer {
    rules: Rules,
    keys: Keys,
    mismatch: Mismatch,
    standing: Standing,
    seams: Seams,
}

enum Keys {
    File(Watched<KeySet>),
    Url(Box<Fetched>),
}

impl Issuers {
    pub(super) async fn start(config: &JwtConfig, seams: &Seams) -> Result<Self, Error> {
        let mut issuers = Vec::new();
        for (name, config) in config.each_issuer() {
            issuers.push(Issuer::start(name, config, seams).await?);
        }
        issuers.sort_by_key(|issuer| issuer.rules.has_tenants());
        Ok(Self(issuers))
    }

    /// Verifies a token. With a `resource`, it must be for that in place of the configured audiences.
    pub(super) async fn check(&self, token: &[u8], resource: Option<&str>) -> Result<Principal, Refusal> {
        let issuer = match &self.0[..] {
            [only] => only,
            all => &all[token::choose(all.iter().map(|issuer| &issuer.rules), token)?],
        };
        let verdict = issuer.check(token, resource).await;
        // A token for a resource says nothing about the configured audiences.
        if resource.is_none() {
            issuer.mismatch.note(verdict.as_ref().err().copied(), token, || issuer.seams.clock.now());
        }
        let principal = verdict?;
        issuer.standing.admit(issuer.seams.spawner).await?;
        Ok(principal)
    }

    pub(super) fn standings(&self) -> impl Iterator<Item = &Standing> {
        self.0.iter().map(|issuer| &issuer.standing)
    }

    pub(super) fn mismatches(&self) -> Vec<String> {
        let describe = |issuer: &Issuer| {
            let (why, rules) = (issuer.mismatch.suspicion(issuer.seams.clock.now())?, &issuer.rules);
            Some(format!(
                "no token of {} has been accepted yet, and correctly signed ones are refused: {why}. Check the settings issuer and \
                 audience, which allows {:?}",
                rules.issuer, rules.audiences
            ))
        };
        self.0.iter().filter_map(describe).chain(self.standings().filter_map(Standing::conflict)).collect()
    }

    /// The number of keys that verify tokens.
    pub(super) fn key_count(&self) -> usize {
        let count = |issuer: &Issuer| match &issuer.keys {
            Keys::File(keys) => keys.get().len(),
            Keys::Url(fetched) => fetched.keys().map_or(0, |keys| keys.len()),
        };
        self.0.iter().map(count).sum()
    }

    pub(super) fn faults(&self, with_missing: bool) -> impl Iterator<Item = Fault> {
        self.0.iter().filter_map(move |issuer| match &issuer.keys {
            Keys::File(keys) => keys.fault(),
            Keys::Url(fetched) => fetched.fault().filter(|_| with_missing || fetched.keys().is_some()),
        })
    }

    pub(super) fn missing_keys(&self) -> Vec<MissingKeys> {
        let missing = |issuer: &Issuer| match &issuer.keys {
            Keys::Url(fetched) if fetched.keys().is_none() => {
                Some(MissingKeys { issuer: issuer.rules.issuer.clone(), why: fetched.fault()?.why })
            }
            _ => None,
        };
        self.0.iter().filter_map(missing).collect()
    }

    /// The worst state of all issuers.
    pub(super) fn key_state(&self) -> KeyState {
        let state = |issuer: &Issuer| match &issuer.keys {
            Keys::File(_) => KeyState::Known,
            Keys::Url(fetched) => fetched.state(),
        };
        self.0.iter().map(state).max().unwrap_or(KeyState::Known)
    }
}

impl Issuer {
    async fn start(name: Option<&str>, config: &JwtConfig, seams: &Seams) -> Result<Self, Error> {
        grants::warn_of_patterns(&config.default_roles);
        let rules = Rules::new(name, config)?;
        let keys = match (&config.jwks_file, &config.jwks_url) {
            (Some(file), _) => Keys::File(watch_key_set(file, seams).await?),
            (None, url) => {
                let source = match url {
                    Some(url) => Source::Keys(Url::parse(url).ok_or(Error::Missing("jwks_url"))?),
                    None => Source::of_issuer(&rules.issuer).ok_or(Error::Missing("jwks_url"))?,
                };
                let (environment, ignored) = outgoing::usable(Environment::of_process(), seams).await;
                ignored.iter().for_each(|warning| tracing::warn!("{warning}"));
                let trust = tls::Trust::file_or_system(config.jwks_ca_file.as_deref(), &environment, seams).await?;
                let client = outgoing::Client::new(trust, Proxies::of(&environment)?, seams);
                Keys::Url(Box::new(Fetched::start(source, client, config.jwks_refresh.0, seams)))
            }
        };
        let claim = Claim {
            name: name.map(str::to_owned),
            issuer: rules.issuer.clone(),
            replaces: config.replaces.clone(),
            is_used: false,
        };
        Ok(Self { rules, keys, mismatch: Mismatch::default(), standing: Standing::new(claim), seams: seams.clone() })
    }

    async fn check(&self, token: &[u8], resource: Option<&str>) -> Result<Principal, Refusal> {
        let check =
            |keys: &KeySet| self.rules.check_for(resource, token, keys, self.seams.clock.wall_micros() as f64 / 1e6);
        let fetched = match &self.keys {
            Keys::File(keys) => return check(&keys.get()),
            Keys::Url(fetched) => fetched,
        };
        let check_fetched = || fetched.keys().map_or(Err(Refusal::NoKeys), |keys| check(&keys));
        let refusal = match check_fetched() {
            Ok(principal) => return Ok(principal),
            Err(refusal) => refusal,
        };
        let signer = match refusal {
            Refusal::NoKeys => Some(blake3::hash(token)),
            _ => token::sought(token, refusal),
        };
        let Some(signer) = signer else { return Err(refusal) };
        match fetched.seek(signer).await {
            Ok(()) => check_fetched(),
            Err(_) if refusal == Refusal::NoKeys => Err(refusal),
            Err(time) => Err(Refusal::NewSigner { retry_seconds: u8::try_from(time.as_secs() + 1).unwrap_or(u8::MAX) }),
        }
    }
}

async fn watch_key_set(file: &Path, seams: &Seams) -> Result<Watched<KeySet>, watched::Error> {
    let parse = |contents: &[Vec<u8>]| KeySet::parse(contents.first().map_or_default(Vec::as_slice));
    Watched::start(vec![file.to_owned()], seams, parse).await
}
