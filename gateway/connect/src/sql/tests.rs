//! Tests of the sink, the outbox and the dead letters on SQLite files. `gateway/connect/tests` has those that need PostgreSQL.

use parking_lot::Mutex;
use rusqlite::Connection;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::{sqlite_dead_letters, sqlite_sink, sqlite_source};
use crate::driver::{
    Batch, BoxFuture, Context, DeadLetter, Delivery, Error, PAGE_BYTES, Record, Reply, Sink, Stage, Unfit, Writer,
};
use crate::mirror::{self, Mirror};

const NUMBERS: &str = "create table numbers (n integer check (n < 100)); create table seen (n)";
const OUTBOX: &str = "create table outbox (id integer primary key, key text, payload text, berth_number bigint unique)";

/// A database, which also collects the records that are rejected.
struct Fixture {
    folder: tempfile::TempDir,
    context: Context,
    rejected: Mutex<Vec<String>>,
}

impl Fixture {
    fn new(schema: &str) -> Self {
        let context = crate::witness::context_with_ledgers();
        let fixture = Self { folder: tempfile::tempdir().unwrap(), context, rejected: Mutex::default() };
        fixture.connection().execute_batch(schema).unwrap();
        fixture
    }

    fn connection(&self) -> Connection {
        Connection::open(self.folder.path().join("db")).unwrap()
    }

    fn settings<T: DeserializeOwned>(&self, mut table: Value) -> T {
        table["sqlite"] = json!(self.folder.path().join("db"));
        serde_json::from_value(table).unwrap()
    }

    async fn sink(&self, sql: Value) -> Box<dyn Sink> {
        sqlite_sink(self.settings(json!({ "sql": sql })), &self.context).await.unwrap()
    }

    async fn write(&self, writer: &mut dyn Writer, values: &[&str], position: Option<&str>) -> Result<(), Error> {
        let records: Vec<Record> = values.iter().map(|value| Record::new(raw(value), "", *value)).collect();
        writer.write(Batch { records: &records, position, delivery: self }).await
    }

    fn numbers(&self, table: &str) -> String {
        let query = format!("select coalesce(group_concat(n), '') from {table}");
        self.connection().query_row(&query, [], |row| row.get(0)).unwrap()
    }
}

impl Delivery for Fixture {
    fn reject<'a>(&'a self, record: &'a Record, _cause: &'a str) -> Reply<'a, ()> {
        // The dead letters may be in the same file, so the sink must not hold its lock.
        self.connection().execute_batch("begin exclusive; commit").unwrap();
        self.rejected.lock().push(record.position.clone());
        Box::pin(async { Ok(()) })
    }

    fn pause<'a>(&'a self, _attempt: u32, cause: &'a str) -> BoxFuture<'a, ()> {
        panic!("{cause}")
    }
}

fn raw(json: &str) -> Box<RawValue> {
    RawValue::from_string(json.to_owned()).unwrap()
}

#[tokio::test]
async fn a_new_holder_fences_the_former_one() {
    let fixture = Fixture::new(NUMBERS);
    let sink = fixture.sink(json!("insert into numbers values ($1)")).await;
    let mut former = sink.open("0").await.unwrap();
    assert_eq!(former.position, None);
    fixture.write(&mut *former.writer, &["1"], Some("one")).await.unwrap();
    let mut holder = sink.open("0").await.unwrap();
    assert_eq!(holder.position.as_deref(), Some("one"));
    assert_eq!(fixture.write(&mut *former.writer, &["2", "500"], Some("two")).await, Err(Error::Fenced));
    fixture.write(&mut *holder.writer, &["2"], Some("two")).await.unwrap();
    // Batches without a position come from several processes at once.
    fixture.write(&mut *former.writer, &["3"], None).await.unwrap();
    assert_eq!((fixture.numbers("numbers").as_str(), fixture.rejected.lock().len()), ("1,2,3", 0));
}

#[tokio::test]
async fn a_refused_record_leaves_nothing_of_its_statements() {
    for insert in ["insert", "insert or rollback", "insert or fail"] {
        let fixture = Fixture::new(NUMBERS);
        let second = format!("{insert} into numbers values (json($1->>'$'))");
        let sink = fixture.sink(json!(["insert into seen select $1 where $2 <> $1", second])).await;
        let mut writer = sink.open("0").await.unwrap().writer;
        fixture.write(&mut *writer, &["1", "500", "2", "\"{\"", "3"], Some("end")).await.unwrap();
        assert_eq!([fixture.numbers("numbers"), fixture.numbers("seen")], ["1,2,3", "1,2,3"], "{insert}");
        assert_eq!(*fixture.rejected.lock(), ["500", "\"{\""]);
    }
}

