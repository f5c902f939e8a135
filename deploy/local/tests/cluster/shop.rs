//! The example shop with its own `shop.toml` and provider, on real nodes and a gateway in this process. Each test runs against
//! the kinds in Rust, and against those in TypeScript.

#[path = "../../examples/shop/kinds/mod.rs"]
mod kinds;
#[path = "../../examples/shop/provider/mod.rs"]
mod provider;
#[path = "../../examples/shop/random_tests.rs"]
mod random;
#[path = "../../examples/shop/tests.rs"]
mod scenarios;
#[path = "../../examples/shop/settings.rs"]
mod settings;

use std::path::Path;

use berth_node::entity::{Cron, Registry};
use berth_shared::net::http_port;
use berth_shared::process::config::{self, Validate};
use berth_shared::views::deployment_view::Upload;
use berth_testkit::TestCluster;
use berth_testkit::http::{Answer, ask};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use settings::Settings;

const CONFIG: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/shop/shop.toml");
/// No variable has this prefix, so the environment changes no setting.
const PREFIX: &str = "SHOP_TEST_";
const MCP_URL: &str = "https://shop.example/mcp";
const ENDED: &str = "until=status:in:[%22paid%22,%22unpaid%22,%22refunded%22,%22rejected%22]";

#[derive(Default, Serialize, Deserialize)]
struct File {
    node: berth_node::config::Config,
    gateway: berth_gateway::Config,
    app: config::AppTable,
}

