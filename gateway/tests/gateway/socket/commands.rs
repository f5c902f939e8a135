//! Requests in a socket, and the order of its commands.

use berth_shared::problem::Code;

use super::*;

/// The id of each message, with its status, or 0 if it was held.
async fn statuses(socket: &mut Socket) -> Vec<(u64, u64)> {
    let status = |message: &Value| if message["held"] == true { 0 } else { message["status"].as_u64().unwrap() };
    socket.within(SECOND).await.iter().map(|message| (message["id"].as_u64().unwrap(), status(message))).collect()
}

#[tokio::test(start_paused = true)]
async fn a_request_is_answered_as_in_rest() {
    let world = World::start(Config::default()).await;
    let mut socket = world.socket().await;
    let answer = socket.ask(add(1, false)).await;
    let rest = ask(&world.seams, "POST", PUBLIC, ADD, &[], r#"{"by":1}"#).await;
    assert_eq!((&answer["body"], &answer["headers"]["etag"]), (&rest.json(), &json!(rest.header("etag"))));
    let deep = (0..65).fold(json!(1), |inner, _| json!([inner]));
    for (member, value, status, cause) in [
        ("headers", json!({ "Authorization": "Bearer other" }), 400, "must not set authorization"),
        ("headers", json!({ "origin": "http://gateway:80" }), 400, "must not set origin"),
        ("headers", json!({ "a b": "c" }), 400, "invalid name"),
        ("headers", json!({ "a": 1 }), 400, "object of strings"),
        ("headers", json!({ "a": "x".repeat(17_000) }), 431, "16 KiB"),
        ("headers", json!({ "accept": "text/event-stream" }), 406, "no streams"),
        ("path", json!("/v1/watch"), 406, "no streams"),
        ("path", json!("/v1/batch/commands"), 400, "no batches"),
        ("path", json!("http://elsewhere/v1/kinds"), 400, "begin with /v1/"),
        ("method", json!("PUT"), 405, "POST"),
        ("settle", json!((0..17).collect::<Vec<_>>()), 400, "at most 16"),
        ("body", deep, 400, "nested"),
        ("body", json!("x".repeat(1024 * 1024)), 413, "1 MiB"),
    ] {
        let mut request = add(2, false);
        request[member] = value;
        let answer = socket.ask(request).await;
        assert!(answer["status"] == status && answer["body"]["detail"].to_string().contains(cause), "{answer}");
    }
    assert_eq!(world.node.asked(), 2);
}

#[tokio::test(start_paused = true)]
async fn commands_of_an_entity_run_one_at_a_time() {
    let world = World::start(Config::default()).await;
    let mut socket = world.socket().await;
    world.node.does(Does::Hang);
    for id in 1..=3 {
        socket.send(add(id, id > 1)).await;
    }
    socket.send(json!({ "id": 4, "method": "POST", "path": "/v1/entities/counter/bob/add" })).await;
    socket.send(json!({ "id": 5, "method": "GET", "path": ALICE })).await;
    for id in [2, 5] {
        socket.send(json!({ "id": id, "cancel": true })).await;
    }
    world.pass(SECOND / 10).await;
    assert!(world.node.asked() <= 3, "the queued commands wait");
    world.node.answer_hanging();
    let mut first = statuses(&mut socket).await;
    first.sort_unstable();
    assert_eq!(first, [(1, 200), (4, 200)]);
    world.node.does(Does::Answer);
    world.node.answer_hanging();
    assert_eq!(statuses(&mut socket).await, [(2, 200), (3, 200)]);
}

#[tokio::test(start_paused = true)]
async fn only_stored_outcomes_let_marked_commands_run() {
    let world = World::start(Config::default()).await;
    let mut socket = world.socket().await;
    for (code, expected) in [(Code::Rejected, [422; 3]), (Code::Internal, [500, 0, 0]), (Code::Forbidden, [401, 0, 0])]
    {
        world.node.does(Does::Refuse(code));
        for id in 1..=3 {
            socket.send(add(id, id > 1)).await;
        }
        assert_eq!(statuses(&mut socket).await, (1..).zip(expected).collect::<Vec<_>>(), "{code:?}");
    }
    world.node.does(Does::Answer);
    for (id, is_behind) in [(4, true), (1, false), (2, true)] {
        socket.send(add(id, is_behind)).await;
    }
    assert_eq!(statuses(&mut socket).await, [(4, 0), (1, 200), (2, 200)]);
    assert_eq!(world.metric("berth_gateway_socket_commands_held_total").await, 5);
}

#[tokio::test(start_paused = true)]
async fn a_full_queue_refuses_at_once_and_keeps_the_order() {
    let world = World::start(Config::default()).await;
    let mut socket = world.socket().await;
    world.node.does(Does::Hang);
    for id in 1..=129 {
        socket.send(add(id, id > 1)).await;
    }
    assert_eq!(statuses(&mut socket).await, [(129, 429)]);
    assert_eq!(world.metric("berth_gateway_in_flight").await, 128);
    world.node.does(Does::Answer);
    world.node.answer_hanging();
    assert_eq!(statuses(&mut socket).await, (1..=128).map(|id| (id, 200)).collect::<Vec<_>>());
    assert_eq!(socket.ask(add(130, true)).await["held"], true);
}

#[tokio::test(start_paused = true)]
async fn a_state_waits_for_the_answer_to_its_command() {
    let world = World::start(Config::default()).await;
    let mut socket = world.socket().await;
    for (id, entity) in [(1, "alice"), (2, "bob")] {
        socket.ask(watch(id, entity)).await;
    }
    world.pass(SECOND).await;
    world.node.does(Does::Hang);
    socket.send(add(3, false)).await;
    world.pass(SECOND / 10).await;
    world.node.does(Does::Keep(world.entities.clone()));
    ["alice", "bob"].into_iter().for_each(|id| world.entities.set(id, 1, Some("{}")));
    let ids = |messages: Vec<Value>| messages.iter().map(|message| message["id"].clone()).collect::<Vec<_>>();
    assert_eq!(ids(socket.within(SECOND).await), [2]);
    world.node.answer_hanging();
    assert_eq!(ids(socket.within(SECOND).await), [3, 1]);
}

#[tokio::test(start_paused = true)]
async fn a_drain_holds_queued_commands_and_finishes_running_ones() {
    let world = World::start(Config::default()).await;
    let mut socket = world.socket().await;
    world.node.does(Does::Hang);
    socket.send(add(1, false)).await;
    socket.send(add(2, false)).await;
    world.pass(SECOND / 10).await;
    let stopping = world.seams.spawner.spawn(world.gateway.shutdown());
    assert_eq!(socket.within(SECOND).await, [json!({ "leave": true }), json!({ "id": 2, "held": true })]);
    assert_eq!(socket.ask(add(3, false)).await["held"], true);
    assert!(!stopping.is_finished());
    world.node.answer_hanging();
    assert_eq!((&socket.next().await["status"], socket.next().await), (&json!(200), json!({ "closed": 1001 })));
    drop(socket);
    assert!(world.seams.spawner.timeout(SECOND, stopping).await.is_some());
}

#[tokio::test(start_paused = true)]
async fn queued_commands_outlast_their_page() {
    let world = World::start(Config::default()).await;
    let mut socket = world.socket().await;
    for id in 1..=20 {
        socket.send(add(id, id > 1)).await;
    }
    socket.close().await;
    world.pass(SECOND).await;
    assert_eq!(world.node.asked(), 20);
}
