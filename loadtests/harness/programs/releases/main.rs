//! The example shop in releases that each have one ordinary mistake, for `rehearse` to find. `SHOP_MISTAKE` chooses it:
//! `renamed-field`, `removed-event`, `rounding`, `new-timer`, `message-body` or `shown-secret`. Without it, the release is correct.
//! With `poison`, it has the example kinds in place of the shop's, and those of `trap.rs`, whose commands hang or crash a node.
//! With `SHOP_ROLE=node`, the program is one node, like the shop's. With `SHOP_MAIN=usual`, it begins like most services: below
//! `#[tokio::main]`, and with a log of its own.
//!
//! `loadtests/compatibility/faulty_releases.py` rehearses them all, and `loadtests/benchmarks/measure/rehearsal.py`
//! fills the kind `ledger`.

#[path = "../../../../deploy/local/examples/shop/kinds/mod.rs"]
mod kinds;
mod ledger;
mod mistakes;
#[path = "../../../../deploy/local/examples/shop/settings.rs"]
mod settings;
mod trap;

use std::process::ExitCode;

use berth_node::entity::{Entity, Registry, registry};

use kinds::{cart::Cart, customer::Customer, delivery::Delivery, order::Order, product::Product, room::Room};
use mistakes::{Faulty, MessageBody, NewTimer, RemovedEvent, RenamedField, Rounding, ShownSecret};
use settings::Settings;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    if std::env::var("SHOP_MAIN").as_deref() == Ok("usual") { usual_main() } else { run() }
}

#[tokio::main]
async fn usual_main() -> ExitCode {
    tracing_subscriber::fmt().json().with_writer(std::io::stderr).init();
    run()
}

fn run() -> ExitCode {
    match std::env::var("SHOP_ROLE").as_deref() {
        Ok("node") => berth_node::main_with_settings(release),
        _ => berth_local::main_with_settings(release),
    }
}

fn release(settings: Settings) -> Result<Registry, registry::Error> {
    let order = Order(settings.clone());
    match std::env::var("SHOP_MISTAKE").unwrap_or_default().as_str() {
        "" => settings.kinds()?.add(ledger::Ledger),
        "renamed-field" => shop(settings, Customer, Faulty(RenamedField)),
        "removed-event" => shop(settings, Customer, Faulty(RemovedEvent)),
        "rounding" => shop(settings, Customer, Faulty(Rounding)),
        "message-body" => shop(settings, Customer, Faulty(MessageBody)),
        "new-timer" => shop(settings, Faulty(NewTimer), order),
        "shown-secret" => shop(settings, Faulty(ShownSecret), order),
        "poison" => trap::kinds(),
        other => {
            eprintln!("releases: SHOP_MISTAKE is {other:?}; main.rs lists the mistakes");
            std::process::exit(2)
        }
    }
}

fn shop(settings: Settings, customer: impl Entity, order: impl Entity) -> Result<Registry, registry::Error> {
    let kinds = Registry::new().add(customer)?.add(order)?.add(Product)?.add(Cart(settings.clone()))?;
    kinds.add(Room(settings.clone()))?.add(Delivery(settings))
}