impl Validate for File {
    /// Nodes and gateways check their settings when they start.
    fn validate(&self) -> Result<(), config::Error> {
        Ok(())
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Language {
    Rust,
    TypeScript,
}

macro_rules! in_both_languages {
    ($($test:ident),*) => {$(
        mod $test {
            #[tokio::test(start_paused = true)]
            async fn rust() {
                super::$test(super::Language::Rust).await;
            }

            #[tokio::test(start_paused = true)]
            async fn typescript() {
                super::$test(super::Language::TypeScript).await;
            }
        }
    )*};
}

in_both_languages!(
    customers_sign_up_search_and_pay,
    orders_agree_with_ledger_and_stock,
    customers_keep_to_their_own_data,
    only_members_read_a_support_room,
    carts_expire_and_deliveries_arrive,
    an_agent_shops_for_its_user
);

/// The kinds in TypeScript, with some of their settings replaced.
fn upload(changes: &Value) -> Upload {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/shop/typescript");
    let mut modules = berth_local::read_modules(Path::new(folder)).unwrap();
    modules.get_mut("settings.ts").unwrap().extend([format!("Object.assign(settings, {changes});")]);
    Upload { modules, remove: Vec::new() }
}

struct Shop {
    cluster: TestCluster,
    provider: http_port::Handle,
}

impl Shop {
    /// Opens with three cups and three packs of tea in stock.
    async fn open(language: Language) -> Self {
        Self::open_with(language, |_| {}, json!({})).await
    }

    /// `change` changes the settings in Rust, and `changes` those in TypeScript.
    async fn open_with(language: Language, change: impl FnOnce(&mut Settings), changes: Value) -> Self {
        let file: File = config::load(Some(Path::new(CONFIG)), PREFIX).unwrap();
        let mut settings: Settings = config::load_app(Some(Path::new(CONFIG)), PREFIX).unwrap();
        change(&mut settings);
        let address = settings.provider_listen.clone().unwrap();
        let is_scripted = language == Language::TypeScript;
        let nodes = TestCluster::nodes(3).kinds(if is_scripted { Registry::new() } else { settings.kinds().unwrap() });
        let nodes = nodes.configure(|config| {
            config.endpoints.clone_from(&file.node.endpoints);
            // The engine's limit is in real time, which a busy machine could use up.
            (config.scripts.enabled, config.scripts.time_max) = (is_scripted, "5s".parse().unwrap());
        });
        let mut gateway = file.gateway;
        (gateway.mcp.kinds, gateway.mcp.url) = (vec!["*".to_owned()], Some(MCP_URL.to_owned()));
        let mut cluster = nodes.with_gateway_config(gateway).build();
        let provider = provider::start(&address, &cluster.seams).await.unwrap();
        cluster.start().await;
        if is_scripted {
            assert!(cluster.gateways[0].deploy(upload(&changes)).await.unwrap().complete);
        }
        let shop = Self { cluster, provider };
        for (id, cents, tags) in [("cup", 300, ["gift", "china"]), ("sencha", 450, ["gift", "tea"])] {
            shop.run("staff", &format!("product/{id}/describe"), json!({ "name": id, "cents": cents, "tags": tags }))
                .await;
            shop.run("staff", &format!("product/{id}/restock"), json!({ "quantity": 3 })).await;
        }
        let is_built = async || shop.send("ann", "GET product?where=tags[]:eq:tea", None).await.status == 200;
        shop.cluster.until("the indexes are built", is_built).await;
        shop
    }

    async fn ask_provider(&self, method: &str, path: &str) -> Value {
        ask(&self.cluster.seams, method, self.provider.address(), path, &[], "").await.json()
    }

    /// Signs in, and sends a request such as `GET cart/ann`, below `/v1/entities`.
    async fn send(&self, user: &str, request: &str, body: Option<Value>) -> Answer {
        let token = self.ask_provider("POST", &format!("/id/sign-in/{user}")).await;
        let credential = format!("Bearer {}", token["access_token"].as_str().unwrap());
        let headers = [("authorization", &*credential), ("prefer", "wait=30"), crate::JSON];
        let ((method, path), body) = (request.split_once(' ').unwrap(), body.map(|body| body.to_string()));
        self.cluster.ask(method, &format!("/v1/entities/{path}"), &headers, &body.unwrap_or_default()).await
    }

    async fn run(&self, user: &str, path: &str, body: Value) -> Value {
        let answer = self.send(user, &format!("POST {path}"), Some(body)).await;
        assert!(matches!(answer.status, 200 | 201), "{path}: {answer:?}");
        answer.json()
    }

    async fn get(&self, user: &str, path: &str) -> Value {
        let answer = self.send(user, &format!("GET {path}"), None).await;
        assert_eq!(answer.status, 200, "{path}: {answer:?}");
        answer.json()
    }

    /// Signs in for `audience`, and sends a request to `/mcp`.
    async fn ask_mcp(&self, user: &str, audience: &str, method: &str, params: Value) -> Answer {
        let (path, body) = (format!("/id/sign-in/{user}"), json!({ "resource": audience }).to_string());
        let token = ask(&self.cluster.seams, "POST", self.provider.address(), &path, &[], &body).await.json();
        let credential = format!("Bearer {}", token["access_token"].as_str().unwrap());
        let headers = [("authorization", &*credential), ("accept", "application/json, text/event-stream"), crate::JSON];
        let message = json!({ "jsonrpc": "2.0", "id": 1, "method": method, "params": params });
        self.cluster.ask("POST", "/mcp", &headers, &message.to_string()).await
    }

    async fn call(&self, user: &str, tool: &str, arguments: Value) -> Value {
        let answer = self.ask_mcp(user, MCP_URL, "tools/call", json!({ "name": tool, "arguments": arguments })).await;
        answer.json()["result"]["structuredContent"].take()
    }

    async fn ids(&self, user: &str, query: &str) -> Value {
        self.get(user, query).await["entities"].as_array().unwrap().iter().map(|found| found["id"].clone()).collect()
    }

    /// The text of the latest mail to this address.
    async fn mail(&self, to: &str) -> String {
        self.cluster.pass(1).await;
        let messages = self.ask_provider("GET", &format!("/mail/messages/{to}")).await;
        messages.as_array().unwrap().last().unwrap()["text"].as_str().unwrap().to_owned()
    }

    /// Registers and verifies an address, and returns the customer's status.
    async fn sign_up(&self, user: &str, email: &str) -> Value {
        let mut seen =
            self.run(user, &format!("customer/{user}/register"), json!({ "email": email })).await.to_string();
        let code = self.mail(&email.to_lowercase()).await;
        seen += &self.get(user, &format!("customer/{user}/events")).await.to_string();
        assert!(!seen.contains(&code), "{seen}");
        let verify = format!("customer/{user}/verify?until=status:ne:pending");
        self.run(user, &verify, json!({ "code": code })).await["state"]["status"].take()
    }

    /// Orders a cup and some tea, and returns the order in its final state.
    async fn order(&self, user: &str, packs: u8, card: &str) -> Value {
        for (product, quantity) in [("cup", 1), ("sencha", packs)] {
            self.run(user, &format!("cart/{user}/set"), json!({ "product": product, "quantity": quantity })).await;
        }
        self.run(user, &format!("order?command=checkout&{ENDED}"), json!({ "card": card })).await
    }

    /// Of cups and of tea, once all messages have arrived.
    async fn stock(&self) -> Value {
        self.cluster.pass(1).await;
        let stock = async |id| self.get("ann", &format!("product/{id}")).await["state"]["stock"].take();
        json!([stock("cup").await, stock("sencha").await])
    }
}

async fn customers_sign_up_search_and_pay(language: Language) {
    let shop = Shop::open(language).await;
    assert_eq!(shop.ids("ann", "product?where=tags[]:eq:gift&order=-cents").await, json!(["sencha", "cup"]));
    assert_eq!(shop.ids("ann", "product?where=tags[]:eq:tea").await, json!(["sencha"]));
    assert_eq!(shop.sign_up("ann", "ann@example.com").await, "active");
    assert_eq!(shop.sign_up("twin", "Ann@example.com").await, "taken");
    assert_eq!(shop.order("twin", 1, "visa").await["state"]["reason"], "not-verified");

    let order = shop.order("ann", 2, "visa").await;
    let items = json!({ "cup": 1, "sencha": 2 });
    assert_eq!(
        order["state"],
        json!({ "status": "paid", "reason": null, "customer": "jwt:ann", "items": items, "cents": 1200 })
    );
    let ledger = json!({ order["id"].as_str().unwrap(): { "status": "charged", "cents": 1200 } });
    assert_eq!(shop.ask_provider("GET", "/payments/ledger").await, ledger);
    assert_eq!(shop.stock().await, json!([2, 1]));
    let again = shop.run("ann", &format!("order?command=checkout&{ENDED}"), json!({ "card": "visa" })).await;
    assert_eq!(again["state"]["reason"], "empty-cart");
}

async fn orders_agree_with_ledger_and_stock(language: Language) {
    let shop = Shop::open(language).await;
    shop.sign_up("ann", "ann@example.com").await;
    for (packs, card, expected) in [
        (4, "visa", json!(["rejected", "out-of-stock", null, [3, 3]])),
        (2, "declined", json!(["unpaid", "declined", "declined", [3, 3]])),
        (2, "unreachable", json!(["unpaid", "expired", "voided", [3, 3]])),
        (2, "flaky", json!(["paid", null, "charged", [2, 1]])),
    ] {
        let order = shop.order("ann", packs, card).await;
        let entry = &shop.ask_provider("GET", "/payments/ledger").await[order["id"].as_str().unwrap()];
        let found = json!([order["state"]["status"], order["state"]["reason"], entry["status"], shop.stock().await]);
        assert_eq!(found, expected, "{card}");
    }
}

async fn customers_keep_to_their_own_data(language: Language) {
    let shop = Shop::open(language).await;
    shop.sign_up("ann", "ann@example.com").await;
    let order = shop.order("ann", 1, "visa").await["id"].take();
    assert_eq!(shop.ids("ann", "order?where=customer:eq:jwt:ann&order=-@updated").await, json!([order]));
    assert_eq!(shop.ids("eve", "order?where=customer:eq:jwt:eve").await, json!([]));
    for (request, body, of_eve, of_staff) in [
        ("GET customer/ann", None, 404, 200),
        ("GET customer", None, 403, 200),
        ("GET order/ID", None, 404, 200),
        ("GET order/ID/events", None, 404, 200),
        ("GET order?where=customer:eq:jwt:ann", None, 403, 200),
        ("GET cart/ann", None, 404, 404),
        ("GET delivery/daily", None, 403, 403),
        ("DELETE order/ID", None, 403, 403),
        ("DELETE cart/ann", None, 403, 403),
        ("POST customer/ann/register", Some(json!({ "email": "eve@example.com" })), 403, 403),
        ("POST cart/ann/set", Some(json!({ "product": "cup", "quantity": 1 })), 403, 403),
        ("POST order/ID/checkout", Some(json!({ "card": "visa" })), 403, 403),
        ("POST order?command=checkout", Some(json!({ "card": "visa", "customer": "jwt:ann" })), 422, 422),
        ("POST order/ID/refund", Some(json!({})), 404, 404),
        ("POST product/cup/restock", Some(json!({ "quantity": 1 })), 403, 200),
    ] {
        let request = request.replace("ID", order.as_str().unwrap());
        for (user, status) in [("eve", of_eve), ("staff", of_staff)] {
            let answer = shop.send(user, &request, body.clone()).await;
            assert_eq!(answer.status, status, "{user}: {request}: {answer:?}");
        }
    }
}

async fn only_members_read_a_support_room(language: Language) {
    let shop = Shop::open(language).await;
    let id = shop.run("ann", "room?command=open", json!({})).await["id"].take();
    let room = format!("room/{}", shop.mail("staff@example.com").await);
    shop.run("ann", &format!("{room}/say"), json!({ "text": "Where is my tea?" })).await;
    for (user, request, status) in [
        ("staff", "GET ROOM/events", 404),
        ("eve", "POST ROOM/join", 403),
        ("staff", "POST ROOM/join", 200),
        ("eve", "GET ROOM/events", 404),
    ] {
        assert_eq!(shop.send(user, &request.replace("ROOM", &room), None).await.status, status, "{user}: {request}");
    }
    assert_eq!(shop.get("staff", &format!("{room}/events")).await["events"][1]["data"]["text"], "Where is my tea?");
    assert_eq!(shop.ids("staff", "room?where=members[]:eq:jwt:staff&order=-@updated").await, json!([id]));
}

async fn carts_expire_and_deliveries_arrive(language: Language) {
    let shop = Shop::open_with(
        language,
        |settings| (settings.cart_seconds, settings.delivery_schedule) = (30, Cron::new("* * * * *").unwrap()),
        json!({ "cartSeconds": 30, "deliverySchedule": "* * * * *" }),
    )
    .await;
    shop.run("ann", "cart/ann/set", json!({ "product": "cup", "quantity": 1 })).await;
    let before = shop.stock().await[1].as_u64().unwrap();
    shop.cluster.pass(59).await;
    assert_eq!(shop.stock().await, json!([3, before + 5]));
    assert_eq!(shop.send("ann", "GET cart/ann", None).await.status, 410);
}

async fn an_agent_shops_for_its_user(language: Language) {
    let shop = Shop::open(language).await;
    let refused = shop.ask_mcp("ann", "shop", "tools/list", json!({})).await;
    let document = "https://shop.example/.well-known/oauth-protected-resource/mcp";
    let challenge = format!(r#"Bearer error="invalid_token", resource_metadata="{document}""#);
    assert_eq!((refused.status, refused.header("www-authenticate")), (401, &*challenge));
    let tools = shop.ask_mcp("ann", MCP_URL, "tools/list", json!({})).await.json()["result"]["tools"].take();
    assert!(tools[0]["name"] == "cart_set" && tools[0]["description"].as_str().unwrap().starts_with("Sets how many"));

    let (ann, email) = (json!({ "kind": "customer", "id": "ann" }), json!({ "email": "ann@example.com" }));
    let register = json!({ "id": "ann", "version": 0, "arguments": email });
    let first = shop.call("ann", "customer_register", register.clone()).await;
    let code = shop.mail("ann@example.com").await;
    let (again, customer) =
        (shop.call("ann", "customer_register", register).await, shop.call("ann", "get", ann.clone()).await);
    let seen = json!([first, again, customer, shop.call("ann", "history", ann.clone()).await]);
    let seen = seen.as_array().unwrap().iter().flat_map(|result| [&result["state"], &result["events"]]);
    assert!(
        again["events"].is_array() && seen.into_iter().all(|part| !part.to_string().contains(&format!("\"{code}\"")))
    );
    assert_eq!(shop.call("eve", "get", ann).await["code"], "not-found");
    let until = ["status:ne:pending"];
    let verify = json!({ "id": "ann", "version": customer["version"], "arguments": { "code": code }, "until": until });
    assert_eq!(shop.call("ann", "customer_verify", verify).await["state"]["status"], "active");

    shop.call(
        "ann",
        "cart_set",
        json!({ "id": "ann", "version": 0, "arguments": { "product": "cup", "quantity": 1 } }),
    )
    .await;
    let checkout =
        json!({ "version": 0, "idempotencyKey": "k", "arguments": { "card": "visa" }, "until": ["status:eq:paid"] });
    let (order, again) = (
        shop.call("ann", "order_checkout", checkout.clone()).await,
        shop.call("ann", "order_checkout", checkout).await,
    );
    assert_eq!((&order["untilMet"], &again["id"], &again["replayed"]), (&json!(true), &order["id"], &json!(true)));
    assert_eq!(shop.stock().await, json!([2, 3]));
}
