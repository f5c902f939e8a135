//! All kinds together, in random orders. A copy of the checkout with a race shows what this finds.

use berth_node::entity::testing::{Entities, Explore, World};
use berth_node::entity::{Context, Decision, Entity, Message, Outcome, Registry};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::kinds::{Refusal, cart::Cart, customer::Customer, order, order::Order, product, product::Product};
use super::settings::Settings;

fn shop(kinds: Registry) -> Explore<World> {
    Explore::kinds(kinds)
        .user("ann")
        .user("bob")
        .example("register", json!({ "email": "ann@example.com" }))
        .example("register", json!({ "email": "bob@example.com" }))
        .response("charged", 200, json!({}))
        .response("charged", 402, json!({}))
        .response("charged", 400, json!({}))
        .response("inquired", 200, json!({ "status": "charged" }))
        .response("inquired", 404, json!({}))
        .response("refunded", 200, json!({ "status": "refunded" }))
        .response("refunded", 200, json!({ "status": "voided" }))
        .invariant("stock is never oversold", is_covered)
}

/// True if orders hold no more of any product than staff have put into stock.
fn is_covered(shop: &Entities) -> bool {
    let holds = |order: &Value| ["placed", "charging", "paid"].iter().any(|status| order["status"] == *status);
    let orders: Vec<Value> = shop.json("order").map(|(_, order)| order).filter(holds).collect();
    shop.json("product").all(|(product, _)| {
        let sold: u64 = orders.iter().filter_map(|order| order["items"][product].as_u64()).sum();
        let restocks = shop.accepted("product", "restock").filter(|(id, _)| *id == product);
        sold <= restocks.filter_map(|(_, body)| body["quantity"].as_u64()).sum()
    })
}

#[test]
fn stock_is_never_oversold() {
    shop(Settings::default().kinds().unwrap()).sequences(48).run();
}

#[test]
fn the_manual_shows_a_real_gap() {
    let report = Explore::new(Customer).try_run().unwrap_err().to_string();
    let page = include_str!("../../../../shared/manual/build/random-tests.md");
    assert!(page.contains(&report) || std::env::var_os("BERTH_SEED").is_some(), "{report}");
}

/// A product whose `reserve` only looks at the stock, and whose `take` lowers it.
struct HastyProduct;

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
enum HastyCommand {
    Describe { name: String, cents: u32, tags: Vec<String> },
    Restock { quantity: u32 },
    Reserve { quantity: u32 },
    Take { quantity: u32 },
}

impl Entity for HastyProduct {
    const KIND: &'static str = Product::KIND;
    const INTERNAL: &'static [&'static str] = &["reserve", "take"];
    type State = product::State;
    type Command = HastyCommand;
    type Event = product::Event;
    type Reply = u64;
    type Rejection = Refusal;

    fn decide(
        &self,
        state: &Self::State,
        command: &HastyCommand,
        context: &Context<'_>,
    ) -> Result<Decision<Self::Event, u64>, Refusal> {
        let decide = |command| Product.decide(state, &command, context);
        match *command {
            HastyCommand::Describe { ref name, cents, ref tags } => {
                decide(product::Command::Describe { name: name.clone(), cents, tags: tags.clone() })
            }
            HastyCommand::Restock { quantity } => decide(product::Command::Restock { quantity }),
            HastyCommand::Reserve { quantity } => {
                let (_, cents) = decide(product::Command::Reserve { quantity })?.into_parts();
                Ok(Decision::no_change().reply(cents))
            }
            HastyCommand::Take { quantity } => decide(product::Command::Reserve { quantity }),
        }
    }

    fn evolve(state: &mut Self::State, event: &Self::Event) {
        Product::evolve(state, event);
    }
}

/// An order that takes a product after it has heard that there is enough.
struct HastyOrder(Order);

impl Entity for HastyOrder {
    const KIND: &'static str = Order::KIND;
    const ACCESS: &'static [berth_node::entity::Allow] = Order::ACCESS;
    const SHOWN_STATE: &'static [&'static str] = Order::SHOWN_STATE;
    const INTERNAL: &'static [&'static str] = Order::INTERNAL;
    const ENDPOINTS: &'static [&'static str] = Order::ENDPOINTS;
    type State = order::State;
    type Command = order::Command;
    type Event = order::Event;
    type Reply = ();
    type Rejection = Refusal;

    fn decide(
        &self,
        state: &Self::State,
        command: &Self::Command,
        context: &Context<'_>,
    ) -> Result<Decision<Self::Event>, Refusal> {
        let decision = self.0.decide(state, command, context)?;
        let order::Command::Reserved { outcome: Outcome::Accepted(_) } = command else { return Ok(decision) };
        let (product, &n) = state.wanted.first_key_value().unwrap();
        Ok(decision.send(Message::to::<HastyProduct>(product, HastyCommand::Take { quantity: n.into() })))
    }

    fn evolve(state: &mut Self::State, event: &Self::Event) {
        Order::evolve(state, event);
    }

    fn deletable(state: &Self::State) -> bool {
        Order::deletable(state)
    }
}

fn hasty_shop() -> Explore<World> {
    let (cart, order) = (Cart(Settings::default()), HastyOrder(Order(Settings::default())));
    shop(Registry::new().add(Customer).and_then(|kinds| kinds.add(HastyProduct)?.add(cart)?.add(order)).unwrap())
}

#[test]
fn a_race_in_the_checkout_is_found() {
    let failure = hasty_shop().try_run().unwrap_err();
    println!("{failure}");
    assert!(failure.to_string().starts_with(r#"the invariant "stock is never oversold" does not hold"#));
    assert!(failure.steps() <= 12);
}

/// The printed steps, as far as the first checkout.
fn first_checkout(shop: Explore<World>) -> World {
    shop.world()
        .when("cart/ann", "set", json!({ "product": "ann", "quantity": 1 }))
        .when("customer/ann", "register", json!({ "email": "ann@exam" }))
        .when("customer/ann", "verify", json!({ "code": "dc60552b47fcd1f76072fd035688012d" }))
        .when("product/ann", "describe", json!({ "cents": 0, "name": "a", "tags": [] }))
        .when("product/ann", "restock", json!({ "quantity": 1 }))
        .when_all_messages_arrive()
        .as_user("ann")
        .when("order/a", "checkout", json!({ "card": "a" }))
}

fn second_checkout(world: World) {
    world.when("order/b", "checkout", json!({ "card": "a" })).when_all_messages_arrive().then_accepted();
}

#[test]
#[should_panic(expected = r#"the invariant "stock is never oversold" does not hold"#)]
fn the_printed_steps_repeat_the_race() {
    second_checkout(first_checkout(hasty_shop()));
}

#[test]
fn they_need_the_overlap_and_the_fault() {
    second_checkout(first_checkout(hasty_shop()).when_all_messages_arrive());
    second_checkout(first_checkout(shop(Settings::default().kinds().unwrap())));
}
