//! Scripted nodes that have carts and indexes, and may disagree about the indexes as in a rolling update.

use std::collections::BTreeMap;

use berth_shared::protocol::query::{
    self as wire, Aggregates, CatalogIndex, Coverage, Definition, Filter, Group, Match, Number, Paging, Selection, row,
};

use super::super::*;

const SCHEMA: &str = r#"{"type":"object","required":["status","total"],
    "properties":{"status":{"type":"string","enum":["open","closed"]},"total":{"type":"integer"},"note":{"type":["string","null"]},
    "due":{"type":["string","null"],"format":"date-time"}}}"#;

/// Three nodes that own 64 shards. Nodes 2 and 3 also have replicas of all shards.
pub(super) struct World {
    /// The owner of each shard, and its term.
    pub(super) owners: Vec<(u64, u64)>,
    /// By node, from node 1.
    pub(super) indexes: [Vec<CatalogIndex>; 3],
    /// States by id.
    pub(super) carts: BTreeMap<String, Value>,
    /// Maximum number of rows that a node reads for a page.
    pub(super) rows_max: usize,
    /// Nodes that cannot be reached.
    pub(super) down: Vec<u64>,
    /// The node and the selection of each request for a page or totals.
    pub(super) asked: Vec<(u64, Selection)>,
    /// The number of rows in all pages that nodes have sent.
    pub(super) rows_sent: usize,
}

pub(super) fn index(on: &[&str], with: &[&str]) -> CatalogIndex {
    CatalogIndex { definition: Definition::new(on, with), is_complete: true }
}

impl World {
    /// Has the carts `c00` to `c29`, with the totals 0 to 290. Every third is closed, and the others are open.
    pub(super) fn new(indexes: &[CatalogIndex]) -> Arc<Mutex<Self>> {
        let cart = |n: u32| json!({ "status": if n.is_multiple_of(3) { "closed" } else { "open" }, "total": n * 10 });
        Arc::new(Mutex::new(Self {
            owners: (0..64).map(|shard| (1 + shard % 3, 1)).collect(),
            indexes: [(); 3].map(|()| indexes.to_vec()),
            carts: (0..30).map(|n| (format!("c{n:02}"), cart(n))).collect(),
            rows_max: usize::MAX,
            down: Vec::new(),
            asked: Vec::new(),
            rows_sent: 0,
        }))
    }

