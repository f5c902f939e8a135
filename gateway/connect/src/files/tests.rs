//! Files as people save them, and files as we write them.

use std::io::{Cursor, Write};
use std::path::Path;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::{Columns, Draft, Encoding, Options, Rows, fuzz, gzip, write_line};

/// Each record with its number. A flaw is its cause as a JSON string.
fn read_with(name: &str, bytes: impl AsRef<[u8]>, options: &Options) -> Result<Vec<(u64, Value)>, String> {
    let bytes = Box::new(Cursor::new(bytes.as_ref().to_vec()));
    let mut rows = Rows::open(bytes, Path::new(name), options).map_err(|error| error.to_string())?;
    let mut records = Vec::new();
    while let Some(row) = rows.next(1).map_err(|error| error.to_string())? {
        let value = row.value.map_or_else(|flaw| json!(flaw.cause), |json| serde_json::from_str(json.get()).unwrap());
        records.push((row.number, value));
    }
    Ok(records)
}

fn read(name: &str, bytes: impl AsRef<[u8]>) -> Result<Vec<(u64, Value)>, String> {
    read_with(name, bytes, &Options::default())
}

fn values(name: &str, bytes: impl AsRef<[u8]>) -> Vec<Value> {
    let text = String::from_utf8_lossy(bytes.as_ref()).into_owned();
    read(name, bytes).unwrap_or_else(|error| panic!("{text:?}: {error}")).into_iter().map(|(_, value)| value).collect()
}

fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(bytes).collect()
}

fn csv_of(records: &[&str]) -> String {
    let records: Vec<&RawValue> = records.iter().map(|json| serde_json::from_str(json).unwrap()).collect();
    let (mut columns, mut file) = (Columns::new(true), Vec::new());
    records.iter().for_each(|record| columns.add(record).unwrap());
    columns.write(&mut file, records.into_iter().map(Ok)).unwrap();
    String::from_utf8(file).unwrap()
}

#[test]
fn every_way_of_saving_a_table_gives_the_same_records() {
    let expected = [
        json!({ "id": "007", "city": "Zürich", "price": "1,5" }),
        json!({ "id": "12345678901234567890", "city": "🚢", "price": "2,5" }),
    ];
    let plain = "id;city;price\n007;Zürich;1,5\n12345678901234567890;🚢;2,5\n";
    let commas = "id,city,price\n007,Zürich,\"1,5\"\n12345678901234567890,🚢,\"2,5\"\n";
    let texts = [
        plain.to_owned(),
        commas.to_owned(),
        plain.trim_end().to_owned(),
        plain.replace(';', "\t"),
        plain.replace(';', " | "),
        plain.replace('\n', "\r\n"),
        plain.replace('\n', "\r"),
        plain.replace('\n', ";;\n"),
        plain.replace('\n', "\n;;\n\n"),
        commas.replace(",\"", ", \""),
        format!("\u{feff}{plain}"),
        format!("{plain}\u{1a}"),
        format!("sep=;\n{plain}"),
        format!("\"sep=,\"\r\n{commas}"),
        format!("\n\n{plain}"),
        format!("Prices, March\n\n{plain}"),
        format!("Prices;;\n;;\n{plain}"),
        format!("# made by hand, today\n{commas}"),
        plain.replace("\n123", "\n\u{feff}id;city;price\n123"),
    ];
    for text in texts {
        assert_eq!(values("a.csv", &text), expected, "{text:?}");
        assert_eq!(values("a.txt", utf16(&format!("\u{feff}{text}"), u16::to_le_bytes)), expected, "{text:?}");
    }
    assert_eq!(values("a.csv", utf16(&format!("\u{feff}{plain}"), u16::to_be_bytes)), expected);
}

