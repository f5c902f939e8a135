use super::*;

const KEEP: Duration = Duration::from_secs(100_000);
const SHARD: ShardId = ShardId(3);
const HOUR: u64 = 3600 * 1_000_000;

fn position(base: Option<Taken>) -> Position {
    Position { after: 10, index: 10, base, ..Position::default() }
}

fn base(incarnation: u32, index: LogIndex, taken_micros: u64) -> Base {
    Base { shard: SHARD, incarnation, index, time_micros: 0, taken_micros, half: None }
}

/// A shard whose first base is on its way.
fn begun() -> Progress {
    let progress = Progress::default();
    progress.own(&[SHARD]);
    assert_eq!(progress.next_base(5, KEEP), None, "a former owner may have one");
    progress.take_over(SHARD, None);
    assert_eq!(progress.next_base(5, KEEP), Some(SHARD));
    progress.set(SHARD, Some(position(None)));
    progress
}

/// Returns the time of the base that is replaced.
fn take_base(progress: &Progress, taken_micros: u64, bytes: u64) -> Option<u64> {
    progress.based(&base(0, 10, taken_micros), bytes, &progress.get(SHARD).unwrap(), KEEP)
}

#[test]
fn a_base_counts_only_if_the_entries_after_it_have_no_gap() {
    let progress = begun();
    progress.advance(SHARD, 12, 7, 0);
    assert!(progress.stored(4).is_empty(), "nobody can continue without a base");
    progress.based(&base(0, 9, 5), 9, &position(None), KEEP);
    progress.based(&base(1, 10, 5), 9, &position(None), KEEP);
    assert_eq!(progress.next_base(5, KEEP), Some(SHARD));
    progress.based(&base(0, 10, 5), 9, &position(None), KEEP);
    assert_eq!(progress.next_base(5, KEEP), None);
    assert_eq!(progress.stored(4)[&3].index, 12);
    assert_eq!(progress.next_base(6 + KEEP.as_micros() as u64, KEEP), Some(SHARD), "it is too old");
    progress.advance(SHARD, 13, LOG_BYTES_MIN, 0);
    assert_eq!(progress.next_base(5, KEEP), Some(SHARD), "too much follows it");
}

#[test]
fn a_shard_is_whole_only_with_a_base() {
    let progress = begun();
    assert!(!progress.caught_up(SHARD, 20, progress.observed(SHARD).unwrap()));
    take_base(&progress, 5, 9);
    assert!(progress.caught_up(SHARD, 21, progress.observed(SHARD).unwrap()));
    assert_eq!(progress.stored(4)[&3].whole_micros, 21);
}

#[test]
fn a_shard_reaches_only_what_was_seen_under_the_lease() {
    let progress = begun();
    take_base(&progress, 5, 9);
    let reached_at = |micros| {
        progress.caught_up(SHARD, micros, progress.observed(SHARD).unwrap());
        progress.get(SHARD).unwrap().reached()
    };
    progress.observe(SHARD, 10, Some(20));
    assert_eq!(reached_at(21), 20);
    progress.observe(SHARD, 25, None);
    assert_eq!(reached_at(40), 25, "a later record is on its way");
    progress.own(&[]);
    assert_eq!((progress.duties(), reached_at(90)), (vec![SHARD], 25), "a former owner has one more round");
    progress.release(SHARD);
    assert_eq!(progress.duties(), []);
}

#[test]
fn many_objects_cause_a_base_and_large_ones_replace_each_other() {
    let progress = begun();
    take_base(&progress, HOUR, 1 << 30);
    progress.count_objects(LOG_OBJECTS_MAX);
    assert_eq!([HOUR + 1, 2 * HOUR].map(|now| progress.next_base(now, KEEP)), [None, Some(SHARD)]);
    assert_eq!(take_base(&progress, 2 * HOUR, 1 << 30), None, "the first is permanent");
    assert_eq!(progress.next_base(3 * HOUR, KEEP), None);
    assert_eq!(take_base(&progress, 20 * HOUR, 1 << 30), None, "pruning may rely on an old one");
    assert_eq!(progress.next_base(29 * HOUR, KEEP), Some(SHARD), "the permanent one is too old");
    assert_eq!(take_base(&progress, 29 * HOUR, 1 << 30), Some(20 * HOUR));
    assert_eq!([30, 31].map(|hours| take_base(&progress, hours * HOUR, 1 << 10)), [None, None], "small ones stay");
}