    /// A gateway that knows the current owners.
    pub(super) fn gateway(world: &Arc<Mutex<Self>>) -> Api<Scripted> {
        let owners = (0..64).map(|shard| world.lock().owner(ShardId(shard))).collect();
        let world = world.clone();
        let script = move |address: &str, question: &Question<'_>, _| {
            let node = address["node-".len()..].split_once(':').unwrap().0.parse().unwrap();
            world.lock().answer(node, question)
        };
        api_of(16, owners, Box::new(script))
    }

    /// The `on` of the index that the latest request named.
    pub(super) fn last_index(&self) -> &[String] {
        &self.asked.last().unwrap().1.index.on
    }

    fn owner(&self, shard: ShardId) -> ShardOwner {
        let (node, term) = self.owners[usize::from(shard.0)];
        owner(shard.0, node, term)
    }

    fn answer(&mut self, node: u64, question: &Question<'_>) -> Result<Bytes, CallError> {
        if self.down.contains(&node) {
            return Err(CallError::NotExecuted);
        }
        let indexes = self.indexes[node as usize - 1].clone();
        let (request, selection) = match question {
            Question::Kinds => return reply(&Reply::Kinds { json: br#"[{"kind":"cart"}]"# }),
            Question::Query(wire::Request::Catalog { kind }) if kind == "cart" => {
                return reply(&Reply::Query(wire::Answer::Catalog(wire::Catalog { schema: SCHEMA.into(), indexes })));
            }
            Question::Query(wire::Request::Catalog { .. }) => {
                return reply(&Reply::Refused(refused(Code::UnknownKind)));
            }
            Question::Query(
                request @ (wire::Request::Page { selection, .. } | wire::Request::Totals { selection, .. }),
            )
            | Question::SharedQuery { request: request @ wire::Request::Totals { selection, .. }, .. } => {
                (request, selection)
            }
            // Requests for changes are tested with real nodes.
            Question::Changes(_) => return Err(CallError::NotExecuted),
            other => panic!("{other:?}"),
        };
        self.asked.push((node, selection.clone()));
        let covering = indexes.iter().filter(|index| index.definition.covers(&selection.index));
        let answer = match (covering.map(|index| index.is_complete).max(), request) {
            (None, _) => return reply(&Reply::Refused(refused(Code::NoIndex))),
            (Some(false), _) => return reply(&Reply::Refused(refused(Code::Building))),
            (_, wire::Request::Page { paging, .. }) => wire::Answer::Page(self.page(node, selection, paging)),
            (_, wire::Request::Totals { aggregates, .. }) => {
                wire::Answer::Totals(self.totals(node, selection, aggregates))
            }
            (_, wire::Request::Catalog { .. } | wire::Request::PageWith { .. }) => unreachable!(),
        };
        if let wire::Answer::Page(page) = &answer {
            self.rows_sent += page.entities.len();
        }
        match question {
            Question::SharedQuery { .. } => reply(&Reply::SharedQuery { answer, refused: Vec::new() }),
            _ => reply(&Reply::Query(answer)),
        }
    }

    /// The node's rows within the range of the conditions, ascending. A replica lags by as many milliseconds as its number.
    fn rows(&self, node: u64, selection: &Selection) -> (Vec<Match>, Coverage) {
        let mut coverage = Coverage { lag_micros: Some(node * 1000), ..Coverage::default() };
        for &(part, consistency) in &selection.parts {
            let shard = ShardId(part.0);
            if self.owner(shard).node.0 == node
                || matches!(consistency, Consistency::Stale | Consistency::Session { .. })
            {
                coverage.seen.push((shard, SEEN));
            } else {
                coverage.not_owned.push(part);
                coverage.owners.push(self.owner(shard));
            }
        }
        let (index, range) = (&selection.index, Filter::new(&selection.index, &selection.conditions).unwrap());
        let mut rows = Vec::new();
        for (id, state) in &self.carts {
            let value = |field: &str| match field {
                wire::TENANT => wire::Value::from_json(&json!(wire::tenant(id))),
                field => wire::Value::from_json(&state[field]),
            };
            let fields: Vec<_> = index.fields().map(value).collect();
            let on: Vec<_> = fields[..index.on.len()].iter().map(wire::Value::as_bytes).collect();
            let (key, shard) = (row::Row::new(&on, &[], id, 1).key, EntityKey::new("cart", id).unwrap().shard(64));
            if coverage.seen.contains(&(shard, SEEN)) && range.from <= key && key < range.to {
                rows.push(Match { key, id: id.clone(), version: 1, fields, state: Some(state.to_string()) });
            }
        }
        rows.sort_by(|one, other| one.key.cmp(&other.key));
        (rows, coverage)
    }

    fn page(&self, node: u64, selection: &Selection, paging: &Paging) -> wire::Page {
        let (mut rows, coverage) = self.rows(node, selection);
        if paging.descending {
            rows.reverse();
        }
        rows.retain(|row| {
            paging.after.is_empty() || (row.key != paging.after && (row.key < paging.after) == paging.descending)
        });
        let read = self.rows_max.min(paging.limit as usize);
        let more_after = (rows.len() > read).then(|| rows[..read].last().map_or(&paging.after, |row| &row.key).clone());
        let matching = rows.into_iter().take(read).filter(|row| matches(selection, row));
        let entities = matching.map(|row| Match { state: row.state.filter(|_| paging.wants_state), ..row }).collect();
        wire::Page { entities, more_after, coverage }
    }

    /// Makes a group of each row, and leaves all merging to the gateway.
    fn totals(&self, node: u64, selection: &Selection, aggregates: &Aggregates) -> wire::Totals {
        let (rows, coverage) = self.rows(node, selection);
        let group = |row: &Match| {
            let values = |fields: &[String]| -> Vec<_> {
                fields.iter().map(|field| row.fields[selection.index.position(field).unwrap()].clone()).collect()
            };
            let mut group = Group::empty(values(&aggregates.group), aggregates);
            for (sum, value) in group.sum.iter_mut().zip(values(&aggregates.sum)) {
                sum.add(Number::decode(value.as_bytes()).unwrap());
            }
            Group { count: 1, min: values(&aggregates.min), max: values(&aggregates.max), ..group }
        };
        wire::Totals { groups: rows.iter().filter(|row| matches(selection, row)).map(group).collect(), coverage }
    }
}

fn matches(selection: &Selection, row: &Match) -> bool {
    let value = |field: &str| &row.fields[selection.index.position(field).unwrap()];
    selection.index.fields().all(|field| {
        let conditions: Vec<_> = selection.conditions.iter().filter(|it| it.field == field).cloned().collect();
        wire::Condition::all_hold(&conditions, value(field))
    })
}
