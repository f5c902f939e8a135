//! The everyday commands `call`, `get`, `history` and `find`. They use only the Rust client.

mod show;

use std::io::Read;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use berth_client::{Client, Code, Entity, Error, Status};
use berth_shared::process::text;
use berth_shared::protocol::tags::Tag;
use berth_shared::seam::Seams;
use clap::{ArgGroup, Args, Subcommand};
use serde_json::value::RawValue;

use crate::admin_port::{Access, Address, STANDARD_INPUT};
use crate::output::{self, Reader};

/// Time limit for a request with all its attempts. A person is waiting, and the usual cause is a wrong address.
const DEADLINE: Duration = Duration::from_secs(10);
/// Limit on a body from standard input, far above what a gateway accepts.
const BODY_BYTES_MAX: u64 = 64 << 20;
/// Entities per request.
const PAGE: u32 = 100;

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum Command {
    Call(Call),
    Get(Get),
    History(History),
    Find(Find),
}

/// Runs a command of an entity, and prints its reply and the new state.
#[derive(Clone, Debug, Args)]
pub(crate) struct Call {
    #[arg(value_name = "KIND/ID", value_parser = key)]
    key: Key,
    /// The command's name, such as add-item.
    command: String,
    /// The command's fields. `-` reads them from standard input.
    #[arg(value_name = "JSON")]
    body: Option<String>,
    /// Give the same key again to repeat the command without a second effect.
    #[arg(long, value_name = "KEY")]
    idempotency_key: Option<String>,
    /// Run the command only if the entity has this version, as `berth get` has printed it.
    #[arg(long, value_name = "VERSION", value_parser = tag)]
    if_version: Option<Tag>,
    #[command(flatten)]
    common: Common,
}

/// Prints the state of an entity.
#[derive(Clone, Debug, Args)]
pub(crate) struct Get {
    #[arg(value_name = "KIND/ID", value_parser = key)]
    key: Key,
    /// The state at this version.
    #[arg(long, value_name = "VERSION", conflicts_with = "at")]
    version: Option<u64>,
    /// The state at this time, such as 2026-01-31T12:00:00Z.
    #[arg(long, value_name = "TIME")]
    at: Option<String>,
    #[command(flatten)]
    common: Common,
}

/// Prints the events of an entity, one per line.
#[derive(Clone, Debug, Args)]
pub(crate) struct History {
    #[arg(value_name = "KIND/ID", value_parser = key)]
    key: Key,
    /// Only the events after this version.
    #[arg(long, value_name = "VERSION", default_value = "0", value_parser = tag)]
    after: Tag,
    /// Wait for more events, until Ctrl-C.
    #[arg(long, short)]
    follow: bool,
    #[command(flatten)]
    common: Common,
}

/// Lists the entities of a kind with their states, one per line. Conditions and orders need an index.
#[derive(Clone, Debug, Args)]
#[command(group = ArgGroup::new("query").args(["conditions", "order"]).multiple(true))]
pub(crate) struct Find {
    kind: String,
    /// A condition, such as status:eq:open. May be repeated.
    #[arg(long = "where", value_name = "FIELD:OPERATOR:VALUE")]
    conditions: Vec<String>,
    /// Sort by this field, or with -FIELD in descending order.
    #[arg(long, value_name = "FIELD", allow_hyphen_values = true)]
    order: Option<String>,
    /// Also print the entities that this field of the index refers to, after each page. Needs --where or --order. May be repeated.
    #[arg(long, value_name = "FIELD", requires = "query")]
    include: Vec<String>,
    /// Leave out the entities that the index cannot hold, instead of failing.
    #[arg(long, requires = "query")]
    partial: bool,
    /// Only the ids that begin with this text.
    #[arg(long, value_name = "TEXT", conflicts_with_all = ["conditions", "order"])]
    prefix: Option<String>,
    /// Stop after this many entities. By default, all are printed.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    limit: Option<u32>,
    #[command(flatten)]
    common: Common,
}