#[test]
fn bases_per_day_do_not_rise_with_the_nodes() {
    let bases_of_a_busy_day = |owners| {
        let (progress, mut bases) = (begun(), 0);
        take_base(&progress, HOUR, 1 << 30);
        for now in (HOUR..25 * HOUR).step_by(crate::DEFAULT_INTERVAL.as_micros() as usize) {
            progress.count_round(owners);
            if progress.next_base(now, KEEP).is_some() {
                take_base(&progress, now, 1 << 30);
                bases += 1;
            }
        }
        bases
    };
    assert_eq!([1, 3, 17, 100, 500].map(bases_of_a_busy_day), [2, 8, 8, 8, 8]);
}

#[test]
fn an_owner_continues_from_the_furthest_position_and_a_shard_that_fails_waits() {
    let (progress, other) = (Progress::default(), ShardId(4));
    let far = Position { index: 90, ..position(Some(Taken { micros: 1, bytes: 0, permanent_micros: None, count: 0 })) };
    let own = |shards: &[ShardId]| {
        progress.own(shards);
        progress.to_take_over()
    };
    assert_eq!(own(&[SHARD, other]), [SHARD, other]);
    assert_eq!(own(&[SHARD, other]), [SHARD, other], "nothing is known yet");
    progress.take_over(SHARD, Some(far));
    progress.take_over(other, None);
    assert_eq!(progress.get(SHARD), Some(far));
    assert_eq!(own(&[other]), []);
    assert_eq!(own(&[SHARD, other]), [SHARD], "another one owned it meanwhile");
    progress.take_over(SHARD, Some(position(None)));
    assert_eq!(progress.get(SHARD), Some(far));
    progress.set(SHARD, None);
    assert_eq!([5, 6, 7].map(|now| progress.next_base(now, KEEP)), [SHARD, other, SHARD].map(Some));
}

#[test]
fn a_half_borrows_a_base_only_from_a_parent_that_is_archived_past_the_split() {
    let taken = Taken { micros: HOUR, bytes: 9, permanent_micros: Some(1), count: 0 };
    let parent = Position { after: 4, ..position(Some(taken)) };
    let progress = begun();
    for unfit in [
        Position { index: 9, ..parent },
        Position { after: 10, ..parent },
        Position { incarnation: 1, ..parent },
        Position { base: None, ..parent },
        Position { base: Some(Taken { count: 4, ..taken }), ..parent },
    ] {
        assert!(!progress.borrow_base(SHARD, 10, &unfit, 2), "{unfit:?}");
    }
    assert!(!progress.borrow_base(SHARD, 8, &parent, 2), "the first entries of the half are not archived");
    assert!(progress.stored(2).is_empty());
    assert!(progress.borrow_base(SHARD, 10, &parent, 2));
    assert_eq!((progress.stored(2).len(), progress.next_base(99 * HOUR, KEEP)), (1, Some(SHARD)));
    assert_eq!(take_base(&progress, 99 * HOUR, 1 << 30), None, "the parent's base stays");
}

#[test]
fn a_base_from_before_a_split_is_not_replaced() {
    let progress = begun();
    take_base(&progress, HOUR, 1 << 30);
    take_base(&progress, 2 * HOUR, 1 << 30);
    let half = Base { half: berth_shared::part::Part::new(4, 8, SHARD), ..base(0, 10, 3 * HOUR) };
    assert_eq!(progress.based(&half, 1 << 30, &progress.get(SHARD).unwrap(), KEEP), None);
}

#[test]
fn positions_from_before_a_restart_are_stored_again() {
    let before = begun();
    take_base(&before, 5, 9);
    let after = Progress::default();
    after.own(&[ShardId(4)]);
    after.resume(before.stored(6));
    assert_eq!((after.stored(6), after.duties()), (before.stored(6), vec![ShardId(4)]));
}
