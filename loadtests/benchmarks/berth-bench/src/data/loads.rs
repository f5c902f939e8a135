//! The loads of `--data`, and the entities that they need.

use std::time::Duration;

use anyhow::{Result, ensure};
use clap::ValueEnum;
use serde_json::{Map, Value, json};

use crate::Options;
use crate::client::Connection;

const DOCUMENT_BYTES: usize = 1700;
const LARGE_BYTES: usize = 100_000;
const LARGE_STATES: u32 = 64;
const FILLING_CONNECTIONS: u32 = 128;
/// Per entity, a second apart. So many connections can overload a busy machine.
const FILLING_ATTEMPTS_MAX: u32 = 60;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Load {
    /// Reads of the counters.
    Reads,
    /// Writes to the counters.
    Counters,
    /// Writes to one counter.
    Hot,
    /// Each write creates a counter.
    New,
    /// Writes to counters in TypeScript.
    Script,
    /// Small changes to states of 100 KB.
    Large,
    /// Writes to --many counters, for --many-seconds.
    Many,
    /// Writes to documents of 1.7 KB that are in memory.
    Documents,
    /// Writes to --documents such documents, of which most are not.
    Cold,
}

/// What `wrk` sends. The texts are Lua.
pub(super) struct Requests {
    pub(super) method: &'static str,
    pub(super) path: &'static str,
    pub(super) count: u32,
    /// Replaces the function `request`, for requests that cannot be formatted in advance.
    pub(super) generator: String,
}

impl Load {
    pub(super) fn name(self) -> String {
        self.to_possible_value().map_or_default(|value| value.get_name().to_owned())
    }

    /// The load that does the same on PostgreSQL.
    pub(super) fn on_postgres(self) -> Option<Self> {
        match self {
            Self::Reads | Self::Counters | Self::Hot | Self::New | Self::Many => Some(self),
            Self::Script => Some(Self::Counters),
            Self::Large | Self::Documents | Self::Cold => None,
        }
    }

    /// The load with whose processor time this one's is compared.
    pub(super) fn baseline(self) -> Option<Self> {
        match self {
            Self::Reads | Self::Counters | Self::Documents => None,
            Self::Hot | Self::New | Self::Script | Self::Large | Self::Many => Some(Self::Counters),
            Self::Cold => Some(Self::Documents),
        }
    }

    pub(super) fn requests(self, options: &Options) -> Requests {
        let fixed = |method, path, count| Requests { method, path, count, generator: String::new() };
        let document = r#"'{"value":{"n":"' .. unique .. '","text":"' .. text .. '"}}'"#;
        let of_documents =
            |count: u32| generated(&format!(r#"document/small-" .. math.random(0, {count} - 1) .. "/put"#), document);
        match self {
            Self::Reads => fixed("GET", r#"/v1/entities/counter/bench-" .. number .. ""#, options.counters),
            Self::Counters => fixed("POST", r#"/v1/entities/counter/bench-" .. number .. "/add"#, options.counters),
            Self::Hot => fixed("POST", "/v1/entities/counter/bench-hot/add", 1),
            Self::Script => fixed("POST", r#"/v1/entities/tally/bench-" .. number .. "/add"#, options.counters),
            // So many take seconds to format in advance, during which wrk's first thread sends requests without the clock running.
            Self::Many => Requests {
                generator: format!(
                    r#"
function request()
  return wrk.format("POST", "/v1/entities/counter/many-" .. math.random(0, {} - 1) .. "/add", nil, '{{"by":1}}')
end
"#,
                    options.many
                ),
                ..fixed("POST", "/", 1)
            },
            Self::New => generated(r#"counter/" .. math.random(1e9) .. "-" .. unique .. "/add"#, r#"'{"by":1}'"#),
            Self::Large => generated(
                &format!(r#"document/large-" .. math.random(0, {LARGE_STATES} - 1) .. "/merge"#),
                r#"'{"patch":{"n":"' .. unique .. '"}}'"#,
            ),
            Self::Documents => of_documents(options.counters.min(options.documents)),
            Self::Cold => of_documents(options.documents),
        }
    }

    /// Creates the entities that the load writes to.
    pub(super) fn fill(self, options: &Options, port: u16) -> Result<()> {
        let (add, small) = (json!({ "by": 1 }), json!({ "value": { "text": "x".repeat(DOCUMENT_BYTES) } }));
        match self {
            Self::Hot | Self::New => Ok(()),
            Self::Reads | Self::Counters => post_all(port, ["counter/bench", "add"], options.counters, &add),
            Self::Script => post_all(port, ["tally/bench", "add"], options.counters, &add),
            Self::Many => post_all(port, ["counter/many", "add"], options.many, &add),
            Self::Large => post_all(port, ["document/large", "put"], LARGE_STATES, &large_document()),
            Self::Documents => {
                post_all(port, ["document/small", "put"], options.counters.min(options.documents), &small)
            }
            Self::Cold => post_all(port, ["document/small", "put"], options.documents, &small),
        }
    }
}

/// The body of a `put` that makes a state of 100 KB, from members of 100 bytes.
pub(crate) fn large_document() -> Value {
    let members: Map<_, _> = (0..LARGE_BYTES / 100).map(|at| (format!("m{at:04}"), json!("x".repeat(89)))).collect();
    json!({ "value": members })
}

/// Posts whose `path` and `body` may use `unique`, which differs in every request of a run, and `text`.
fn generated(path: &str, body: &str) -> Requests {
    let generator = format!(
        r#"
local began, sent, text = os.time(), 0, string.rep("x", {DOCUMENT_BYTES})
local headers = {{ ["Content-Type"] = "application/json", ["Prefer"] = "return=minimal" }}

function request()
  if sent == 0 then math.randomseed(began * 100 + seed) end
  sent = sent + 1
  local unique = began .. "-" .. seed .. "-" .. sent
  return wrk.format("POST", "/v1/entities/{path}", headers, {body})
end
"#
    );
    Requests { method: "POST", path: "/", count: 1, generator }
}

fn post_all(port: u16, [prefix, command]: [&str; 2], count: u32, body: &Value) -> Result<()> {
    let body = &body.to_string();
    let post_share = |first: u32| {
        let mut connection = Connection::open(port)?;
        for number in (first..count).step_by(FILLING_CONNECTIONS as usize) {
            let path = format!("/v1/entities/{prefix}-{number}/{command}");
            let (status, answer) = post_until_admitted(&mut connection, &path, body)?;
            ensure!(status == 200, "POST {path} at port {port} was answered with {status}: {answer}");
        }
        Ok(())
    };
    crate::on_threads(FILLING_CONNECTIONS.min(count), post_share).map(drop)
}

fn post_until_admitted(connection: &mut Connection, path: &str, body: &str) -> Result<(u16, String)> {
    for _ in 1..FILLING_ATTEMPTS_MAX {
        match connection.send("POST", path, body)? {
            (429, _) => crate::pause(Duration::from_secs(1)),
            answer => return Ok(answer),
        }
    }
    connection.send("POST", path, body)
}
