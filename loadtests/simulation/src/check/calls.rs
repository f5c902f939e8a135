//! Compares the calls that payers have committed, the requests that the provider has got, and the results. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use berth_node::entity::CallResult;

use crate::firm;
use crate::history::calls::{Attempt, Calls, End, Life, Reply};
use crate::history::{History, Violation};
use crate::payer::{Charge, Fate};
use crate::provider::FINAL;

pub(crate) const COMMITTED: &str = "only committed calls are sent";
const ONE_KEY: &str = "each call has its own key";
const ONE_RESULT: &str = "each call has one result";
pub(crate) const UNSENT: &str = "no unsent call has an effect";
const AT_MOST_ONCE: &str = "no call that is at most once is repeated";
const TRUE_RESULT: &str = "results agree with the provider";
const DEADLINE: &str = "calls keep their deadline";
const CANCELLED: &str = "an erasure cancels calls";
/// Bounds the time from the start of an attempt to its arrival: a connection and a request, on the slowest link.
const WAY_MAX: Duration = Duration::from_millis(100);

pub(super) fn check(history: &History) -> Vec<Violation> {
    let calls = &history.calls;
    let mut violations = keys(&calls.attempts);
    violations.extend(repeated(&calls.attempts));
    let lives: BTreeMap<&Charge, &Life> =
        calls.lives.iter().flat_map(|life| life.state.charges.iter().map(move |charge| (charge, life))).collect();
    for attempt in calls.attempts.iter().filter(|attempt| attempt.charge.order.number < firm::FIRST_NUMBER) {
        let broken = wrong_attempt(attempt, lives.get(&attempt.charge).map(|life| life.end));
        violations.extend(broken.map(|promise| Violation::new(promise, format!("{attempt:?}"))));
    }
    for life in &calls.lives {
        violations.extend(counts(life));
        for (charge, result) in &life.state.results {
            violations.extend(wrong_result(calls, charge, result).map(|promise| {
                let attempts: Vec<_> = calls.attempts.iter().filter(|attempt| attempt.charge == *charge).collect();
                Violation::new(promise, format!("{charge:?} has ended with {result:?} after {attempts:?}"))
            }));
        }
    }
    violations
}

fn keys(attempts: &[Attempt]) -> Vec<Violation> {
    let pairs: BTreeSet<_> = attempts.iter().map(|attempt| (&attempt.charge, &attempt.key)).collect();
    let (mut charges, mut keys) = (BTreeSet::new(), BTreeSet::new());
    let repeated =
        pairs.into_iter().filter(|(charge, key)| [charges.insert(*charge), keys.insert(*key)].contains(&false));
    repeated.map(|pair| Violation::new(ONE_KEY, format!("one of {pair:?} also came with another"))).collect()
}

/// The provider acts on every request that it does not refuse for its rate.
fn has_effect(attempt: &Attempt) -> bool {
    attempt.reply != Reply::Status(429)
}

fn repeated(attempts: &[Attempt]) -> Vec<Violation> {
    let mut charges = BTreeSet::new();
    let once = attempts.iter().filter(|attempt| attempt.charge.is_at_most_once() && has_effect(attempt));
    let again = once.filter(|attempt| !charges.insert(attempt.charge));
    again.map(|attempt| Violation::new(AT_MOST_ONCE, format!("{attempt:?}"))).collect()
}

/// `end` is that of the payer which has committed the call.
fn wrong_attempt(attempt: &Attempt, end: Option<End>) -> Option<&'static str> {
    match end {
        None if attempt.charge.order.fate != Fate::Lost => Some(COMMITTED),
        Some(End::Erased(nanos)) if attempt.arrived > nanos + WAY_MAX.as_nanos() as u64 => Some(CANCELLED),
        _ => attempt.sender_time.is_some_and(|time| time > attempt.charge.deadline() + WAY_MAX).then_some(DEADLINE),
    }
}

/// A payer gets results only for its own calls, and for each one unless it is erased.
fn counts(Life { state, end }: &Life) -> Vec<Violation> {
    let mut counts: BTreeMap<&Charge, usize> = state.charges.iter().map(|charge| (charge, 0)).collect();
    let mut wrong = Vec::new();
    for (charge, result) in &state.results {
        match counts.get_mut(charge) {
            Some(count) => *count += 1,
            None => wrong.push(format!("a payer has got {result:?} for {charge:?}, which it has not made")),
        }
    }
    counts.retain(|_, count| *count > 1 || (*count == 0 && !matches!(end, End::Erased(_))));
    wrong.extend(counts.iter().map(|(charge, count)| format!("{charge:?} has {count} results")));
    wrong.into_iter().map(|what| Violation::new(ONE_RESULT, what)).collect()
}

