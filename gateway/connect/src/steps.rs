//! The steps of a flow: jq programs, and `enrich`, which attaches an entity's state. A record passes all steps or fails as a
//! whole, so none of its outputs reaches the sink if one of them fails.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use berth_client::{Client, Code};
use futures_util::{StreamExt, stream};
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use tokio::sync::Semaphore;

use crate::driver::{Error, Invalid, Json, OUTPUTS_MAX, Record, Unfit};
use crate::jq::{Jq, OUTPUT_BYTES_MAX, Outputs, Runs, Unavailable, WORKERS_MAX};
use crate::mirror::{self, Mirror};

/// Concurrent reads of `enrich`, per partition.
const READS_MAX: usize = 8;

/// A page that takes longer in a program is read again in smaller pages, so that its first records need not wait for the last.
const PAGE_TIME_MAX: Duration = Duration::from_secs(30);

pub(crate) struct Steps {
    list: Vec<Step>,
    /// True if the outputs are commands.
    makes_commands: bool,
    mirror: Mirror,
    threads: Threads,
}

/// Limits the threads with which one flow waits for jq's workers, so that its slow records leave threads to other flows.
struct Threads(Arc<Semaphore>);

enum Step {
    Jq(Arc<Jq>),
    Enrich(Enrich),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct JqSettings {
    jq: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct EnrichSettings {
    enrich: String,
    id: String,
    #[serde(rename = "as")]
    field: String,
}

struct Enrich {
    client: Client,
    kind: String,
    id: Arc<Jq>,
    field: String,
    merge: Arc<Jq>,
}

/// What `enrich` attaches.
#[derive(Clone, Copy, PartialEq, Eq)]
enum States {
    Current,
    /// Null for every entity, which shows what depends on the states.
    Absent,
}

/// What the steps made of a page.
#[derive(Debug, Default)]
pub(crate) struct Applied {
    pub(crate) outputs: Vec<Record>,
    /// The source's records, each with the cause.
    pub(crate) failed: Vec<(Record, String)>,
}

/// The values between two steps, each with the index of the record that it comes from, in that order.
#[derive(Default)]
struct Values {
    values: Vec<(usize, Json)>,
    failed: BTreeMap<usize, String>,
}

impl Steps {
    pub(crate) fn new(makes_commands: bool) -> Self {
        let threads = Threads(Arc::new(Semaphore::new(WORKERS_MAX)));
        Self { list: Vec::new(), makes_commands, mirror: Mirror::No, threads }
    }

    pub(crate) fn for_mirror(self, mirror: Mirror) -> Self {
        Self { mirror, ..self }
    }

    pub(crate) fn jq(code: &str) -> Result<Self, String> {
        Ok(Self { list: vec![Step::Jq(Arc::new(Jq::compile(code)?))], ..Self::new(false) })
    }

    pub(crate) fn push_jq(&mut self, settings: JqSettings) -> Result<(), Invalid> {
        self.list.extend(Self::jq(&settings.jq).map_err(|cause| Invalid::new("jq", cause))?.list);
        Ok(())
    }

    pub(crate) fn push_enrich(&mut self, settings: EnrichSettings, client: &Client) -> Result<(), Invalid> {
        let EnrichSettings { enrich: kind, id, field } = settings;
        if field.is_empty() || field.starts_with('.') {
            return Err(Invalid::new("as", "must be the name of the new field, such as \"customer\""));
        }
        let compile = |code| Jq::compile(code).map(Arc::new).map_err(|cause| Invalid::new("id", cause));
        let (id, merge) = (compile(&id)?, compile(".[0] + .[1]")?);
        self.list.push(Step::Enrich(Enrich { client: client.clone(), kind, id, field, merge }));
        Ok(())
    }

    /// Asks Berth whether the kinds of `enrich` exist. Also tries a deletion, so that the first real one does not stop the flow.
    pub(crate) async fn check(&self) -> Result<(), Unfit> {
        for (index, step) in self.list.iter().enumerate() {
            if let Step::Enrich(Enrich { client, kind, .. }) = step {
                let known = client.kind(kind).await;
                known.map_err(|error| crate::feed::unfit(&format!("[{index}].enrich"), &error))?;
            }
        }

        let Some(deletion) = mirror::sample_deletion().filter(|_| self.mirror == Mirror::Undeclared) else {
            return Ok(());
        };
        match self.apply(vec![deletion], usize::MAX).await {
            Ok(_) => Ok(()),
            Err(Error::Fatal(cause)) => Err(Invalid::new("", cause).into()),
            Err(error) => Err(Unfit::Outage(error.to_string())),
        }
    }

    /// Returns `None` if the results exceed `bytes_max` or take too long. With `usize::MAX`, it never does.
    pub(crate) async fn apply(&self, records: Vec<Record>, bytes_max: usize) -> Result<Option<Applied>, Error> {
        if self.list.is_empty() || records.is_empty() {
            return Ok(Some(Applied { outputs: records, failed: Vec::new() }));
        }
        let Some(mut values) = self.run(&records, States::Current, bytes_max).await? else { return Ok(None) };
        if self.makes_commands && self.list.iter().any(|step| matches!(step, Step::Enrich(_))) {
            let Some(plain) = self.run(&records, States::Absent, bytes_max).await? else { return Ok(None) };
            if let Some(origin) = values.first_with_other_target(&plain) {
                return Err(Error::Fatal(format!(
                    "{}: the `kind` or `id` of its command depends on `enrich`, so a repetition could have a second effect \
                     on another entity. Take them from the record itself",
                    records[origin].position
                )));
            }
        }
        let mut applied = Applied::default();
        let mut outputs = values.values.into_iter().peekable();
        for (index, record) in records.into_iter().enumerate() {
            let has_result = outputs.peek().is_some_and(|(origin, _)| *origin == index);
            let substitute =
                if has_result || values.failed.contains_key(&index) { None } else { self.substitute(&record)? };
            let own = std::iter::from_fn(|| outputs.next_if(|(origin, _)| *origin == index)).map(|(_, value)| value);
            applied.outputs.extend((0..).zip(own.chain(substitute)).map(|(output, value)| Record {
                value,
                key: record.key.clone(),
                position: record.position.clone(),
                output,
                sequence: record.sequence.clone(),
                traceparent: record.traceparent.clone(),
                tracestate: record.tracestate.clone(),
            }));
            applied.failed.extend(values.failed.remove(&index).map(|cause| (record, cause)));
        }
        Ok(Some(applied))
    }

    /// What the sink gets for a record that the steps have dropped, or that has bypassed them.
    fn substitute(&self, record: &Record) -> Result<Option<Json>, Error> {
        match self.mirror {
            Mirror::No => Ok(None),
            Mirror::Yes => Ok(mirror::deletion(record)),
            Mirror::Undeclared => {
                Err(Error::Fatal(format!("the steps drop {}, and {}", record.position, mirror::DECLARE)))
            }
        }
    }

    async fn run(&self, records: &[Record], states: States, bytes_max: usize) -> Result<Option<Values>, Error> {
        let inputs = records.iter().enumerate().filter(|(_, record)| !self.mirror.bypasses(record));
        let values = inputs.map(|(index, record)| (index, record.value.clone())).collect();
        let mut values = Values { values, failed: BTreeMap::new() };
        for step in &self.list {
            let next = match step {
                Step::Jq(jq) => values.through(jq.clone(), &self.threads, bytes_max).await?,
                Step::Enrich(enrich) => enrich.apply(values, states, &self.threads, bytes_max).await?,
            };
            let Some(next) = next else { return Ok(None) };
            values = next;
        }
        Ok(Some(values))
    }
}

impl Values {
    /// Finds a record whose commands go to other entities in `other`. Outputs that only one side has cannot be compared, so a
    /// dependence stays unnoticed if the steps drop or fail the record without its states.
    fn first_with_other_target(&self, other: &Self) -> Option<usize> {
        let target = |json| {
            let members: HashMap<String, &RawValue> = serde_json::from_str(RawValue::get(json)).unwrap_or_default();
            ["kind", "id"].map(|name| members.get(name).map(|value| value.get()))
        };
        let others: HashMap<_, _> = other.values.chunk_by(|a, b| a.0 == b.0).map(|own| (own[0].0, own)).collect();
        self.values.chunk_by(|a, b| a.0 == b.0).find_map(|own| {
            let mut pairs = own.iter().zip(*others.get(&own[0].0)?);
            pairs.any(|(a, b)| target(&a.1) != target(&b.1)).then_some(own[0].0)
        })
    }

    async fn through(self, jq: Arc<Jq>, threads: &Threads, bytes_max: usize) -> Result<Option<Self>, Error> {
        let work = move || {
            let inputs: Vec<&RawValue> = self.values.iter().map(|(_, value)| &**value).collect();
            let (mut runs, began) = (jq.run_each(&inputs), Instant::now());
            let (mut next, mut bytes) = (Self { values: Vec::new(), failed: self.failed }, 0);
            for own in self.values.chunk_by(|a, b| a.0 == b.0) {
                if bytes_max < usize::MAX && began.elapsed() > PAGE_TIME_MAX {
                    return Ok(None);
                }
                let origin = own[0].0;
                match gather(&mut runs, own.len())? {
                    Ok(outputs) => {
                        bytes += outputs.iter().map(|output| output.get().len() + size_of::<Record>()).sum::<usize>();
                        next.values.extend(outputs.into_iter().map(|output| (origin, output)));
                    }
                    Err(cause) => drop(next.failed.insert(origin, cause)),
                }
                if bytes > bytes_max {
                    return Ok(None);
                }
            }
            Ok(Some(next))
        };
        threads.run(work).await
    }
}

/// Takes the results for the `count` values of one record. The limits of one run also apply to all of them together.
fn gather(runs: &mut Runs<'_>, count: usize) -> Result<Outputs, Unavailable> {
    let (mut outputs, mut bytes) = (Vec::new(), 0);
    for left in (0..count).rev() {
        let added = runs.next()?.and_then(|more| {
            bytes += more.iter().map(|output| output.get().len()).sum::<usize>();
            outputs.extend(more);
            if outputs.len() > usize::from(OUTPUTS_MAX) || bytes > OUTPUT_BYTES_MAX {
                return Err(format!("the steps make more than {OUTPUTS_MAX} outputs or 4 MiB of one record"));
            }
            Ok(())
        });
        if let Err(cause) = added {
            runs.skip(left);
            return Ok(Err(cause));
        }
    }
    Ok(Ok(outputs))
}

impl Enrich {
    async fn apply(
        &self,
        values: Values,
        states: States,
        threads: &Threads,
        bytes_max: usize,
    ) -> Result<Option<Values>, Error> {
        let (Values { values, mut failed }, program) = (values, self.id.clone());
        let with_ids = move || {
            let inputs: Vec<&RawValue> = values.iter().map(|(_, value)| &**value).collect();
            let (mut runs, mut ids) = (program.run_each(&inputs), Vec::new());
            for input in &inputs {
                ids.push(id_of(input, runs.next()?).map(|id| id.filter(|_| states == States::Current)));
            }
            Ok(values.into_iter().zip(ids).map(|((origin, value), id)| (origin, id, value)).collect())
        };
        let values: Vec<_> = threads.run(with_ids).await?;
        let ids: BTreeSet<String> = values.iter().filter_map(|(_, id, _)| id.clone().ok().flatten()).collect();
        let mut reads = stream::iter(ids).map(|id| self.read(id)).buffer_unordered(READS_MAX);
        let (mut fields, mut bytes) = (HashMap::from([(None, Ok(self.field_with(&Value::Null)))]), 0);
        while let Some((id, field)) = reads.next().await.transpose()? {
            bytes += field.as_ref().map_or(0, String::len);
            if bytes > bytes_max {
                return Ok(None);
            }
            fields.insert(Some(id), field);
        }
        let (mut pairs, mut bytes) = (Vec::new(), 0);
        for (origin, id, value) in values {
            let pair = id.and_then(|id| fields[&id].clone()).and_then(|field| {
                bytes += value.get().len() + field.len();
                RawValue::from_string(format!("[{value},{field}]")).map_err(|error| error.to_string())
            });
            match pair {
                Ok(_) if bytes > bytes_max => return Ok(None),
                Ok(pair) => pairs.push((origin, pair)),
                Err(cause) => drop(failed.entry(origin).or_insert_with(|| format!("enrich: {cause}"))),
            }
        }
        pairs.retain(|(origin, _)| !failed.contains_key(origin));
        Values { values: pairs, failed }.through(self.merge.clone(), threads, bytes_max).await
    }

    /// Returns the id, and an object with the new field or the record's fault.
    async fn read(&self, id: String) -> Result<(String, Result<String, String>), Error> {
        let field = match self.client.entity(&self.kind, &id).get().await {
            Ok(found) => Ok(self.field_with(&found.state)),
            Err(berth_client::Error::Invalid(cause)) => Err(cause),
            Err(error) => match error.code() {
                Some(Code::NotFound | Code::Deleted) => Ok(self.field_with(&Value::Null)),
                Some(Code::InvalidRequest | Code::TooLarge) => Err(error.to_string()),
                _ => return Err(Error::Outage(format!("enrich cannot read {}/{id}: {error}", self.kind))),
            },
        };
        Ok((id, field))
    }

    fn field_with(&self, state: &Value) -> String {
        json!({ &self.field: state }).to_string()
    }
}

/// `None` if the record refers to no entity.
fn id_of(value: &RawValue, outputs: Outputs) -> Result<Option<String>, String> {
    const ID_BYTES_MAX: usize = 1024;
    if !value.get().starts_with('{') {
        return Err("the record is not an object".to_owned());
    }
    match outputs?.iter().map(|output| output.get()).collect::<Vec<_>>()[..] {
        ["null"] => Ok(None),
        [id] if id.len() > ID_BYTES_MAX || id == "\"\"" => Err("`id` is empty or too long".to_owned()),
        [id] if id.bytes().all(|byte| byte.is_ascii_digit()) => Ok(Some(id.to_owned())),
        [id] => serde_json::from_str(id).map_err(|_| format!("`id` must be text, a whole number or null, not {id}")),
        ref ids => Err(format!("`id` must give one value, not {}", ids.len())),
    }
}

impl Threads {
    /// Keeps the wait away from the threads that renew leases.
    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, Unavailable> + Send + 'static,
    ) -> Result<T, Error> {
        let permit = self.0.clone().acquire_owned().await;
        let work = move || {
            let _permit = permit;
            work()
        };
        let done = tokio::task::spawn_blocking(work).await;
        Ok(done.map_err(|error| Error::Fatal(format!("a step has failed: {error}")))??)
    }
}
