//! The table `[app]` of the configuration, and the kinds that it configures.

use std::collections::BTreeMap;

use berth_node::entity::{Cron, Registry, registry};
use serde::{Deserialize, Deserializer, de::Error};

use super::kinds::{cart::Cart, customer::Customer, delivery::Delivery, order::Order, product::Product, room::Room};

const YEAR: u64 = 365 * 24 * 3600;
/// Berth's limit on the time of a call.
const CALL_MAX: u64 = 23 * 3600;

#[derive(Clone, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Settings {
    /// A cart expires this long after its last change.
    #[serde(deserialize_with = "seconds::<_, YEAR>")]
    pub(crate) cart_seconds: u64,
    /// Time for which a charge is tried before its order expires. Inquiries and refunds get the same time.
    #[serde(deserialize_with = "seconds::<_, CALL_MAX>")]
    pub(crate) payment_seconds: u64,
    /// Pause before a failed refund is tried again.
    #[serde(deserialize_with = "seconds::<_, YEAR>")]
    pub(crate) retry_seconds: u64,
    /// The products that arrive regularly, with their quantities.
    pub(crate) delivery: BTreeMap<String, u8>,
    /// When they arrive, in UTC.
    pub(crate) delivery_schedule: Cron,
    /// Receives a notice of each new support room.
    pub(crate) staff_email: String,
    /// Address of the local provider. Without it, none is started.
    pub(crate) provider_listen: Option<String>,
}

impl Settings {
    pub(crate) fn kinds(self) -> Result<Registry, registry::Error> {
        Registry::new()
            .add(Customer)?
            .add(Product)?
            .add(Cart(self.clone()))?
            .add(Order(self.clone()))?
            .add(Room(self.clone()))?
            .add(Delivery(self))
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            cart_seconds: 24 * 3600,
            payment_seconds: 600,
            retry_seconds: 60,
            delivery: BTreeMap::new(),
            delivery_schedule: Cron::new("0 6 * * *").expect("the schedule is valid"),
            staff_email: "staff@example.com".to_owned(),
            provider_listen: None,
        }
    }
}

fn seconds<'de, D: Deserializer<'de>, const MAX: u64>(from: D) -> Result<u64, D::Error> {
    let seconds = u64::deserialize(from)?;
    if (1..=MAX).contains(&seconds) { Ok(seconds) } else { Err(D::Error::custom(format!("use 1 to {MAX} seconds"))) }
}