#[tokio::test]
async fn a_repeated_webhook_is_written_once() {
    let mut fixture = Fixture::new(NUMBERS);
    fixture.context.receives_webhooks = true;
    let write = async |values: &[&str]| {
        let sink = fixture.sink(json!("insert into numbers values ($1)")).await;
        fixture.write(&mut *sink.open("0").await.unwrap().writer, values, None).await.unwrap();
    };
    write(&["1", "2", "1", "500"]).await;
    write(&["2"]).await;
    write(&["3", "1", "500"]).await;
    assert_eq!([fixture.numbers("numbers"), fixture.rejected.lock().join(",")], ["1,2,3", "500,500"]);

    let age = "update berth_webhooks set received = received - 31 * 86400 where rowid = 1";
    fixture.connection().execute_batch(age).unwrap();
    write(&["1", "2"]).await;
    assert_eq!(fixture.numbers("numbers"), "1,2,3,1");
}

#[tokio::test]
async fn a_deferred_foreign_key_names_its_record() {
    let fixture = Fixture::new(
        "create table seen (n integer primary key); insert into seen values (1), (2), (3); \
         create table numbers (n integer references seen deferrable initially deferred)",
    );
    let mut writer = fixture.sink(json!("insert into numbers values ($1)")).await.open("0").await.unwrap().writer;
    fixture.write(&mut *writer, &["7", "1", "2", "8", "3", "9"], Some("end")).await.unwrap();
    assert_eq!([fixture.numbers("numbers"), fixture.rejected.lock().join(",")], ["1,2,3", "7,8,9"]);
}

#[tokio::test]
async fn a_replaced_file_takes_no_write() {
    let fixture = Fixture::new(&format!("pragma journal_mode = wal; {NUMBERS}"));
    let mut writer = fixture.sink(json!("insert into numbers values ($1)")).await.open("0").await.unwrap().writer;
    let [file, copy] = ["db", "copy"].map(|name| fixture.folder.path().join(name));
    std::fs::copy(&file, &copy).unwrap();
    std::fs::rename(copy, file).unwrap();
    let result = fixture.write(&mut *writer, &["1"], Some("one")).await;
    assert!(matches!(&result, Err(Error::Fatal(cause)) if cause.contains("was removed or replaced")), "{result:?}");
}