/// The lines of one page of `find`, and the cursor of the next.
struct Page {
    lines: Vec<String>,
    included: Vec<String>,
    next: Option<String>,
}

#[derive(Clone, Debug, Args)]
struct Common {
    /// Print JSON for scripts: one object per line.
    #[arg(long)]
    json: bool,
    /// The REST API of a gateway.
    #[arg(long = "url", value_name = "URL", default_value = "http://127.0.0.1:8080")]
    address: Address,
    #[command(flatten)]
    access: Access,
}

/// A version, with its history after a restore or a recovery.
fn tag(text: &str) -> Result<Tag, &'static str> {
    Tag::parse(text).ok_or("a version is a number, or after a restore a number with its history, such as 7.9e42216d")
}

#[derive(Clone, Debug)]
struct Key {
    kind: String,
    id: String,
}

fn key(text: &str) -> Result<Key, String> {
    let parts = text.split_once('/').filter(|(kind, id)| !kind.is_empty() && !id.is_empty());
    let (kind, id) = parts.ok_or("expected a kind and an id, such as cart/alice")?;
    Ok(Key { kind: kind.to_owned(), id: id.to_owned() })
}

pub(crate) async fn run(command: &Command) -> anyhow::Result<()> {
    let (common, ended) = match command {
        Command::Call(call) => (&call.common, call.run().await),
        Command::Get(get) => (&get.common, get.run().await),
        Command::History(history) => (&history.common, history.run().await),
        Command::Find(find) => (&find.common, find.run().await),
    };
    ended.map_err(|error| match error.downcast_ref::<Error>() {
        Some(error) => anyhow!("{}{}", show::escaped(&error.to_string()), common.advice(error)),
        None => error,
    })
}

impl Common {
    async fn client(&self) -> anyhow::Result<Client> {
        let (mut builder, seams) = (Client::builder(self.address.to_string()).deadline(DEADLINE), Seams::system());
        if let Some(token) = self.access.token(&seams).await? {
            builder = builder.bearer(token);
        }
        if let Some(pem) = self.access.certificates(&seams).await? {
            builder = builder.root_certificates(pem);
        }
        Ok(builder.build()?)
    }

    async fn entity(&self, key: &Key) -> anyhow::Result<Entity> {
        Ok(self.client().await?.entity(&key.kind, &key.id))
    }

    /// Names the option that helps, since the client's errors know nothing of options.
    fn advice(&self, error: &Error) -> String {
        match error {
            Error::UnknownOutcome { .. } => ". Pass that key with --idempotency-key".to_owned(),
            Error::Refused(problem) if problem.code == Code::Unauthenticated && !self.access.has_credential() => {
                ". Pass a key or token with --token-file".to_owned()
            }
            Error::Refused(_) | Error::Invalid(_) => String::new(),
            _ => format!(". Is {} the REST API of a running gateway? Name another with --url", self.address),
        }
    }
}

impl Call {
    async fn run(&self) -> anyhow::Result<()> {
        let body = self.body()?;
        let mut execute = self.common.entity(&self.key).await?.execute(&self.command, body);
        if let Some(key) = &self.idempotency_key {
            execute = execute.idempotency_key(key);
        }
        if let Some(Tag { version, history }) = self.if_version {
            execute = execute.if_version_in(version, history.map(|name| name.to_string()).as_deref());
        }
        output::line(&show::outcome(&execute.await?, self.common.json)).map(drop)
    }

    /// The body is sent as it was written, so that no number is rounded on the way.
    fn body(&self) -> anyhow::Result<Option<Box<RawValue>>> {
        let Some(mut body) = self.body.clone() else { return Ok(None) };
        if body == STANDARD_INPUT {
            ensure!(
                !self.common.access.reads_standard_input(),
                "only one of body and token can come from standard input"
            );
            let mut bytes = Vec::new();
            std::io::stdin().take(BODY_BYTES_MAX).read_to_end(&mut bytes).context("cannot read standard input")?;
            body = text::decode(&bytes)?.into_owned();
        }
        let advice = r#"Put it in single quotes, as in '{"by": 2}'"#;
        serde_json::from_str(&body).map(Some).map_err(|error| anyhow!("the body is not JSON: {error}. {advice}"))
    }
}

