//! A product with its price and its stock. Everybody reads it, staff change it, and orders reserve it.

use super::*;

pub(crate) struct Product;

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct State {
    name: String,
    cents: u32,
    tags: Vec<String>,
    stock: u32,
}

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub(crate) enum Command {
    /// Adds a product, or changes its name, price and tags. For staff.
    Describe {
        name: String,
        cents: u32,
        tags: Vec<String>,
    },
    /// Adds to the stock of a product. For staff.
    Restock {
        quantity: u32,
    },
    Reserve {
        quantity: u32,
    },
}

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Event {
    Described { name: String, cents: u32, tags: Vec<String> },
    Counted(u32),
}

impl Entity for Product {
    const KIND: &'static str = "product";
    const ACCESS: &'static [Allow] = &[Allow::read(Anyone), Allow::run(&["describe", "restock"], STAFF)];
    const SHOWN_STATE: &'static [&'static str] = &["name", "cents", "tags", "stock"];
    const INDEXES: &'static [Index] = &[Index::on(&["tags[]", "cents"]).with(&["name"])];
    const INTERNAL: &'static [&'static str] = &["reserve"];
    type State = State;
    type Command = Command;
    type Event = Event;
    type Reply = u64; // What a reservation costs, so that an order takes no price from its customer.
    type Rejection = Refusal;

    fn decide(&self, product: &State, command: &Command, _: &Context<'_>) -> Decided<Event, u64> {
        let (event, quantity) = match command.clone() {
            Command::Describe { tags, .. } if tags.len() > 20 => return Err(Refusal("too-many-tags", "use up to 20")),
            Command::Describe { name, cents, tags } => (Event::Described { name, cents, tags }, 0),
            Command::Restock { .. } if product.name.is_empty() => return Err(Refusal("no-name", "describe it first")),
            Command::Restock { quantity } => (Event::Counted(product.stock.saturating_add(quantity)), 0),
            Command::Reserve { quantity: n } if n <= product.stock => (Event::Counted(product.stock - n), n),
            Command::Reserve { .. } => return Err(Refusal("out-of-stock", "there are not that many in stock")),
        };
        Ok(Decision::event(event).reply(u64::from(quantity) * u64::from(product.cents)))
    }

    fn evolve(product: &mut State, event: &Event) {
        match event.clone() {
            Event::Described { name, cents, tags } => *product = State { name, cents, tags, stock: product.stock },
            Event::Counted(stock) => product.stock = stock,
        }
    }
}