fn wrong_result(calls: &Calls, charge: &Charge, result: &CallResult) -> Option<&'static str> {
    let mut attempts = calls.attempts.iter().enumerate().filter(|(_, attempt)| attempt.charge == *charge);
    match result {
        CallResult::Response { status, body, repeated, .. } => {
            let is_hidden = !repeated && attempts.clone().filter(|(_, attempt)| has_effect(attempt)).count() > 1;
            let is_given = attempts.any(|(place, attempt)| *body == place && attempt.reply == Reply::Status(*status));
            (is_hidden || !is_given || !FINAL.contains(status)).then_some(TRUE_RESULT)
        }
        _ if charge.order.fate == Fate::Answered => Some(DEADLINE),
        CallResult::Unsent => attempts.any(|(_, attempt)| has_effect(attempt)).then_some(UNSENT),
        CallResult::Unknown { last_status: Some(status), .. } => {
            // A response that broke off has a status too.
            let explains = |reply| match reply {
                Reply::Status(given) => given == *status && !FINAL.contains(status),
                Reply::Cut => *status == 200,
                Reply::Close | Reply::Hang => false,
            };
            (!attempts.any(|(_, attempt)| explains(attempt.reply))).then_some(TRUE_RESULT)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use berth_node::entity::Timestamp;
    use serde_json::json;

    use super::*;
    use crate::payer::{Order, State};

    fn response(status: u16, place: usize) -> CallResult {
        serde_json::from_value(json!({ "response": { "status": status, "body": place, "repeated": true } })).unwrap()
    }

    /// The promises that a change breaks in a call that has failed once, and has then succeeded.
    fn broken(fate: Fate, change: impl FnOnce(&mut Vec<Attempt>, &mut Life)) -> Vec<&'static str> {
        let order = Order { number: 1, within_millis: 1000, fate };
        let charge = Charge { order, decided: Timestamp::from_micros(0) };
        let attempt = |status| Attempt {
            charge,
            key: "a".to_owned(),
            sender: String::new(),
            arrived: 1_000_000_000,
            sender_time: Some(charge.deadline()),
            reply: Reply::Status(status),
        };
        let mut attempts = vec![attempt(503), attempt(200)];
        let state = State { charges: vec![charge], results: vec![(charge, response(200, 1))] };
        let mut life = Life { state, end: End::Survived };
        change(&mut attempts, &mut life);
        let calls = Calls { attempts, lives: vec![life], has_clock_step: false };
        let mut promises: Vec<_> =
            check(&History { calls, ..History::default() }).iter().map(|it| it.promise).collect();
        promises.dedup();
        promises
    }

    #[test]
    fn each_wrong_attempt_breaks_its_promise() {
        let later = Timestamp::from_micros(2_000_000);
        assert!(broken(Fate::Open, |_, _| ()).is_empty());
        assert_eq!(broken(Fate::Open, |attempts, _| attempts[0].key.push('b')), [ONE_KEY]);
        assert_eq!(broken(Fate::Open, |attempts, _| attempts[0].charge.decided = later), [ONE_KEY, COMMITTED]);
        assert_eq!(broken(Fate::Open, |attempts, _| attempts[1].sender_time = Some(later)), [DEADLINE]);
        assert_eq!(broken(Fate::Open, |_, life| life.end = End::Erased(0)), [CANCELLED]);
        assert_eq!(broken(Fate::Open, |_, life| life.state = State::default()), [COMMITTED]);
        let once =
            |attempts: &mut Vec<Attempt>, _: &mut Life| attempts.iter_mut().for_each(|it| it.charge.order.number = 2);
        assert!(broken(Fate::Open, once).contains(&AT_MOST_ONCE));
        assert!(broken(Fate::Lost, |_, life| life.state = State::default()).is_empty());
    }

    #[test]
    fn each_wrong_result_breaks_its_promise() {
        let ending = |fate, result| broken(fate, |_, life| life.state.results[0].1 = result);
        let unknown = |status| CallResult::unknown_after(Some(status));
        assert!(ending(Fate::Open, unknown(503)).is_empty());
        assert_eq!(ending(Fate::Answered, unknown(503)), [DEADLINE]);
        assert_eq!(ending(Fate::Open, CallResult::Unsent), [UNSENT]);
        assert_eq!(ending(Fate::Open, CallResult::response(200, json!(1))), [TRUE_RESULT]);
        for wrong in [unknown(500), unknown(200), response(200, 0), response(503, 0), response(402, 1)] {
            assert_eq!(ending(Fate::Open, wrong), [TRUE_RESULT]);
        }
        assert_eq!(broken(Fate::Open, |_, life| life.state.results.clear()), [ONE_RESULT]);
        assert_eq!(broken(Fate::Open, |_, life| life.state.results.extend_from_within(..)), [ONE_RESULT]);
        assert_eq!(broken(Fate::Lost, |_, life| life.state.charges.clear()), [ONE_RESULT]);
    }
}