#[test]
fn a_header_fits_the_program_or_names_its_lack() {
    let read = |code: &str, header: &str| {
        let options = Options { inputs: crate::jq::Outline::of(code).inputs, ..Options::default() };
        let text = format!("{header}\n1,x\n");
        let rows = Rows::open(Box::new(Cursor::new(text.clone())), Path::new("a.csv"), &options).unwrap();
        rows.check_columns().map_err(|error| error.to_string())?;
        Ok::<_, String>(read_with("a.csv", text, &options)?.remove(0).1)
    };
    for (code, header, expected) in [
        ("{id, city}", "ID,City", json!({ "id": "1", "city": "x" })),
        (r#".["Straße"], .["Gerät"]"#, "STRASSE,gera\u{308}t", json!({ "Straße": "1", "Gerät": "x" })),
        (".city? // .note?", "Id,CITY", json!({ "Id": "1", "city": "x" })),
        (".city // .City", "id,City", json!({ "id": "1", "City": "x" })),
        (".a, .A", "A,a", json!({ "A": "1", "a": "x" })),
    ] {
        assert_eq!(read(code, header), Ok(expected), "{code}");
    }
    for (code, header, cause) in [
        ("{id, city}", "id,town", r#"line 1: the column "city" is read, but the file has only "id", "town""#),
        (".city // .place", "id,town", r#""city" or "place""#),
        (".city", "City,CITY", r#"both "City" and "CITY""#),
    ] {
        let refusal = read(code, header).unwrap_err();
        assert!(refusal.contains(cause), "{refusal}");
    }
}

#[test]
fn utf16_without_a_mark_needs_its_encoding() {
    let little = utf16("Straße\nZürich\n", u16::to_le_bytes);
    let big = utf16("Straße\nZürich\n", u16::to_be_bytes);
    for (bytes, encoding) in [(little, Encoding::Utf16Le), (big, Encoding::Utf16Be)] {
        let refusal = read("a.csv", &bytes).unwrap_err();
        assert!(refusal.contains("give the encoding utf-16le or utf-16be"), "{refusal}");
        let options = Options { encoding, ..Options::default() };
        assert_eq!(read_with("a.csv", &bytes, &options).unwrap(), [(2, json!({ "Straße": "Zürich" }))]);
    }
}

#[test]
fn invalid_utf16_fails_only_its_record() {
    let text = |text| utf16(text, u16::to_le_bytes);
    let (half_a_pair, half_a_unit) = (vec![0x3d, 0xd8], vec![b'5']);
    let bytes = [text("\u{feff}\"\u{fffd}\"\n\""), half_a_pair, text("\"\n3\n4"), half_a_unit].concat();
    let [(1, first), (2, second), (3, third), (4, fourth)] = &read("a.ndjson", bytes).unwrap()[..] else { panic!() };
    assert_eq!((first, third), (&json!("\u{fffd}"), &json!(3)));
    assert!([second, fourth].iter().all(|flaw| flaw.as_str().unwrap().contains("not valid")), "{second} {fourth}");
}

#[test]
fn decoding_goes_on_when_a_file_grows() {
    use std::io::{Read, Write};

    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(&utf16("\u{feff}ä\n", u16::to_le_bytes)).unwrap();
    let mut input = super::text::Text::open(Box::new(file.reopen().unwrap()), Encoding::Utf8).unwrap().into_input();
    let mut text = String::new();
    input.read_to_string(&mut text).unwrap();
    file.write_all(&utf16("ü\n", u16::to_le_bytes)).unwrap();
    input.read_to_string(&mut text).unwrap();
    assert_eq!(text, "ä\nü\n");
}

#[test]
fn a_character_may_span_two_reads() {
    for padding in ["", " "] {
        let text = format!("\u{feff}{padding}\"{}\"", "🚢".repeat(20_000));
        assert_eq!(values("a.ndjson", utf16(&text, u16::to_le_bytes)), [json!("🚢".repeat(20_000))]);
    }
}

#[test]
fn a_record_has_the_number_of_its_first_line() {
    let records = read("a.csv", "Title\r\nid,note\r\na,\"one\r\n\"\"two\"\"\"\r\n\r\nb, 5\" disk\r\n").unwrap();
    let (a, b) = (json!({ "id": "a", "note": "one\r\n\"two\"" }), json!({ "id": "b", "note": " 5\" disk" }));
    assert_eq!(records, [(3, a), (6, b)]);
}

#[test]
fn a_column_without_a_name_is_numbered() {
    assert_eq!(values("a.csv", ",name\n0,x\n"), [json!({ "column1": "0", "name": "x" })]);
    assert_eq!(values("a.csv", "name\nx\n"), [json!({ "name": "x" })]);
}

#[test]
fn a_wrong_row_does_not_affect_the_next() {
    let records = read("a.csv", "id,n\na\nb,1,5\n\"c\"x,2\nd,3\ne,4\n").unwrap();
    for ((line, flaw), expected) in records.iter().zip([(2, "1 of the 2 cells"), (3, "3 cells"), (4, "closing quote")])
    {
        assert!(*line == expected.0 && flaw.as_str().unwrap().contains(expected.1), "{line}: {flaw}");
    }
    assert_eq!(records[3], (5, json!({ "id": "d", "n": "3" })));

    let records = read("a.ndjson", "{\"a\":1\n\n{\"a\":2}\n").unwrap();
    assert!(records[0].1.as_str().unwrap().starts_with("this is not JSON"), "{records:?}");
    assert_eq!(records[1], (3, json!({ "a": 2 })));
}

#[test]
fn a_row_of_totals_is_not_a_record() {
    let text = "id,n\na,1\nTotal:,1\n";
    assert!(values("a.csv", text)[1].as_str().unwrap().contains("row of totals"));
    let options = Options { header_line: 1.try_into().ok(), ..Options::default() };
    assert_eq!(read_with("a.csv", text, &options).unwrap()[1], (3, json!({ "id": "Total:", "n": "1" })));
}

#[test]
fn a_doubtful_file_is_refused_with_line_and_cause() {
    let refused: [(&[u8], &str); 14] = [
        (b"id,n,id\na,1,b\n", "line 1: two columns are named \"id\""),
        (b"a,1\nb,2\n", "line 1: it is unclear whether this is the header"),
        (b"Names\n\nname\nx\n", "line 1: it is unclear whether this is the header"),
        (b"name\nMiller\nDoe, Jane\nSmith\n", "line 3: it is unclear whether this is the header"),
        (b"a,b;c\nd,e;f\n", "line 1: both ',' and ';'"),
        (b"id,n\na,1\nb,\"2\nc,3\n", "line 3: a quote that opens in this row is never closed"),
        (b"id,n\na,1\nb,\"2\nc,\"3\"\n", "line 3: a quote in this row seems not to be closed"),
        (b"id,Stra\xdfe\na,b\n", "line 1: the text is not valid UTF-8"),
        (b"PK\x03\x04", "line 1: this is a workbook"),
        (b"\x28\xb5\x2f\xfd", "line 1: this is a compressed file"),
        (b"[\n{},\n{}\n{}]", "line 4: a comma is missing after item 2"),
        (b"[\n{},\n{}", "line 3: the file ends before its array is closed"),
        (b"[\n{},\n{\n\"a\":b}]", "line 4: item 2 is not JSON"),
        (b"[\n{}]\n[{}]", "line 3: there is text after the end of the array"),
    ];
    for (bytes, expected) in refused {
        let result = read("a", bytes);
        assert!(result.as_ref().is_err_and(|error| error.starts_with(expected)), "{expected}: {result:?}");
    }
    assert!(read("a", vec![b'x'; 9 << 20]).unwrap_err().contains("longer than 8 MiB"));
}

#[test]
fn options_decide_what_cannot_be_recognised() {
    let read = |bytes: &[u8], options: Options| read_with("a.csv", bytes, &options).unwrap();
    let (header_line, columns) = (2.try_into().ok(), vec!["a".to_owned(), "b".to_owned()]);
    let defaults = Options::default;
    assert_eq!(
        read(b"\"x,y\nid,2024\na,1", Options { header_line, ..defaults() }),
        [(3, json!({ "id": "a", "2024": "1" }))]
    );
    assert_eq!(read(b"1,2", Options { columns: columns.clone(), ..defaults() }), [(1, json!({ "a": "1", "b": "2" }))]);
    assert_eq!(
        read(b"\nx,x\n1,2", Options { header_line, columns, ..defaults() }),
        [(3, json!({ "a": "1", "b": "2" }))]
    );
    let delimiter = ";".parse().ok();
    assert_eq!(read(b"a,b;c\nd,e;f", Options { delimiter, ..defaults() }), [(2, json!({ "a,b": "d,e", "c": "f" }))]);
    let encoding = Encoding::Windows1252;
    assert_eq!(read(b"a\n\x80\xfc\x9f", Options { encoding, ..defaults() }), [(2, json!({ "a": "€üŸ" }))]);
}

#[test]
fn every_way_of_saving_json_gives_the_same_records() {
    let expected = [json!({ "a": "],\"{\\" }), json!({ "a": [1, { "b": null }] })];
    let [one, two] = &expected;
    let texts = [
        format!("{one}\n{two}\n"),
        format!("\u{feff}\r\n{one}\r\n\r\n {two}"),
        format!("[{one},{two}]"),
        format!("[{one},\n{two}]\n"),
        format!("[\n  {one:#},\n  {two:#},\n]\n"),
        format!("{one:#}\n{two:#}\n"),
    ];
    for text in texts {
        assert_eq!(values("a.json", &text), expected, "{text}");
        assert_eq!(values("a", utf16(&format!("\u{feff}{text}"), u16::to_le_bytes)), expected, "{text}");
    }
    assert_eq!(read("a.json", "[7, \"x\"]").unwrap(), [(1, json!(7)), (2, json!("x"))]);
    assert_eq!(values("a.ndjson", "[1,2]\n[3]\n"), [json!([1, 2]), json!([3])]);
}

#[test]
fn csv_has_fields_that_only_the_last_record_has() {
    let records =
        [r#"{"id":"a","data":{"n":-18446744073709551617}}"#, r#"{"data":{"late":{"x":1}},"data.n":true}"#, "7"];
    let expected = [
        r#""id","data.n","data.late","data.n (2)","value""#,
        r#""a",-18446744073709551617,,,"#,
        r#",,"{""x"":1}","true","#,
        ",,,,7",
    ];
    assert_eq!(csv_of(&records).lines().collect::<Vec<_>>(), expected);
}

#[test]
fn null_differs_from_empty_text() {
    assert_eq!(csv_of(&[r#"{"a":null,"b":""}"#]), "\"a\",\"b\"\r\n,\"\"\r\n");
    assert_eq!(csv_of(&[r#"{"a":null}"#]), "\"a\"\r\n\r\n");
}

#[test]
fn a_long_first_record_keeps_the_layout() {
    let cell = "1 2, ".repeat(60_000);
    let expected = [json!({ "id": "1", "outline": cell }), json!({ "id": "2", "outline": "x" })];
    assert_eq!(values("a.csv", format!("id;outline\n1;\"{cell}\"\n2;x\n")), expected);
    let array = json!(["a", cell]);
    assert_eq!(values("a.ndjson", format!("{array}\n{array}\n")), [array.clone(), array]);
}

#[test]
fn bytes_that_are_no_text_fail_their_record() {
    let long = [&b"1\n"[..], &vec![b'7'; 9 << 20], b"\r\n3\n"].concat();
    for (name, bytes, cause, last) in [
        ("a.csv", &b"id,city\nb,Z\xfcrich\nc,Bern\n"[..], "not valid UTF-8", json!({ "id": "c", "city": "Bern" })),
        ("a.ndjson", b"1\n\"\0\"\n3\n", "NUL", json!(3)),
        ("a.json", b"[1,\"\xfc\",3]", "not valid UTF-8", json!(3)),
        ("a.ndjson", &long, "longer than 8 MiB", json!(3)),
    ] {
        let [.., (2, flaw), (3, next)] = &read(name, bytes).unwrap()[..] else { panic!("{cause}") };
        assert!(flaw.as_str().unwrap().contains(cause) && *next == last, "{flaw} {next}");
    }
    assert_eq!(super::text::escape(b"Z\xfc\0"), r"Z\xFC\x00");
}

#[test]
fn gzip_is_read_and_checked() {
    let packed = |text: &str| {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
        encoder.write_all(text.as_bytes()).unwrap();
        encoder.finish().unwrap()
    };
    let mut bytes = [packed("[a];n\nx;1\n"), packed("y;2\n")].concat();
    assert_eq!(values("a.csv.gz", &bytes), [json!({ "[a]": "x", "n": "1" }), json!({ "[a]": "y", "n": "2" })]);
    assert!(gzip::verify(&bytes[..]).unwrap() && !gzip::verify(&b"id"[..]).unwrap());
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("a.csv.gz");
    std::fs::write(&path, &bytes).unwrap();
    let waits = |length: usize| super::ending::doubtful_record(&path, length as u64, &Options::default()).is_some();
    assert_eq!([5, bytes.len() - 10, bytes.len() - 1, bytes.len()].map(waits), [true, true, true, false]);
    let checksum = bytes.len() - 8;
    bytes[checksum] ^= 1;
    assert!(gzip::verify(&bytes[..]).is_err());
}

#[test]
fn a_cursor_continues_only_after_appended_lines() {
    use std::os::unix::fs::FileExt;

    let folder = tempfile::tempdir().unwrap();
    let (path, text) = (folder.path().join("a.ndjson"), format!("\"{}\"\n", "x".repeat(10_000)).repeat(110));
    let (end, open) = (text.len() as u64, |bytes| super::cursor::Cursor::open(&path, bytes, &Options::default(), "a"));
    for (place, continues) in [(None, true), (Some(5), false), (Some(end - 5), false)] {
        std::fs::write(&path, &text).unwrap();
        let mut cursor = open(end).unwrap().unwrap();
        cursor.pass(110);
        let file = std::fs::File::options().write(true).open(&path).unwrap();
        place.inspect(|place| file.write_all_at(b"y", *place).unwrap());
        file.write_all_at(b"7\n", end).unwrap();
        assert_eq!(cursor.grow(&path, end + 2), continues);
        if continues {
            assert_eq!(cursor.read(10).unwrap().records[0].position, "a.ndjson line 111");
            let mut fresh = open(end + 2).unwrap().unwrap();
            fresh.pass(111);
            assert_eq!(cursor.digest(), fresh.digest());
        }
    }
}

#[test]
fn no_cell_or_header_is_a_formula() {
    let file = csv_of(&[r#"{"=a":"=1+1","b":" @x","c":"\t1","d":"x;-2","e":"'+1","f":"'x","g":["a;=1"]}"#]);
    let expected = [
        "\"'=a\",\"b\",\"c\",\"d\",\"e\",\"f\",\"g\"",
        "\"'=1+1\",\"' @x\",\"'\t1\",\"x;'-2\",\"''+1\",\"'x\",\"[\"\"a;'=1\"\"]\"",
    ];
    assert_eq!(file.lines().collect::<Vec<_>>(), expected);
}

#[test]
fn an_indented_value_becomes_one_line() {
    let mut file = Vec::new();
    write_line(&mut file, serde_json::from_str("{\r\n\"a\":\n\"\\n\"}").unwrap()).unwrap();
    assert_eq!(file, b"{\"a\":\"\\n\"}\n");
}

#[test]
fn a_draft_appears_whole_or_not_at_all() {
    let folder = tempfile::tempdir().unwrap();
    let names = || -> Vec<String> {
        folder.path().read_dir().unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
    };
    drop(Draft::create(folder.path()).unwrap());
    assert!(names().is_empty());

    let mut draft = Draft::create(folder.path()).unwrap();
    write_line(&mut draft, RawValue::NULL).unwrap();
    assert!(names()[0].starts_with('.'));
    draft.publish(&folder.path().join("a")).unwrap();
    assert_eq!((names(), std::fs::read(folder.path().join("a")).unwrap()), (vec!["a".to_owned()], b"null\n".to_vec()));
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn written_text_is_harmless_and_reads_back(text in "[=+@a1 '\",;\t\r\n-]{0,8}") {
        fuzz::write(text.as_bytes());
    }

    #[test]
    fn any_text_is_read_or_refused(text in "[a1 \",;\r\n\\[\\]{}:\u{feff}\u{1a}]{0,24}") {
        fuzz::read(text.as_bytes());
    }
}
