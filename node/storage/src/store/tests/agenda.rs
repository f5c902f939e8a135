//! Rows of a shard's agenda: read wherever they are, sent along with the shard, and gone with it.

use super::*;
use crate::record::AgendaChange;

fn put(key: &str, row: &str) -> AgendaChange {
    AgendaChange { key: Bytes::copy_from_slice(key.as_bytes()), row: Some(Bytes::copy_from_slice(row.as_bytes())) }
}

fn removed(key: &str) -> AgendaChange {
    AgendaChange { row: None, ..put(key, "") }
}

fn with_rows(index: u64, agenda: Vec<AgendaChange>) -> Changes {
    Changes { agenda, ..changes(index, vec![added("a", index, index, 1)]) }
}

fn read(store: &Store, prefix: &str, after: &str, limit: usize) -> Vec<String> {
    let rows = store.agenda(SHARD, prefix.as_bytes(), after.as_bytes(), limit).unwrap();
    let text = |bytes: &Bytes| String::from_utf8(bytes.to_vec()).unwrap();
    rows.iter().map(|(key, row)| format!("{}={}", text(key), text(row))).collect()
}

#[tokio::test(start_paused = true)]
async fn rows_are_read_in_order_wherever_they_are() {
    let store = open_with(&SimulatedDisk::new(), idle_config()).await;
    assert_eq!(read(&store, "a", "", 9), [""; 0]);
    store.write(with_rows(1, vec![put("a1", "1"), put("a2", "2"), put("a4", "4"), put("b1", "5")])).await.unwrap();
    store.flush();
    store.write(with_rows(2, vec![removed("a1"), put("a3", "3"), put("a4", "new")])).await.unwrap();
    let layer = store.take_layer().unwrap();
    store.write(with_rows(3, vec![removed("a3"), put("a0", "0")])).await.unwrap();
    let expected = ["a0=0", "a2=2", "a4=new"];
    assert_eq!(read(&store, "a", "", 9), expected);
    for limit in 0..3 {
        assert_eq!(read(&store, "a", "", limit), expected[..limit]);
    }
    assert_eq!(read(&store, "a", "a0", 9), expected[1..]);
    assert_eq!(read(&store, "b", "", 9), ["b1=5"]);
    store.write_layer(&layer);
    assert_eq!(read(&store, "a", "", 9), expected, "also while they are in both");
    store.drop_layer();
    store.flush();
    assert_eq!(read(&store, "a", "", 9), expected);
}

#[tokio::test(start_paused = true)]
async fn rows_go_with_their_shard() {
    let (source, target) = (open(&SimulatedDisk::new()).await, open(&SimulatedDisk::new()).await);
    source.write(with_rows(1, vec![put("\u{1}ab", "1"), put("\u{3}cd", "2")])).await.unwrap();
    target.write(with_rows(1, vec![put("\u{3}old", "3")])).await.unwrap();
    source.write(with_rows(2, Vec::new())).await.unwrap();
    let mut staging = target.stage(SHARD).await.unwrap();
    for chunk in chunks_of(&source, SHARD, 30).await {
        staging.add(chunk).await.unwrap();
    }
    let mut installed = staging.commit().await.unwrap();
    assert_eq!(installed.take_agenda(), [put("\u{1}ab", "1")], "the other lane is not kept in memory");
    installed.publish();
    assert_eq!(read(&target, "", "", 9), ["\u{1}ab=1", "\u{3}cd=2"]);
    target.delete(SHARD).await.unwrap();
    assert_eq!(read(&target, "", "", 9), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_page_has_no_gaps_and_is_bounded_by_bytes() {
    let store = open_with(&SimulatedDisk::new(), idle_config()).await;
    store.write(with_rows(1, vec![put("a1", "11"), put("a2", "22"), put("a3", "33"), put("a4", "44")])).await.unwrap();
    let layer = store.take_layer().unwrap();
    store.write(with_rows(2, vec![removed("a1")])).await.unwrap();
    assert_eq!(read(&store, "a", "", 1), ["a2=22"]);
    store.write_layer(&layer);
    store.drop_layer();
    let lengths = [1, 4, 5, 6].map(|bytes_max| store.agenda_within(SHARD, b"a", b"", 9, bytes_max).unwrap().len());
    assert_eq!(lengths, [1, 2, 2, 3]);
}
