//! A customer's cart, with the same id. It deletes itself when it has not changed for a while.

use super::*;

pub(crate) struct Cart(pub(crate) Settings);

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct State {
    items: Items,
    expires: Option<Timestamp>,
}

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub(crate) enum Command {
    /// Sets how many of a product are in the cart; 0 removes it. The id of a cart is the name of its user.
    Set {
        product: String,
        quantity: u8,
    },
    List,
    Expire,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Event {
    Set { product: String, quantity: u8, expires: Timestamp },
}

impl Entity for Cart {
    const KIND: &'static str = "cart";
    const ACCESS: &'static [Allow] = &[Allow::run(&["set"], Id), Allow::read(Id), Allow::delete(Id)];
    const SHOWN_STATE: &'static [&'static str] = &["items", "expires"];
    const INTERNAL: &'static [&'static str] = &["list", "expire"];
    type State = State;
    type Command = Command;
    type Event = Event;
    type Reply = Option<Items>;
    type Rejection = Refusal;

    fn decide(&self, cart: &State, command: &Command, context: &Context<'_>) -> Decided<Event, Self::Reply> {
        let fits = |product: &str| cart.items.len() < 20 || cart.items.contains_key(product);
        let expires = context.now + Duration::from_secs(self.0.cart_seconds);
        let set = |product, quantity| Decision::event(Event::Set { product, quantity, expires });
        match command.clone() {
            Command::Set { product, .. } if !is_plain(&product) => Err(Refusal("bad-product", "this is no product id")),
            Command::Set { product, quantity: 1.. } if !fits(&product) => Err(Refusal("full", "use up to 20 products")),
            Command::Set { product, quantity } => Ok(set(product, quantity).reply(None)),
            Command::List if cart.items.is_empty() => Err(Refusal("empty-cart", "the cart is empty")),
            Command::List => Ok(Decision::no_change().reply(Some(cart.items.clone()))),
            Command::Expire => Ok(Decision::no_change().delete().reply(None)),
        }
    }

    fn evolve(cart: &mut State, Event::Set { product, quantity, expires }: &Event) {
        cart.items.insert(product.clone(), *quantity);
        cart.items.retain(|_, quantity| *quantity > 0);
        cart.expires = Some(*expires);
    }

    fn due(cart: &State) -> Option<Due<Command>> {
        cart.expires.map(|time| Due::at(time, Command::Expire))
    }
}