impl Get {
    async fn run(&self) -> anyhow::Result<()> {
        let get = self.common.entity(&self.key).await?.get();
        let get = match (self.version, &self.at) {
            (Some(version), _) => get.version(version),
            (None, Some(time)) => get.at(time),
            (None, None) => get,
        };
        output::line(&show::state(&get.await?, self.common.json)).map(drop)
    }
}

impl History {
    async fn run(&self) -> anyhow::Result<()> {
        let entity = self.common.entity(&self.key).await?;
        let print = |event: &berth_client::Event| output::line(&show::event(event, self.common.json));
        let (mut after, mut history) = (self.after.version, self.after.history.map(|name| name.to_string()));
        // Pages come first even with --follow, because a stream would wait for ever at a wrong address.
        loop {
            let page = match entity.events().after(after).in_history(history.as_deref()).await {
                Err(error) if self.follow && error.code() == Some(&Code::NotFound) => break,
                page => page?,
            };
            for event in &page.events {
                if print(event)? == Reader::Gone {
                    return Ok(());
                }
                after = event.version;
                history.clone_from(&event.history);
            }
            let Some(next) = page.next else { break };
            after = next;
        }
        if self.follow {
            let mut events = entity.follow(after).in_history(history.as_deref()).on_status(|status| {
                if let Status::Interrupted(cause) = status {
                    eprintln!("berth: interrupted: {}", show::escaped(&cause.to_string()));
                }
            });
            while print(&events.next().await?)? == Reader::Present {}
        }
        Ok(())
    }
}

impl Find {
    async fn run(&self) -> anyhow::Result<()> {
        let client = self.common.client().await?;
        let (mut cursor, mut left) = (None, self.limit.unwrap_or(u32::MAX));
        while left > 0 {
            let Page { lines, included, next } = self.page(&client, cursor, left.min(PAGE)).await?;
            left = left.saturating_sub(lines.len() as u32);
            let text: String = lines.iter().chain(&included).map(|line| format!("{line}\n")).collect();
            if output::write(&text)? == Reader::Gone || next.is_none() {
                break;
            }
            cursor = next;
        }
        Ok(())
    }

    async fn page(&self, client: &Client, cursor: Option<String>, limit: u32) -> Result<Page, Error> {
        let (json, is_first) = (self.common.json, cursor.is_none());
        if self.conditions.is_empty() && self.order.is_none() {
            let list = client.list(&self.kind).with_states().limit(limit);
            let list = self.prefix.iter().fold(list, |list, prefix| list.prefix(prefix));
            let page = cursor.into_iter().fold(list, berth_client::List::cursor).await?;
            let lines =
                page.entities.iter().map(|found| show::entity(&found.id, found.version, found.state.as_ref(), json));
            return Ok(Page { lines: lines.collect(), included: Vec::new(), next: page.next });
        }
        let query = client.query(&self.kind).with_states().limit(limit);
        let query = self.conditions.iter().fold(query, |query, condition| query.condition(condition));
        let query = self.include.iter().fold(query, |query, field| query.include(field));
        let query = self.order.iter().fold(query, |query, order| match order.strip_prefix('-') {
            Some(field) => query.descending(field),
            None => query.ascending(order),
        });
        let query = if self.partial { query.partial() } else { query };
        let page = cursor.into_iter().fold(query, berth_client::Query::cursor).await?;
        if is_first && page.unreadable > 0 {
            eprintln!("berth: {} entities may be left out, because the index cannot hold them", page.unreadable);
        }
        let lines =
            page.entities.iter().map(|found| show::entity(&found.id, found.version, found.state.as_ref(), json));
        let included = page.included.iter().map(|relative| show::included(relative, json)).collect();
        Ok(Page { lines: lines.collect(), included, next: page.next })
    }
}
