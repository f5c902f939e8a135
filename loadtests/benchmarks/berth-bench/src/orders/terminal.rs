//! A clerk at a terminal, who sends New-Order and Payment without pauses, and checks each answer.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::conditions::Acknowledged;
use super::population::{CUSTOMERS, DISTRICTS, Dice, LAST_NAMES, Population, last_name};
use crate::client::Connection;

const PATIENCE: Duration = Duration::from_mins(1);

/// A connection that repeats a request under its idempotency key while the server asks for that, as Berth's clients do.
pub(super) struct Caller {
    connection: Connection,
    /// Begins its idempotency keys. No other caller with the same credential has it.
    name: String,
    requests: u64,
    pub(super) retries: u64,
}

pub(super) struct Terminal<'a> {
    pub(super) caller: Caller,
    pub(super) is_berth: bool,
    pub(super) warehouse: u32,
    pub(super) dice: Dice,
    pub(super) population: &'a Population,
}

/// What terminals have done.
#[derive(Default)]
pub(super) struct Work {
    pub(super) acknowledged: Acknowledged,
    /// The latency of each transaction, in milliseconds.
    pub(super) latencies: Vec<f64>,
    pub(super) retries: u64,
}

impl Caller {
    pub(super) fn new(port: u16, credential: &str, name: String) -> Result<Self> {
        let connection = Connection::with_timeout(port, PATIENCE)?.with_loopback_host().with_key(credential);
        Ok(Self { connection, name, requests: 0, retries: 0 })
    }

    /// A GET without a body, and otherwise a POST.
    pub(super) fn succeed(&mut self, path: &str, body: Option<&Value>) -> Result<Value> {
        let (status, answer) = self.send(path, body)?;
        ensure!(status == 200, "{path} was answered with {status}: {answer}");
        Ok(answer)
    }

    fn send(&mut self, path: &str, body: Option<&Value>) -> Result<(u16, Value)> {
        self.requests += 1;
        let (key, body, begun) = (format!("{}-{}", self.name, self.requests), body.map(Value::to_string), crate::now());
        loop {
            let (status, text) = match &body {
                Some(body) => self.connection.post_once(path, body, &key)?,
                None => self.connection.send("GET", path, "")?,
            };
            if !asks_for_retry(status, &text) || begun.elapsed() > PATIENCE {
                return Ok((status, serde_json::from_str(&text).with_context(|| format!("{path} answers {text:?}"))?));
            }
            self.retries += 1;
            crate::pause(Duration::from_millis(100));
        }
    }
}

/// After a 504, the first attempt may still be running, and the next one then gets 409 `in-progress`.
fn asks_for_retry(status: u16, answer: &str) -> bool {
    let is_in_progress = || serde_json::from_str::<Value>(answer).is_ok_and(|problem| problem["code"] == "in-progress");
    matches!(status, 429 | 503 | 504) || (status == 409 && is_in_progress())
}

impl Terminal<'_> {
    pub(super) fn work_until(mut self, end: Instant) -> Result<Work> {
        let mut work = Work::default();
        while crate::now() < end {
            let (begun, district) = (crate::now(), self.dice.within(1..=DISTRICTS));
            // The specification's mix, without its three other transactions.
            if self.dice.happens(45, 45 + 43) {
                self.order(district, &mut work.acknowledged)?;
            } else {
                self.pay(district, &mut work.acknowledged)?;
            }
            work.latencies.push(begun.elapsed().as_secs_f64() * 1e3);
        }
        Ok(Work { retries: self.caller.retries, ..work })
    }

    fn order(&mut self, d: u32, acknowledged: &mut Acknowledged) -> Result<()> {
        let (w, items) = (self.warehouse, self.population.items);
        let (customer, size) = (self.dice.skewed(15, CUSTOMERS), self.dice.within(5..=15) as usize);
        let mut lines: Vec<(u32, u32)> = Vec::new();
        while lines.len() < size {
            let item = self.dice.skewed(127, items);
            if lines.iter().all(|(other, _)| *other != item) {
                lines.push((item, self.dice.within(1..=10)));
            }
        }
        let must_fail = self.dice.happens(1, 100);
        if must_fail {
            lines[size - 1].0 = items + 1;
        }
        let listed: Vec<_> = lines.iter().map(|(item, count)| json!({ "item": item, "quantity": count })).collect();
        let path = format!("{}/{w}/{d}/order", if self.is_berth { "/v1/entities/warehouse.district" } else { "" });
        let (status, answer) = self.caller.send(&path, Some(&json!({ "customer": customer, "lines": listed })))?;
        if must_fail {
            let cause = &answer[if self.is_berth { "reason" } else { "message" }];
            ensure!(cause == "not-found", "an order of an unknown item was answered with {status}: {answer}");
            return Ok(());
        }
        let total = self.population.total([w, d, customer], &lines);
        let is_right = answer["reply"]["total"].as_f64().is_some_and(|stated| (stated - total).abs() <= 1.0);
        ensure!(is_right, "an order of {total:.0} cents was answered with {status}: {answer}");
        acknowledged.orders += 1;
        acknowledged.quantity += lines.iter().map(|(_, quantity)| i64::from(*quantity)).sum::<i64>();
        Ok(())
    }

    fn pay(&mut self, d: u32, acknowledged: &mut Acknowledged) -> Result<()> {
        let (w, amount) = (self.warehouse, self.dice.within(100..=500_000));
        let customer = if self.dice.happens(60, 100) {
            json!(last_name(self.dice.skewed(7, LAST_NAMES)))
        } else {
            json!(self.dice.skewed(15, CUSTOMERS))
        };
        let (path, body) = if self.is_berth {
            let id =
                customer.as_str().map_or(Ok(format!("{w}/{d}/{customer}")), |last| self.customer_named(d, last))?;
            (format!("/v1/entities/warehouse.district.customer/{id}/pay"), json!({ "amount": amount }))
        } else {
            (format!("/{w}/{d}/pay"), json!({ "customer": customer, "amount": amount }))
        };
        self.caller.succeed(&path, Some(&body))?;
        acknowledged.paid += i64::from(amount);
        Ok(())
    }

    /// The id of the middle one of those with a last name. It takes a request of its own, because `decide` cannot query.
    fn customer_named(&mut self, d: u32, last: &str) -> Result<String> {
        let query = format!("where=@parent:eq:{}/{d}&where=last:eq:{last}&order=first", self.warehouse);
        let page = self.caller.succeed(&format!("/v1/entities/warehouse.district.customer?{query}"), None)?;
        let middle = page["entities"].as_array().and_then(|all| all.get(all.len().checked_sub(1)? / 2)?["id"].as_str());
        middle.map(str::to_owned).with_context(|| format!("no customer is named {last}: {page}"))
    }
}

impl Work {
    pub(super) fn plus(mut self, other: Self) -> Self {
        self.acknowledged.add(other.acknowledged);
        self.latencies.extend(other.latencies);
        self.retries += other.retries;
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conflicts_are_retried_only_while_in_progress() {
        assert!(asks_for_retry(409, r#"{"code":"in-progress"}"#));
        assert!(!asks_for_retry(409, r#"{"code":"repeated"}"#));
    }
}
