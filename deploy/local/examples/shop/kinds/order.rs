//! An order: it checks the customer, reads the cart, reserves each product, and charges the card.

use super::*;
use Status::{Charging, Paid, Placed, Refunded, Refunding, Unpaid};

pub(crate) struct Order(pub(crate) Settings);

#[derive(Clone, Copy, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Status {
    #[default]
    Placed,
    Rejected,
    Charging,
    Paid,
    Unpaid,
    Refunding,
    Refunded,
}

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct State {
    status: Status,
    reason: Option<String>,
    customer: String,
    card: String,
    pub(crate) wanted: Items,
    items: Items,
    cents: u64,
}

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub(crate) enum Command {
    /// Orders and pays what is in the cart. Use a generated id. The status ends as paid, unpaid, refunded or rejected.
    Checkout {
        card: String,
        customer: Option<String>,
    },
    Confirmed {
        outcome: Outcome,
    },
    Listed {
        outcome: Outcome,
    },
    Reserved {
        outcome: Outcome,
    },
    Charged {
        result: CallResult,
    },
    Inquired {
        result: CallResult,
    },
    Refunded {
        result: CallResult,
    },
    Refund,
}

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Event {
    Placed { customer: String, card: String },
    Listed(Items),
    Reserved(u64),
    Moved { to: Status },
    Failed { to: Status, reason: String },
}

impl Entity for Order {
    const KIND: &'static str = "order";
    const ACCESS: &'static [Allow] = &[Allow::run(&["checkout"], New), Allow::read(In("customer")), Allow::read(STAFF)];
    const SHOWN_STATE: &'static [&'static str] = &["status", "reason", "customer", "items", "cents"];
    const INDEXES: &'static [Index] = &[Index::on(&["customer", "@updated"]).with(&["status", "cents"])];
    const INTERNAL: &'static [&'static str] =
        &["confirmed", "listed", "reserved", "charged", "inquired", "refunded", "refund"];
    const ENDPOINTS: &'static [&'static str] = &["payments"];
    type State = State;
    type Command = Command;
    type Event = Event;
    type Reply = ();
    type Rejection = Refusal;

    fn decide(&self, order: &State, command: &Command, context: &Context<'_>) -> Decided<Event> {
        let (id, later) = (context.key.id(), context.now + Duration::from_secs(self.0.retry_seconds));
        let refund = Call::post("payments", "/refunds", json!({ "order": id })).key(format!("refund-{id}"));
        let refund = self.call(refund, |result| Command::Refunded { result });
        let inquiry = self.call(Call::get("payments", "/charges").segment(id), |result| Command::Inquired { result });
        let release = |to, why: &str| restock(Decision::event(Event::Failed { to, reason: why.into() }), &order.items);
        let list = Message::to::<Cart>(name_of(&order.customer), cart::Command::List);
        let list = list.answer_with::<Self>(|outcome| Command::Listed { outcome });
        let listed = |items: Option<Items>| Event::Listed(items.expect("the reply to `list` has the items"));
        let proceed = |reply: Result<Event, &str>| match reply {
            Ok(event) => self.proceed(order, event, id),
            Err(code) => release(Status::Rejected, code),
        };
        Ok(match command.clone() {
            Command::Checkout { card, customer } => checkout(card, customer, context)?,
            Command::Confirmed { outcome: Accepted(_) } => moved(Placed).send(list),
            Command::Confirmed { outcome: Rejected(code) } => release(Status::Rejected, &code),
            Command::Listed { outcome } => proceed(outcome.reply_of::<Cart>().map(listed)),
            Command::Reserved { outcome } => proceed(outcome.reply_of::<Product>().map(Event::Reserved)),
            Command::Charged { result: Response { status: 200..300, .. } } => paid(order),
            Command::Charged { result: Response { status: 402, .. } } => release(Unpaid, "declined"),
            Command::Charged { result: CallResult::Unsent } => release(Unpaid, "expired"),
            Command::Charged { .. } => moved(Charging).call(inquiry),
            Command::Inquired { result: Response { body, .. } } if body["status"] == "charged" => paid(order),
            // Even after a 404, a delayed charge may still arrive. A refund makes the provider refuse that too.
            Command::Inquired { .. } => release(Refunding, "expired").call(refund),
            Command::Refunded { result: Response { body, .. } } if body["status"] == "refunded" => moved(Refunded),
            Command::Refunded { result: Response { body, .. } } if body["status"] == "voided" => moved(Unpaid),
            Command::Refunded { .. } => moved(Refunding).send(Message::to::<Self>(id, Command::Refund).at(later)),
            Command::Refund => moved(Refunding).call(refund),
        })
    }

    fn evolve(order: &mut State, event: &Event) {
        match event.clone() {
            Event::Placed { customer, card } => (order.customer, order.card) = (customer, card),
            Event::Listed(items) => order.wanted = items,
            Event::Reserved(cents) => {
                order.items.extend(order.wanted.pop_first());
                order.cents += cents;
            }
            Event::Moved { to } => order.status = to,
            Event::Failed { to, reason } => (order.status, order.reason) = (to, Some(reason)),
        }
    }

    fn deletable(order: &State) -> bool {
        !matches!(order.status, Placed | Charging | Refunding)
    }
}

impl Order {
    /// Records the event, and reserves the next product. After the last one, it charges the card.
    fn proceed(&self, order: &State, event: Event, id: &str) -> Decision<Event> {
        let mut order = order.clone();
        Self::evolve(&mut order, &event);
        if let Some((product, &n)) = order.wanted.first_key_value() {
            let reserve = Message::to::<Product>(product, product::Command::Reserve { quantity: n.into() });
            return Decision::event(event).send(reserve.answer_with::<Self>(|outcome| Command::Reserved { outcome }));
        }
        let body = json!({ "order": id, "cents": order.cents, "card": order.card });
        let charge = Call::post("payments", "/charges", body).key(format!("charge-{id}"));
        let charge = self.call(charge, |result| Command::Charged { result });
        Decision::events([event, Event::Moved { to: Charging }]).call(charge)
    }

    fn call(&self, call: Call, answer: fn(CallResult) -> Command) -> Call {
        call.within(Duration::from_secs(self.0.payment_seconds)).answer_with::<Self>(answer)
    }
}

fn checkout(card: String, customer: Option<String>, context: &Context<'_>) -> Decided<Event> {
    let (is_server, customer) = (context.has_role("write"), customer.unwrap_or(context.principal.to_owned()));
    if !(is_server || customer == context.principal) || EntityKey::new("customer", name_of(&customer)).is_err() {
        return Err(Refusal("bad-customer", "only servers may name a customer, by a principal such as jwt:ann"));
    } else if context.version > 0 || !is_plain(context.key.id()) || !is_plain(&card) {
        return Err(Refusal("bad-order", "use a new id and a card token, each of up to 64 letters, digits or hyphens"));
    }
    let confirm = Message::to::<Customer>(name_of(&customer), customer::Command::Confirm);
    let confirm = confirm.answer_with::<Order>(|outcome| Command::Confirmed { outcome });
    Ok(Decision::event(Event::Placed { customer, card }).send(confirm))
}

fn paid(order: &State) -> Decision<Event> {
    let set = |product| Message::to::<Cart>(name_of(&order.customer), cart::Command::Set { product, quantity: 0 });
    order.items.keys().cloned().map(set).fold(moved(Paid), Decision::send)
}

fn moved(to: Status) -> Decision<Event> {
    Decision::event(Event::Moved { to })
}
