//! Webhooks in both directions, signed as [Standard Webhooks](https://www.standardwebhooks.com) with symmetric keys. Incoming ones
//! may also be those of Svix, Stripe or GitHub, have an HMAC that the settings describe, or use Basic authentication.
//!
//! `sink` calls an `endpoint`, and `answer` turns its responses into commands. `port` accepts requests, and `source` hands them to the
//! flow. `sender` checks them, with `described`, `template` and `payload` for the settings of other senders. `signature` serves both
//! directions.

mod answer;
mod described;
mod endpoint;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod payload;
mod port;
mod rotating;
mod sender;
mod signature;
mod sink;
mod source;
mod template;
mod typos;

pub(crate) use sink::sink;
pub(crate) use source::source;
