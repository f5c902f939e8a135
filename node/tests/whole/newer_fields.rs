//! The fields of a deployment that was rolled back stay in their states, and leave the copies that the earlier code makes.

use serde_json::{Value, json};

use crate::rollbacks::{Shop, accepting, order, with};

/// A cart and its parcels. The command `set` replaces a state. `pack` has the schema of a library, which refuses unknown fields.
const KINDS: &str = r#"import { kind, t } from "berth";
    const [none, any, line] = [t.object({}), t.record(t.any()), t.object({ n: t.integer(), /*line*/ })];
    const lines = t.object({ lines: t.array(line) });
    const isKnown = (it) => Object.keys(it).every((name) => name in line.properties);
    const validate = (value) => (value.lines.every(isKnown) ? { value } : { issues: [{ message: "unknown field" }] });
    const strict = { "~standard": { vendor: "small", validate, jsonSchema: { input: () => lines, output: () => lines } } };
    const emit = (type, data) => ({ events: [{ type, data }] });
    kind({ name: "cart", initial: { pad: "", lines: [], saved: {} }, reply: t.nullable(line),
        state: t.object({ pad: t.string(), lines: t.array(line), saved: t.record(line), /*cart*/ }),
        commands: { set: any, bump: none, buy: none, remind: lines, edit: any }, events: { set: any, edited: any, bumped: none, bought: strict },
        due: ({ lines }) => ({ at: 7e12, command: "remind", body: { lines } }),
        decide: { set: (_, data) => emit("set", data), bump: () => ({ events: [{ type: "bumped" }, { type: "bumped" }] }),
            remind: () => ({}), edit: (_, data) => emit("edited", data),
            buy({ lines }, _, { id, run }) {
                const pack = (name) => ({ kind: "cart.parcel", id: `${id}/${name}`, command: "pack", body: { lines } });
                run(pack("run"));
                return { ...emit("bought", { lines }), reply: lines[0], messages: [pack("sent")] };
            } },
        evolve: { set: (_, data) => data, bought() {}, edited: (state, { program }) => void eval(program),
            bumped: ({ pad, lines, saved }) => ({ saved: { a: { ...saved.a, n: saved.a.n + 1 } }, lines, pad }) } });
    kind({ name: "cart.parcel", state: t.object({ lines: t.array(t.object({ n: t.integer() })) }), initial: { lines: [] },
        commands: { pack: strict, copy: none }, events: { packed: lines }, evolve: { packed: (_, data) => data },
        decide: { pack: (_, data) => emit("packed", data),
            copy: (_, __, { id, read }) => emit("packed", { lines: read("cart", id.split("/")[0]).lines }) } });"#;

fn release(cart: &str, line: &str) -> Value {
    json!({ "modules": { "cart.js": KINDS.replace("/*cart*/", cart).replace("/*line*/", line) } })
}

fn later() -> Value {
    release("deposit: t.optional(t.integer())", "gift: t.boolean({ default: false })")
}

fn cart(pad: usize, saved: u32) -> Value {
    let line = |n| json!({ "n": n, "gift": true });
    json!({ "pad": "x".repeat(pad), "lines": [line(1)], "saved": { "a": line(saved) }, "deposit": 500 })
}

/// The carts are named for the length of their padding. One is so large that its changes are stored as splices.
async fn rolled_back(is_development: bool) -> Shop {
    let shop = Shop::start(|config| config.scripts.development = is_development).await;
    shop.deploy(release("", "")).await;
    shop.deploy(later()).await;
    for pad in [0, 20_000] {
        accepted(&shop, &format!("cart/{pad}/set"), cart(pad, 1)).await;
    }
    for is_dry_run in [true, false] {
        let changes = shop.deploy(with(accepting(release("", ""), "cart/drop"), "dryRun", json!(is_dry_run))).await;
        assert!(changes.contains("keep these newer fields: state.deposit"), "{changes}");
        for pointer in ["/lines/*/gift", "/saved/*/gift"] {
            assert_eq!(changes.contains(&format!("does not know {pointer}")), !is_development, "{changes}");
        }
    }
    shop
}

