//! The kinds of the shop, and what they share.
#![allow(clippy::wildcard_imports, clippy::enum_glob_use, reason = "each kind takes these imports")]

pub(crate) mod cart;
pub(crate) mod customer;
pub(crate) mod delivery;
pub(crate) mod order;
pub(crate) mod product;
pub(crate) mod room;

use berth_node::entity::{CallResult::Response, Outcome::*, Who::*, *};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, time::Duration};
use {super::settings::Settings, cart::Cart, customer::Customer, product::Product};
use {schemars::JsonSchema, serde_json::json};

const STAFF: Who = Claim("roles", "staff");
type Items = BTreeMap<String, u8>;
type Decided<E, R = ()> = Result<Decision<E, R>, Refusal>;

#[derive(Debug, thiserror::Error)]
#[error("{1}")]
pub(crate) struct Refusal(&'static str, &'static str);

impl Rejection for Refusal {
    fn code(&self) -> &'static str {
        self.0
    }
}

fn mail(to: &str, subject: &str, text: &str) -> Call {
    Call::post("mail", "/messages", json!({ "to": to, "subject": subject, "text": text })).at_most_once()
}

fn restock<E>(decision: Decision<E>, items: &Items) -> Decision<E> {
    let message = |(id, &n)| Message::to::<Product>(id, product::Command::Restock { quantity: u32::from(n) });
    items.iter().map(message).fold(decision, Decision::send)
}

fn is_plain(text: &str) -> bool {
    (1..=64).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
}
