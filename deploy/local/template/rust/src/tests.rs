//! Most tests need only a `Scenario`. A `Cluster` runs the real nodes and gateway inside the test.

use berth_local::Cluster;
use berth_node::entity::testing::Scenario;

use super::{Command, Event, HOLD_TIME, Seat, registry};

fn hold(guest: &str) -> Command {
    Command::Hold { guest: guest.into() }
}

fn buy(guest: &str) -> Command {
    Command::Buy { guest: guest.into() }
}

#[test]
fn only_the_holder_buys_a_seat() {
    Scenario::new(Seat)
        .when_command(hold("ann"))
        .when_command(buy("bob"))
        .then_rejected("not-held")
        .when_command(buy("ann"))
        .then_events([Event::Sold])
        .then_no_timer();
}

#[test]
fn a_hold_expires() {
    Scenario::new(Seat)
        .when_command(hold("ann"))
        .when_time_passes(HOLD_TIME)
        .then_events([Event::Expired])
        .when_command(buy("ann"))
        .then_rejected("not-held");
}

#[tokio::test]
async fn two_guests_never_get_one_seat() -> Result<(), Box<dyn std::error::Error>> {
    let cluster = Cluster::start(registry()?).await?;
    let seat = cluster.client().of::<Seat>("a1");

    let (ann, bob) = tokio::join!(seat.send(hold("ann")), seat.send(hold("bob")));

    assert_ne!(ann.is_ok(), bob.is_ok());
    assert_eq!(ann.and(bob).err().as_ref().and_then(|error| error.reason()), Some("taken"));
    Ok(())
}