async fn accepted(shop: &Shop, path: &str, body: Value) -> Value {
    let answer = shop.run(path, body).await;
    assert_eq!(answer.status, 200, "{}: {:?}", answer.text(), shop.0.gateways[0].deployment().await.errors);
    answer.json()
}

#[tokio::test(start_paused = true)]
async fn a_deposit_survives_rollback_and_return() {
    let shop = rolled_back(false).await;
    for pad in [0, 20_000] {
        assert_eq!(accepted(&shop, &format!("cart/{pad}/bump"), json!({})).await["state"], cart(pad, 3));
    }
    let mut wrong = cart(0, 1);
    wrong["other"] = json!(1);
    assert_eq!(shop.run("cart/0/set", wrong).await.status, 500);
    assert!(shop.last_error().await.contains("other"));
    shop.deploy(later()).await;
    for (pad, version) in [(0, 2), (0, 3), (20_000, 2), (20_000, 3)] {
        assert_eq!(
            shop.0.get(&format!("/v1/entities/cart/{pad}?version={version}")).await.json()["state"],
            cart(pad, version)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn newer_fields_reach_no_other_item() {
    let shop = rolled_back(false).await;
    // `gift` is true only for the first item, and false by default.
    for pad in [0, 20_000] {
        for (program, with_gift) in [
            ("state.saved.a.n = 3; state.saved.b = { n: 2 }", vec![3]),
            ("[state.saved.a, state.saved.b] = [state.saved.b, state.saved.a]", vec![3]),
            ("state.saved = { a: { ...state.saved.b, n: 4 }, b: { n: 5 } }", vec![4]),
            ("delete state.saved.a; state.saved.a = { n: 4 }", vec![]),
        ] {
            let state =
                accepted(&shop, &format!("cart/{pad}/edit"), json!({ "program": program })).await["state"].take();
            let items = state["saved"].as_object().unwrap().values().filter(|item| item["gift"] == true);
            assert_eq!(
                items.map(|item| item["n"].as_i64().unwrap()).collect::<Vec<_>>(),
                with_gift,
                "{pad}: {program}"
            );
            assert_eq!(state["deposit"], 500);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn newer_carts_check_out() {
    for (is_development, pad) in [(false, 20_000), (true, 0)] {
        let (shop, lines) = (rolled_back(is_development).await, json!({ "lines": [{ "n": 1 }] }));
        let bought = accepted(&shop, &format!("cart/{pad}/buy"), json!({})).await;
        assert_eq!((&bought["reply"], &bought["state"]), (&lines["lines"][0], &cart(pad, 1)));
        assert_eq!(shop.0.get(&format!("/v1/entities/cart/{pad}/events")).await.json()["events"][1]["data"], lines);
        accepted(&shop, &format!("cart.parcel/{pad}/read/copy"), json!({})).await;
        for way in ["run", "sent", "read"] {
            let path = format!("/v1/entities/cart.parcel/{pad}/{way}");
            shop.0.until(way, async || shop.0.get(&path).await.json()["state"] == lines).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_union_keeps_fields_of_two_releases() {
    let shop = Shop::start(|_| {}).await;
    let paid_by = |field: &str| {
        let forms = format!("t.object({{ by: t.literal('card'), {field} }}), t.object({{ by: t.literal('cash') }})");
        order(&format!("paid: t.optional(t.union([{forms}]))"), "")
    };
    shop.deploy(paid_by("")).await;
    shop.deploy(paid_by("fee: t.optional(t.integer())")).await;
    shop.put("a", json!({ "paid": { "by": "card", "fee": 1 } })).await;
    shop.refuses(paid_by(""), "--accept order/drop/profile/paid/fee").await;
    shop.deploy(accepting(paid_by(""), "order/drop")).await;
    shop.deploy(paid_by("tip: t.optional(t.integer())")).await;
    shop.put("a", json!({ "paid": { "by": "card", "fee": 1, "tip": 2 } })).await;
    assert_eq!(shop.put("a", json!({})).await["paid"], json!({ "by": "card", "fee": 1, "tip": 2 }));
}
