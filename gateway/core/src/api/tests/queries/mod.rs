//! Queries and totals over scripted nodes: merging, consistency, tenants and refusals.

mod indexes;
mod live;
mod world;

use berth_shared::auth::{self, ApiKey, Mode};
use berth_shared::protocol::message::ListedEntity;
use berth_shared::protocol::query::{CatalogIndex, GROUPS_MAX, ListedStates, PAGE_BYTES_MAX};

use self::world::{World, index};
use super::*;

const CARTS: &str = "/v1/entities/cart";
const TOTALS: &str = "/v1/totals/cart";

fn by_total() -> CatalogIndex {
    index(&["total"], &["status"])
}

async fn get(api: &Api<Scripted>, path: &str) -> Answer {
    ask(api, "GET", path, &[], "").await
}

fn ids(answer: &Answer) -> Vec<String> {
    assert_eq!(answer.status, 200, "{:?}", answer.body);
    let json = answer.json();
    json["entities"].as_array().unwrap().iter().map(|entity| entity["id"].as_str().unwrap().to_owned()).collect()
}

/// The target of the link to the next page.
fn next(answer: &Answer) -> Option<String> {
    answer.header("link").map(|link| link[1..].split_once('>').unwrap().0.to_owned())
}

/// All pages, found by the links between them.
async fn pages(api: &Api<Scripted>, first: &str) -> Vec<Vec<String>> {
    let (mut pages, mut path) = (Vec::new(), Some(first.to_owned()));
    while let Some(target) = path {
        let answer = get(api, &target).await;
        pages.push(ids(&answer));
        path = next(&answer);
    }
    pages
}

#[track_caller]
fn assert_refused(answer: &Answer, status: u16, code: &str, cause: &str) {
    assert_eq!((answer.status, answer.code().as_str()), (status, code), "{:?}", answer.body);
    assert!(answer.json()["detail"].as_str().unwrap().contains(cause), "{:?}", answer.body);
}