#[tokio::test(start_paused = true)]
async fn a_deleted_row_leaves_all_files() {
    for mode in ["wal", "delete"] {
        let fixture = Fixture::new(&format!("pragma journal_mode = {mode}; create table people (id, name)"));
        let statements = [
            "delete from people where id = $1->>0",
            "insert into people select $1->>0, $1->>1 where $1->>1 is not null",
        ];
        let sink = fixture.sink(json!(statements)).await;
        let mut writer = sink.open("0").await.unwrap().writer;
        let is_readable = |name: &str| {
            let mut files = std::fs::read_dir(fixture.folder.path()).unwrap();
            files.any(|file| String::from_utf8_lossy(&std::fs::read(file.unwrap().path()).unwrap()).contains(name))
        };
        // The long name takes overflow pages.
        let long = json!([3, "Zebulon".repeat(2000)]).to_string();
        fixture.write(&mut *writer, &[r#"[1, "Zebulon"]"#, r#"[2, "Anna"]"#, &long], Some("one")).await.unwrap();
        assert!(is_readable("Zebulon"), "{mode}");

        // A reader of the earlier rows delays the checkpoint, but not the flow.
        let reader = fixture.connection();
        if mode == "wal" {
            reader.execute_batch("begin; create temp table copied as select count(*) from people").unwrap();
        }
        fixture.write(&mut *writer, &["[1]", "[3]"], Some("two")).await.unwrap();
        tokio::time::sleep(std::time::Duration::from_secs(6)).await;
        assert_eq!(is_readable("Zebulon"), mode == "wal");
        if mode == "wal" {
            reader.execute_batch("commit").unwrap();
        }
        tokio::time::sleep(std::time::Duration::from_secs(6)).await;
        assert_eq!(["Zebulon", "Anna"].map(is_readable), [false, true], "{mode}");
    }
}

/// Opens a partition of a flow that mirrors states to the table `states`.
async fn open_mirror(fixture: &Fixture, flow: &str, source: &str) -> Box<dyn Writer> {
    let context = Context { flow: flow.to_owned(), reads_states: true, mirror: Mirror::Yes, ..fixture.context.clone() };
    let sink = sqlite_sink(fixture.settings(json!({ "table": "states" })), &context).await.unwrap();
    sink.open(&format!("{source}#3/16")).await.unwrap().writer
}

fn state(id: &str) -> Record {
    let state = json!({ "kind": "cart", "id": id, "version": 1, "time": "T", "type": "berth-summary", "data": 1 });
    Record::new(raw(&state.to_string()), "cart/eu/1", "here")
}

#[tokio::test]
async fn a_dropped_state_spares_the_rows_of_other_flows() {
    for (other, overlaps) in
        [("states:cart/eu/", true), ("states:*", true), ("states:cart/us/", false), ("states:order", false)]
    {
        let fixture = Fixture::new("");
        open_mirror(&fixture, "other", other).await;
        let mut writer = open_mirror(&fixture, "own", "states:cart/eu").await;
        let kept = [state("eu/1")];
        writer.write(Batch { records: &kept, position: Some("one"), delivery: &fixture }).await.unwrap();

        let dropped = [Record { value: mirror::deletion(&kept[0]).unwrap(), ..state("eu/1") }];
        let result = writer.write(Batch { records: &dropped, position: Some("two"), delivery: &fixture }).await;
        assert_eq!(matches!(result, Err(Error::Fatal(cause)) if cause.contains("the flow other")), overlaps, "{other}");
        assert_eq!(fixture.numbers("(select id as n from states)"), if overlaps { "eu/1" } else { "" });
    }
}

#[tokio::test]
async fn a_mirror_refuses_a_changed_id() {
    let fixture = Fixture::new("");
    let mut writer = open_mirror(&fixture, "own", "states:cart").await;
    let result = writer.write(Batch { records: &[state("1")], position: Some("one"), delivery: &fixture }).await;
    assert!(matches!(&result, Err(Error::Fatal(cause)) if cause.contains("change only `data`")), "{result:?}");
}

#[tokio::test]
async fn an_idle_writer_notices_a_restore() {
    let fixture = Fixture::new(NUMBERS);
    let mut writer = fixture.sink(json!("insert into numbers values ($1)")).await.open("0").await.unwrap().writer;
    fixture.write(&mut *writer, &["1"], Some("two")).await.unwrap();
    for (position, is_kept) in [("two", true), ("one", false)] {
        fixture.connection().execute("update berth_positions set position = ?1", [position]).unwrap();
        tokio::time::pause();
        tokio::time::advance(std::time::Duration::from_secs(60)).await;
        tokio::time::resume();
        assert_eq!(writer.idle().await.is_ok(), is_kept);
    }
}

#[tokio::test]
async fn a_table_that_is_created_again_takes_no_write() {
    let again = "drop table numbers; create table numbers (n)";
    for (change, is_lost) in [(again, true), ("vacuum", false), ("delete from numbers", false)] {
        let fixture = Fixture::new(NUMBERS);
        let sink = fixture.sink(json!("insert into numbers values ($1)")).await;
        let mut writer = sink.open("0").await.unwrap().writer;
        fixture.write(&mut *writer, &["1"], Some("one")).await.unwrap();
        fixture.connection().execute_batch(change).unwrap();
        assert_eq!(fixture.write(&mut *writer, &["2"], Some("two")).await.is_err(), is_lost, "{change}");
        assert_eq!(matches!(sink.open("0").await, Err(Error::Gap { .. })), is_lost, "{change}");
        assert_eq!(sink.accept_loss("0", false).await.unwrap().is_some(), is_lost, "{change}");
        sink.open("0").await.unwrap();
    }
}

#[tokio::test]
async fn a_running_outbox_notices_a_restore() {
    let fixture = Fixture::new(&format!("{OUTBOX}; insert into outbox (payload) values (1)"));
    let source = sqlite_source(fixture.settings(json!({ "outbox": "outbox" })), &fixture.context).await.unwrap();
    let mut reader = source.open("0", None).await.unwrap();
    assert_eq!(reader.pull(9).await.unwrap().records.len(), 1);
    let restore = "update outbox set berth_number = null; update berth_outboxes set last_number = 0";
    fixture.connection().execute_batch(restore).unwrap();
    assert!(matches!(reader.pull(9).await, Err(Error::Gap { .. })));
    assert!(matches!(source.open("0", None).await.map(drop), Err(Error::Gap { .. })));
}

#[tokio::test]
async fn an_outbox_is_read_by_its_named_columns() {
    let fixture = Fixture::new(
        "create table events (uuid text primary key, topic text, body text, berth_number bigint unique); \
         insert into events values ('b', 'x', '1', null), ('a', 'y', null, null), ('c', 'z', '1, \"topic\": 2', null)",
    );
    let mut columns = json!({ "id": "uuid", "key": "topic", "payload": "body", "with": ["topic"] });
    for (order, refusal) in [(Value::Null, "rowid"), (json!("rwid"), "no such column"), (json!("rowid"), "")] {
        columns["order"] = order;
        let settings = fixture.settings(json!({ "outbox": "events", "columns": columns }));
        let source = sqlite_source(settings, &fixture.context).await.unwrap();
        if !refusal.is_empty() {
            assert!(source.check().await.unwrap_err().to_string().contains(refusal));
            continue;
        }
        let page = source.open("0", None).await.unwrap().pull(9).await.unwrap();
        let records: Vec<_> = page.records.iter().map(|record| (&*record.key, record.value.get())).collect();
        assert_eq!(records, [("x", r#"{"topic":"x","payload":1}"#), ("y", r#"{"topic":"y","payload":null}"#)]);
        assert_eq!(page.unreadable.len(), 1);
    }
}

#[tokio::test]
async fn rows_that_get_no_number_are_an_outage() {
    let fixture = Fixture::new(&format!(
        "{OUTBOX}; insert into outbox (payload) values (1); \
         create trigger frozen before update on outbox begin select raise(ignore); end"
    ));
    let source = sqlite_source(fixture.settings(json!({ "outbox": "outbox" })), &fixture.context).await.unwrap();
    let pulled = source.open("0", None).await.unwrap().pull(9).await;
    assert!(matches!(&pulled, Err(Error::Outage(cause)) if cause.starts_with("rows wait in outbox")), "{pulled:?}");
}

#[tokio::test]
async fn an_outbox_has_one_spelling() {
    let fixture = Fixture::new(OUTBOX);
    for (name, is_accepted) in [("outbox", true), ("main.outbox", false), ("OUTBOX", false), ("outbox", true)] {
        let source = sqlite_source(fixture.settings(json!({ "outbox": name })), &fixture.context).await.unwrap();
        assert_eq!(source.check().await.is_ok(), is_accepted, "{name}");
    }
}

#[tokio::test]
async fn a_dropped_table_is_not_blamed_on_records() {
    let fixture = Fixture::new(NUMBERS);
    let mut writer = fixture.sink(json!("insert into numbers values ($1)")).await.open("0").await.unwrap().writer;
    fixture.write(&mut *writer, &["1"], None).await.unwrap();
    fixture.connection().execute_batch("drop table numbers").unwrap();
    assert!(matches!(fixture.write(&mut *writer, &["2"], None).await, Err(Error::Outage(_))));
    assert!(fixture.rejected.lock().is_empty());
}

#[tokio::test]
async fn wrong_statements_are_refused_at_the_start() {
    let fixture = Fixture::new(NUMBERS);
    for (sql, cause) in [
        ("insert into nmbers values ($1)", "no such table: nmbers"),
        ("insert into numbers values ($1 + $3)", "no parameter $3"),
        ("insert into numbers values ($1); delete from seen", "as an array"),
        ("insert numbers values ($1)", "syntax error"),
    ] {
        let Err(Unfit::Invalid(invalid)) = fixture.sink(json!(sql)).await.check().await else { panic!("{sql}") };
        assert!(invalid.key == "sql" && invalid.cause.contains(cause), "{invalid}");
    }
}

#[tokio::test]
async fn outbox_rows_keep_their_numbers_until_they_are_done() {
    let fixture = Fixture::new(&format!("{OUTBOX}; insert into outbox (payload) values (1), (2), (3), (4), (5)"));
    let source = sqlite_source(fixture.settings(json!({ "outbox": "outbox" })), &fixture.context).await.unwrap();
    let values = |records: &[Record]| records.iter().map(|record| record.value.get()).collect::<String>();
    let mut reader = source.open("0", None).await.unwrap();
    let (first, second) = (reader.pull(2).await.unwrap(), reader.pull(2).await.unwrap());
    assert_eq!([values(&first.records), values(&second.records)], ["12", "34"]);
    first.acknowledge.unwrap().await.unwrap();
    let again = source.open("0", None).await.unwrap().pull(2).await.unwrap();
    assert_eq!((values(&again.records), &again.records[1].sequence), ("34".to_owned(), &second.records[1].sequence));
    // A sink has stored this position, and the acknowledgement was lost.
    let last = source.open("0", second.position.as_deref()).await.unwrap().pull(2).await.unwrap();
    assert_eq!([values(&last.records), fixture.numbers("(select payload as n from outbox)")], ["5", "5"]);
}

#[tokio::test]
async fn outbox_rows_with_their_own_numbers_are_not_lost() {
    let rows = format!("(1, 0), (2, null), (3, -7), (4, {}), (5, 42)", i64::MAX);
    let fixture = Fixture::new(&format!("{OUTBOX}; insert into outbox (payload, berth_number) values {rows}"));
    let source = sqlite_source(fixture.settings(json!({ "outbox": "outbox" })), &fixture.context).await.unwrap();
    let page = source.open("0", None).await.unwrap().pull(9).await.unwrap();
    assert_eq!(page.records.iter().map(|record| record.value.get()).collect::<String>(), "12345");

    let passed = page.records[0].sequence.as_ref().unwrap().number - 2;
    let insert = format!("insert into outbox (payload, berth_number) values (6, {passed})");
    fixture.connection().execute_batch(&insert).unwrap();
    let opened = source.open("0", page.position.as_deref()).await.map(drop);
    for result in [opened, page.acknowledge.unwrap().await] {
        assert!(matches!(&result, Err(Error::Outage(cause)) if cause.starts_with("row 6 of outbox")), "{result:?}");
    }
    assert_eq!(fixture.numbers("(select payload as n from outbox)"), "6");
}

#[tokio::test]
async fn large_outbox_rows_end_a_page() {
    let row = format!("(json_quote(hex(zeroblob({}))))", PAGE_BYTES / 3);
    let fixture = Fixture::new(&format!("{OUTBOX}; insert into outbox (payload) values {row}, {row}, {row}"));
    let source = sqlite_source(fixture.settings(json!({ "outbox": "outbox" })), &fixture.context).await.unwrap();
    let mut reader = source.open("0", None).await.unwrap();
    for expected in [2, 1, 0] {
        let page = reader.pull(100).await.unwrap();
        assert_eq!((page.records.len(), page.caught_up), (expected, expected == 0));
    }
}

#[tokio::test]
async fn dead_letters_are_listed_in_order_and_per_flow() {
    let mut fixture = Fixture::new("");
    let settings = json!({ "table": "a\"; --" });
    let letters = sqlite_dead_letters(fixture.settings(settings.clone()), &fixture.context).await.unwrap();
    for (id, time, replays) in [("c", "1", 0), ("b", "2", 0), ("a", "2", 0), ("c", "1", 1)] {
        let (flow, cause, key, position) = ("flow".to_owned(), "a\0b".to_owned(), String::new(), String::new());
        let (id, time, value) = (id.to_owned(), time.to_owned(), raw("[\"\\u0000\", 18446744073709551615]"));
        let letter = DeadLetter { id, flow, time, stage: Stage::Sink, cause, key, position, replays, value };
        letters.write(&letter).await.unwrap();
    }
    let ids = |letters: Vec<DeadLetter>| letters.into_iter().map(|letter| letter.id).collect::<String>();
    let first = letters.list(None, 2).await.unwrap();
    assert_eq!((first[0].replays, first[0].value.get()), (1, "[\"\\u0000\", 18446744073709551615]"));
    assert_eq!([ids(first.clone()), ids(letters.list(Some(("2", "a")), 2).await.unwrap())], ["ca", "b"]);
    letters.remove(&["a".to_owned()]).await.unwrap();
    assert_eq!(ids(letters.list(None, 9).await.unwrap()), "cb");
    let asked: Vec<String> = (0..600).map(|number| number.to_string()).chain(["a", "b"].map(String::from)).collect();
    assert_eq!(letters.find(&asked).await.unwrap(), [("b".to_owned(), Stage::Sink)]);
    for stage in [Stage::Steps, Stage::Steps, Stage::Sink] {
        letters.write_receipt("a", stage).await.unwrap();
    }
    assert_eq!(letters.find_receipts(&asked).await.unwrap().len(), 2);
    letters.remove(&["b", "c"].map(String::from)).await.unwrap();
    assert_eq!(letters.is_empty().await, Ok(false));
    letters.remove_receipts().await.unwrap();
    assert_eq!(letters.is_empty().await, Ok(true));
    letters.write(&first[0]).await.unwrap();
    fixture.context.flow = "other".to_owned();
    let others = sqlite_dead_letters(fixture.settings(settings), &fixture.context).await.unwrap();
    assert_eq!(ids(others.list(None, 9).await.unwrap()), "");
}
