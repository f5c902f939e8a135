//! The feed at the owner: its position covers only what is applied, under a lease that is checked before and after.

use std::time::Duration;

use berth_node_shard::reads::feed::{Part, Request, Status, Wanted};
use berth_shared::feed::{Hashes, Horizons, Position, Selection, View};
use berth_shared::ids::ClusterId;

use crate::scripted::{Ask, Stage, TERM};

async fn read(stage: &Stage, position: Option<Position>) -> Part {
    let selection = Selection::default();
    let wanted = Wanted { cluster: ClusterId(1), selection, view: View::Events, limit: 10, bytes_max: 1000 };
    let parts = vec![Part::new(Some(stage.reader.clone()), Hashes::ALL, position)];
    let mut request = Request::new(wanted, parts, Horizons::new(), stage.seams.clone());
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