#[tokio::test(start_paused = true)]
async fn nodes_send_about_their_share_of_a_page() {
    // In the second case, all of the page is on the first node.
    for (is_skewed, rows_sent) in [(false, 100..170), (true, 400..470)] {
        let world = World::new(&[by_total()]);
        let total = |id: &str, number: u32| {
            let is_on_first = EntityKey::new("cart", id).unwrap().shard(64).0.is_multiple_of(3);
            if is_skewed && !is_on_first { number + 1000 } else { number }
        };
        let mut carts: Vec<_> =
            (0..600).map(|number| (total(&format!("c{number}"), number), format!("c{number}"))).collect();
        carts.sort();
        world.lock().carts =
            carts.iter().map(|(total, id)| (id.clone(), json!({ "status": "open", "total": total }))).collect();

        let page = get(&World::gateway(&world), &format!("{CARTS}?order=total")).await;
        assert!(ids(&page).iter().eq(carts[..100].iter().map(|(_, id)| id)), "{:?}", ids(&page));
        let sent = world.lock().rows_sent;
        assert!(rows_sent.contains(&sent), "{sent}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_page_has_the_fields_of_its_index_and_on_request_the_states() {
    let api = World::gateway(&World::new(&[by_total()]));
    let answer = get(&api, &format!("{CARTS}?where=total:eq:40&include=state")).await;
    let expected = r#"{"kind":"cart","entities":[{"id":"c04","version":1,"fields":{"total":40,"status":"open"},"state":{"status":"open","total":40}}],"next":null}"#;
    assert_eq!(answer.body, expected);
    assert!(answer.header("berth-session").is_some() && answer.header("berth-lag").is_none());
}

#[tokio::test(start_paused = true)]
async fn pages_are_in_order_and_complete_even_if_nodes_stop_early() {
    let world = World::new(&[by_total()]);
    let api = World::gateway(&world);
    let closed: Vec<_> = (0..10).rev().map(|n| format!("c{:02}", n * 3)).collect();
    for rows_max in [1, 2, 100] {
        world.lock().rows_max = rows_max;
        let pages = pages(&api, &format!("{CARTS}?where=status:eq:closed&order=-total&limit=4")).await;
        assert_eq!(pages.concat(), closed, "{rows_max}");
        assert!(pages.iter().all(|page| page.len() <= 4));
    }
    // A node that never gets to its first row must not produce endless empty pages.
    world.lock().rows_max = 0;
    assert_refused(&get(&api, &format!("{CARTS}?order=total")).await, 503, "unavailable", "in time");
}

#[tokio::test(start_paused = true)]
async fn a_cursor_survives_moves_and_a_change_of_gateway() {
    let world = World::new(&[by_total()]);
    let other = World::gateway(&world);
    let first = get(&World::gateway(&world), &format!("{CARTS}?order=total&limit=7")).await;
    world.lock().owners.iter_mut().step_by(2).for_each(|owner| *owner = (1 + owner.0 % 3, 2));
    let found = [ids(&first), pages(&other, &next(&first).unwrap()).await.concat()].concat();
    assert!(found.iter().eq(world.lock().carts.keys()), "{found:?}");
}

#[tokio::test(start_paused = true)]
async fn totals_count_each_shard_once_while_shards_move() {
    let world = World::new(&[by_total()]);
    let api = World::gateway(&world);
    world.lock().owners.iter_mut().step_by(2).for_each(|owner| *owner = (1 + owner.0 % 3, 2));
    let answer = get(&api, &format!("{TOTALS}?group=status&sum=total&min=total&max=total")).await;
    let group = |status, count, sum, min, max| json!({ "key": { "status": status }, "count": count, "sum": { "total": sum }, "min": { "total": min }, "max": { "total": max } });
    assert_eq!(
        answer.json(),
        json!({ "groups": [group("closed", 10, 1350, 0, 270), group("open", 20, 3000, 10, 290)] })
    );

    let nothing = get(&api, &format!("{TOTALS}?where=total:lt:0&sum=total&max=total")).await;
    assert_eq!(nothing.body, r#"{"groups":[{"key":{},"count":0,"sum":{"total":0},"max":{"total":null}}]}"#);
    assert_eq!(get(&api, &format!("{TOTALS}?where=total:lt:0&group=status")).await.body, r#"{"groups":[]}"#);
}

#[tokio::test(start_paused = true)]
async fn a_sum_beyond_64_bits_is_exact() {
    let world = World::new(&[by_total()]);
    world.lock().carts.values_mut().for_each(|cart| cart["total"] = json!(u64::MAX));
    let answer = get(&World::gateway(&world), &format!("{TOTALS}?sum=total")).await;
    assert_eq!(answer.body, r#"{"groups":[{"key":{},"count":30,"sum":{"total":553402322211286548450}}]}"#);
}

#[tokio::test(start_paused = true)]
async fn too_many_groups_are_refused_though_no_single_node_has_them() {
    let world = World::new(&[by_total()]);
    world.lock().carts = (0..=GROUPS_MAX).map(|n| (n.to_string(), json!({ "total": n }))).collect();
    let answer = get(&World::gateway(&world), &format!("{TOTALS}?group=total")).await;
    assert_refused(&answer, 422, "too-broad", "more than 10000 groups");
}

#[tokio::test(start_paused = true)]
async fn totals_may_take_longer_than_one_attempt() {
    let api = World::gateway(&World::new(&[by_total()]));
    assert_eq!(get(&api, TOTALS).await.status, 200);
    *api.operations.forward.nodes().takes.lock() = Duration::from_secs(4);
    assert_eq!(get(&api, TOTALS).await.json()["groups"][0]["count"], 30);
}

#[tokio::test(start_paused = true)]
async fn replicas_answer_while_an_owner_is_gone_but_only_on_request() {
    let world = World::new(&[by_total()]);
    let api = World::gateway(&world);
    world.lock().down = vec![1, 2];
    assert_refused(&get(&api, TOTALS).await, 503, "unavailable", "owner");
    // The first replica is down too. Node 3 answers for its own shards as their owner, and then for all others.
    let stale = get(&api, &format!("{TOTALS}?consistency=stale")).await;
    assert_eq!((&stale.json()["groups"][0]["count"], stale.header("berth-lag")), (&json!(30), Some("3")));
}

#[tokio::test(start_paused = true)]
async fn a_session_sets_the_position_of_each_shard_that_it_has_seen() {
    let world = World::new(&[by_total()]);
    let api = World::gateway(&world);
    let token = Token::single(CLUSTER, ShardId(5), SEEN).encode();
    let path = format!("{CARTS}?order=total&consistency=session&limit=20");
    let answer = ask(&api, "GET", &path, &[("berth-session", &token)], "").await;
    assert!(next(&answer).unwrap().contains("consistency=session"));
    let (node, selection) = world.lock().asked.pop().unwrap();
    let levels = [Consistency::Session { at_least: None }, Consistency::Session { at_least: Some(SEEN) }];
    assert_eq!((node, [selection.parts[4].1, selection.parts[5].1]), (2, levels));
    let token = Token::decode(answer.header("berth-session").unwrap()).unwrap();
    assert_eq!(token.requirement(ShardId(63)), Requirement::AtLeast(SEEN));
}

#[tokio::test(start_paused = true)]
async fn mistakes_are_named_before_any_index_is_read() {
    let world = World::new(&[by_total()]);
    let api = World::gateway(&world);
    let cursor = get(&api, &format!("{CARTS}?order=total&limit=1")).await.json()["next"].as_str().unwrap().to_owned();
    world.lock().asked.clear();
    let began = api.operations.seams.clock.now();
    for (path, cause) in [
        (format!("{CARTS}?where=totl:eq:1"), "no field \"totl\"; it has due, note, status, total"),
        (format!("{CARTS}?order=@created"), "@updated, @tenant and @parent"),
        (format!("{CARTS}?order="), "not a path"),
        (format!("{CARTS}?where=total:gt:ten"), "\"total\" holds a number"),
        (format!("{CARTS}?where=total:prefix:1"), "prefix needs a field with text"),
        (format!("{CARTS}?where=@updated:gt:yesterday"), "RFC 3339"),
        (format!("{TOTALS}?where=status:ne:Open"), r#"never "Open"; its values are "closed", "open""#),
        (format!("{CARTS}?order=total:desc"), "-FIELD"),
        (format!("{CARTS}?where=total:is:1"), "use eq, ne"),
        (format!("{CARTS}?where=total=1"), "FIELD:OPERATOR:VALUE"),
        (format!("{CARTS}?order=total&order=status"), "twice"),
        (format!("{CARTS}?order=total&prefix=c"), "@tenant"),
        (format!("{CARTS}?order=total&limit=1001"), "1 to 1000"),
        (format!("{CARTS}?{}", "where=total:gt:1&".repeat(17)), "at most 16 conditions"),
        (format!("{CARTS}?order=-total&cursor={cursor}"), "another kind, where or order"),
        (format!("{CARTS}?order=total&cursor={}", &cursor[..12]), "or was changed"),
        (format!("{CARTS}?order=total&cursor=%21"), "the cursor is invalid"),
        (format!("{CARTS}?cursor={cursor}"), "same where and order"),
        (format!("{TOTALS}?sum=status"), "\"status\" has none"),
        (format!("{TOTALS}?group=status&group=status"), "twice"),
        (format!("{TOTALS}?group=status,total"), "','"),
        (format!("{TOTALS}?order=total"), "order does not apply here"),
        (format!("{TOTALS}?min=a&min=b&min=c&min=d&min=e&min=f&min=g&min=h&min=i"), "at most 8 different fields"),
    ] {
        assert_refused(&get(&api, &path).await, 400, "invalid-request", cause);
    }
    assert_refused(&get(&api, "/v1/totals/boat").await, 404, "unknown-kind", "the kinds are: cart");
    assert!(world.lock().asked.is_empty());
    assert_eq!(api.operations.seams.clock.now(), began);
}

#[tokio::test(start_paused = true)]
async fn a_listing_with_states_is_paged_by_their_size() {
    let large = format!("\"{}\"", "x".repeat(PAGE_BYTES_MAX / 2));
    let api = api(move |question, _| {
        let Question::ListStates(list) = question else { panic!("{question:?}") };
        // One entity at a time, so that the gateway has to ask again.
        let id = ["a", "b", "c", "d"].into_iter().find(|id| *id > list.after).unwrap();
        let (entities, more_after) = (vec![ListedEntity { id, version: 1 }], Some(id).filter(|id| *id != "d"));
        let listed = Listed { entities, more_after, not_owned: vec![], owners: vec![], seen: vec![] };
        reply(&Reply::ListedStates(ListedStates { listed, states: vec![Some(&*large).filter(|_| id != "d")] }))
    });
    let first = get(&api, &format!("{CARTS}?include=state")).await;
    assert_eq!(ids(&first), ["a", "b"]);
    let rest = get(&api, &next(&first).unwrap()).await.json();
    assert_eq!(rest["entities"][0]["state"].as_str().map(str::len), Some(PAGE_BYTES_MAX / 2));
    assert_eq!(rest["entities"][1], json!({ "id": "d", "version": 1 }), "its state cannot be read");
}

/// Asks as a caller with these roles.
async fn get_as(world: &Arc<Mutex<World>>, roles: &[&str], path: &str) -> Answer {
    let mut api = World::gateway(world);
    let hash = "sha256:ec4408df15da46b328f6f3246fa723d0aa6cb0f0a0dd9c4626080ab1b02aa3b2".to_owned();
    let key = ApiKey {
        name: "reader".to_owned(),
        hash,
        roles: roles.iter().map(|role| (*role).to_owned()).collect(),
        ..ApiKey::default()
    };
    let config = auth::Config { mode: Mode::ApiKeys, keys: vec![key], ..auth::Config::default() };
    let metrics = telemetry::Metrics::new(&[]).unwrap();
    let guard = Guard::start(&config, &metrics, crate::metrics::REFUSALS, "public", &api.operations.seams).await;
    Arc::get_mut(&mut api.operations).unwrap().guard = guard.unwrap().into();
    ask(&api, "GET", path, &[("authorization", "Bearer reader-key")], "").await
}

#[tokio::test(start_paused = true)]
async fn a_caller_with_prefixes_queries_whole_tenants_of_its_own() {
    let world = World::new(&[by_total(), index(&["@tenant", "total"], &[])]);
    world.lock().carts =
        ["acme", "acme/1", "acme/2", "acmes/1", "bolt/1"].map(|id| (id.to_owned(), json!({ "total": 1 }))).into();
    let (acme, both) = (["read:cart:acme/"], ["read:cart:acme/", "write:cart:bolt/"]);
    let of = |tenant: &str| format!("{CARTS}?where=@tenant:eq:{tenant}&order=total");
    assert_eq!(ids(&get_as(&world, &acme, &format!("{CARTS}?order=total")).await), ["acme/1", "acme/2"]);
    assert_eq!(get_as(&world, &acme, TOTALS).await.json()["groups"][0]["count"], 2);
    assert_eq!(ids(&get_as(&world, &both, &of("bolt")).await), ["bolt/1"]);
    let listing = |tenants: &str| format!("{CARTS}?where=@tenant:in:[{tenants}]");
    assert_eq!(ids(&get_as(&world, &both, &listing("bolt,acme")).await), ["acme/1", "acme/2", "bolt/1"]);
    assert_eq!(ids(&get_as(&world, &acme, &listing("bolt,acme")).await), ["acme/1", "acme/2"]);
    assert_eq!(ids(&get_as(&world, &["read:*:acme*"], &of("acmes")).await), ["acmes/1"]);
    assert!(world.lock().asked.drain(..).all(|(_, selection)| selection.index.on[0] == "@tenant"));

    for (roles, path, cause) in [
        (&acme[..], of("bolt"), "in that tenant"),
        (&acme, of("acmes"), "in that tenant"),
        (&acme, of("null"), "in that tenant"),
        (&acme, format!("{}&where=@tenant:eq:acme", of("bolt")), "in that tenant"),
        (&["read:cart:acme/1*"], of("acme"), "in that tenant"),
        (&["read:cart:acme"], of("acmes"), "only single ids"),
        (&["read:cart:acme"], CARTS.to_owned(), "names the single id"),
        (&["read:cart:acme"], "/v1/feed".to_owned(), "names the single id"),
        (&["read:*:acme"], "/v1/feed?kind=cart&prefix=acme/".to_owned(), "names the single id"),
        (&["read:cart:acme*"], of("acm"), "in that tenant"),
        (&["read:cart:acme*"], TOTALS.to_owned(), "where=@tenant:eq:NAME"),
        (&both, format!("{TOTALS}?where=@tenant:prefix:acme"), "where=@tenant:eq:NAME"),
        (&both, listing("acme,acmes"), "only such tenants"),
        (&both, format!("{}&where=@tenant:eq:acmes", listing("acme,bolt")), "in that tenant"),
        (&["read:account"], TOTALS.to_owned(), "cart"),
    ] {
        assert_refused(&get_as(&world, roles, &path).await, 403, "forbidden", cause);
    }
    // Another caller could use the index by total.
    let answer = get_as(&world, &acme, &format!("{CARTS}?where=status:eq:open")).await;
    assert_refused(&answer, 400, "no-index", r#"on = ["@tenant", "status"]"#);
    assert!(world.lock().asked.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_tenant_needs_only_its_own_shard() {
    use berth_shared::protocol::message::Listed;
    use berth_shared::protocol::query as wire;

    let shard = EntityKey::new("org", "acme").unwrap().shard(64);
    let script = move |_: &str, question: &Question<'_>, _| {
        let (parts, answer) = match question {
            Question::Query(wire::Request::Catalog { .. }) => {
                let indexes = vec![index(&["@tenant"], &[]), index(&["@parent"], &[])];
                return reply(&Reply::Query(wire::Answer::Catalog(wire::Catalog { schema: "{}".into(), indexes })));
            }
            Question::Query(wire::Request::Page { selection, .. }) => {
                (selection.parts.len(), Reply::Query(wire::Answer::Page(wire::Page::default())))
            }
            Question::Query(wire::Request::Totals { selection, .. }) => {
                (selection.parts.len(), Reply::Query(wire::Answer::Totals(wire::Totals::default())))
            }
            Question::List(list) => {
                let (entities, not_owned, owners, seen) = Default::default();
                (list.parts.len(), Reply::Listed(Listed { entities, more_after: None, not_owned, owners, seen }))
            }
            _ => return Err(CallError::NotExecuted),
        };
        assert_eq!(parts, 1);
        reply(&answer)
    };
    // No other shard has an owner.
    let api = api_of(16, vec![owner(shard.0, 1, 1)], Box::new(script));
    for (path, status) in [
        ("/v1/entities/org.issue?where=@tenant:eq:acme", 200),
        ("/v1/totals/org.issue.comment?where=@parent:eq:acme/17", 200),
        ("/v1/entities/org.issue?prefix=acme/1", 200),
        ("/v1/entities/org.issue?prefix=acme", 503),
        ("/v1/entities/org.issue?where=@tenant:prefix:acme", 503),
        ("/v1/entities/cart?where=@tenant:eq:acme", 503),
    ] {
        assert_eq!(get(&api, path).await.status, status, "{path}");
    }
}
