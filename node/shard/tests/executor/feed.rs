//! The feed at the owner: its position covers only what is applied, under a lease that is checked before and after.

use std::time::Duration;

use berth_node_shard::reads::feed::{Part, Request, Status, Wanted};
use berth_shared::feed::{Hashes, Horizons, Position, Selection, View};
use berth_shared::ids::ClusterId;

use crate::scripted::{Ask, Stage, TERM};

fn request(stage: &Stage, parts: Vec<Part>) -> Request {
    let selection = Selection::default();
    let wanted = Wanted { cluster: ClusterId(1), selection, view: View::Events, limit: 10, bytes_max: 1000 };
    Request::new(wanted, parts, Horizons::new(), stage.seams.clone())
}

async fn read(stage: &Stage, position: Option<Position>) -> Part {
    let mut request = request(stage, vec![Part::new(Some(stage.reader.clone()), Hashes::ALL, position)]);
    request.read(Duration::ZERO).await.unwrap();
    request.parts.remove(0)
}

#[tokio::test(start_paused = true)]
async fn an_owner_without_its_lease_reports_no_position() {
    let stage = Stage::leading().await;
    stage.run(Ask::increment("a")).await;
    for position in [None, Some(Position::default())] {
        for (checks, successor) in [(0, None), (1, None), (1, Some(TERM + 2))] {
            stage.group.say_leading(Some(TERM));
            assert_eq!(read(&stage, position).await.status, Status::CaughtUp);
            stage.group.pass_lease_after(checks, successor);
            assert_eq!(read(&stage, position).await.status, Status::NotOwner);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_waiting_request_watches_a_shard_once_however_many_ranges_it_has() {
    let stage = Stage::leading().await;
    let parts = (0..100).map(|index| Part::new(Some(stage.reader.clone()), Hashes::part(index, 100), None));
    let mut request = request(&stage, parts.collect());
    let counting = async {
        stage.seams.spawner.sleep(Duration::from_millis(500)).await;
        stage.shard.waiting().len()
    };
    let (read, watchers) = tokio::join!(request.read(Duration::from_secs(1)), counting);
    assert_eq!((read.is_ok(), watchers, stage.shard.waiting().len()), (true, 1, 0));
}

#[tokio::test(start_paused = true)]
async fn a_position_beyond_the_history_is_refused() {
    let stage = Stage::leading().await;
    stage.run(Ask::increment("a")).await;
    let present = read(&stage, None).await.position.unwrap();
    let later_micros = present.time_micros + 1;
    for beyond in [present.at(later_micros), Position { promised_micros: later_micros, ..present }] {
        assert_eq!(read(&stage, Some(beyond)).await.status, Status::ChangedAfter(present.time_micros));
    }
    // A reader that has read nothing yet may begin there.
    assert_eq!(read(&stage, Some(Position::default().at(later_micros))).await.position, Some(present));
}
