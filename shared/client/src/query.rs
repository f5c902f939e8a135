//! Queries and totals over a kind's indexes: their requests and their results.

use std::future::{Future, IntoFuture};
use std::marker::PhantomData;
use std::pin::Pin;
use std::time::Duration;

use http::Method;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use crate::answer;
use crate::call::Call;
use crate::client::Client;
use crate::error::Error;
use crate::live::Live;
use crate::read::Consistency;

/// A query for a page of entities, which runs when it is awaited. Without a fitting index it fails with
/// [`Code::NoIndex`](crate::Code), and the problem's detail has the declaration to add.
///
/// ```no_run
/// # async fn run(client: berth_client::Client) -> Result<(), berth_client::Error> {
/// use berth_client::Operator::{Eq, Gt};
///
/// let query = client.query("cart").filter("status", Eq, "open").filter("totalCents", Gt, 10_000);
/// for cart in query.descending("@updated").limit(20).await?.entities {
///     println!("{} has {}", cart.id, cart.fields["totalCents"]);
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use = "a query runs when it is awaited"]
pub struct Query<T = Matches> {
    client: Client,
    call: Call,
    result: PhantomData<fn() -> T>,
}

/// A request for counts, sums, minimums and maximums by group, which runs when it is awaited.
///
/// ```no_run
/// # async fn run(client: berth_client::Client) -> Result<(), berth_client::Error> {
/// for total in client.totals("cart").group("status").sum("totalCents").await?.groups {
///     println!("{} carts are {}, worth {}", total.count, total.key["status"], total.sum["totalCents"]);
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use = "totals are read when they are awaited"]
pub struct ReadTotals {
    client: Client,
    call: Call,
}

/// Compares a field with a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Operator {
    Eq,
    Ne,
    Lt,
    Le,
    Gt,
    Ge,
    /// The field is text that begins with the value.
    Prefix,
    /// The field equals one of the values of an array, which has 1 to 16.
    In,
    /// The field is text that contains each word of the value, ignoring case.
    Has,
    /// Like [`Self::Has`], but it also ignores accents and apostrophes.
    Search,
}

/// A page of a query. It may be short or empty although more follows, so read until `next` is `None`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct Matches {
    pub entities: Vec<Match>,
    /// The entities that the fields of [`include`](Query::include) name, each once.
    #[serde(default)]
    pub included: Vec<Included>,
    /// The cursor of the next page.
    pub next: Option<String>,
    /// With [`partial`](Query::partial): not 0 if entities may be left out.
    #[serde(default)]
    pub unreadable: u64,
}

/// An entity that a query found.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct Match {
    pub id: String,
    pub version: u64,
    /// As in [`State::history`](crate::State::history).
    pub history: Option<String>,
    /// The fields of the index that was used.
    #[serde(default)]
    pub fields: Map<String, Value>,
    /// The state at `version`, if [`with_states`](Query::with_states) was called.
    pub state: Option<Value>,
}

/// An entity that a [`Match`] refers to.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct Included {
    pub kind: String,
    /// The value of the field that refers to it.
    pub id: String,
    pub version: u64,
    /// As in [`State::history`](crate::State::history).
    pub history: Option<String>,
    pub state: Value,
}

/// The result of [`ReadTotals`].
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct Totals {
    /// Sorted by key. Without [`group`](ReadTotals::group) there is exactly one.
    pub groups: Vec<Total>,
    /// As in [`Matches`].
    #[serde(default)]
    pub unreadable: u64,
}

/// The totals of one group. The maps are by field, and have the fields that were asked for.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct Total {
    pub key: Map<String, Value>,
    pub count: u64,
    #[serde(default)]
    pub sum: Map<String, Value>,
    #[serde(default)]
    pub min: Map<String, Value>,
    #[serde(default)]
    pub max: Map<String, Value>,
}

impl<T> Query<T> {
    /// Adds a condition as the REST API writes it, such as `status:eq:open`. For users' values, take [`Self::filter`].
    pub fn condition(mut self, condition: &str) -> Self {
        self.call.parameter("where", condition);
        self
    }

    pub(crate) fn new(client: Client, kind: &str) -> Self {
        Self { client, call: Call::new(Method::GET, &["entities", kind]), result: PhantomData }
    }

    /// Sorts by a field, lowest values first.
    pub fn ascending(mut self, field: &str) -> Self {
        self.call.replace_parameter("order", field);
        self
    }

    /// Sorts by a field, highest values first.
    pub fn descending(self, field: &str) -> Self {
        self.ascending(&format!("-{field}"))
    }

    /// Sets the number of entities per page, from 1 to 1000.
    pub fn limit(mut self, limit: u32) -> Self {
        self.call.replace_parameter("limit", &limit.to_string());
        self
    }

    /// Continues at the `next` of an earlier page with the same conditions and order.
    pub fn cursor(mut self, cursor: impl AsRef<str>) -> Self {
        self.call.replace_parameter("cursor", cursor.as_ref());
        self
    }

    /// Includes each entity's state.
    pub fn with_states(self) -> Self {
        self.include("state")
    }

    /// Adds the entities that a field of the index refers to, as [`Matches::included`]. Those that are absent, or that the caller
    /// may not read, are left out.
    pub fn include(mut self, field: &str) -> Self {
        self.call.distinct_parameter("include", field);
        self
    }
}

impl ReadTotals {
    pub(crate) fn new(client: Client, kind: &str) -> Self {
        Self { client, call: Call::new(Method::GET, &["totals", kind]) }
    }

    /// Makes a group for each value of a field. With several fields, there is one for each combination.
    pub fn group(self, field: &str) -> Self {
        self.with("group", field)
    }

    /// Adds up the numbers in a field.
    pub fn sum(self, field: &str) -> Self {
        self.with("sum", field)
    }

    /// Finds the least value of a field that is not null.
    pub fn min(self, field: &str) -> Self {
        self.with("min", field)
    }

    /// Finds the greatest value of a field that is not null.
    pub fn max(self, field: &str) -> Self {
        self.with("max", field)
    }

    fn with(mut self, parameter: &str, field: &str) -> Self {
        self.call.parameter(parameter, field);
        self
    }
}

/// The methods that queries and totals share.
macro_rules! requests {
    ($($request:ident $(<$result:ident>)? => $output:ident),*) => { $(
        impl $(<$result: DeserializeOwned + Send + 'static>)? $request $(<$result>)? {
            /// Adds a condition; all must hold. A field is a dotted path in the state, `@updated`, `@tenant` or `@parent`.
            /// On an array such as `labels[]`, the condition is about its elements.
            pub fn filter(mut self, field: &str, operator: Operator, value: impl Into<Value>) -> Self {
                self.call.parameter("where", &operator.condition(field, &value.into()));
                self
            }

            /// Allows an answer without the entities that the index cannot hold. Otherwise one that might match fails the request
            /// with [`Code::Incomplete`](crate::Code).
            pub fn partial(mut self) -> Self {
                self.call.replace_parameter("partial", "true");
                self
            }

            pub fn consistency(mut self, consistency: Consistency) -> Self {
                self.call.consistency = consistency;
                self
            }

            /// Sets how long this may take with all its attempts, instead of the client's usual deadline.
            pub fn deadline(mut self, deadline: Duration) -> Self {
                self.call.deadline = Some(deadline);
                self
            }

            /// Follows the result as it changes. A live query shows the first page only.
            pub fn live(self) -> Live<$output> {
                Live::new(self.client, self.call)
            }
        }

        impl $(<$result: DeserializeOwned + 'static>)? IntoFuture for $request $(<$result>)? {
            type Output = Result<$output, Error>;
            type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

            fn into_future(self) -> Self::IntoFuture {
                Box::pin(async move { answer::json(&self.client.call(&self.call).await?) })
            }
        }
    )* };
}
requests!(Query<T> => T, ReadTotals => Totals);

impl Operator {
    /// The value is written as JSON, so that the text "123" is never taken for a number.
    pub(crate) fn condition(self, field: &str, value: &Value) -> String {
        format!("{field}:{}:{value}", self.as_str())
    }

    fn as_str(self) -> &'static str {
        match self {
            Self::Eq => "eq",
            Self::Ne => "ne",
            Self::Lt => "lt",
            Self::Le => "le",
            Self::Gt => "gt",
            Self::Ge => "ge",
            Self::Prefix => "prefix",
            Self::In => "in",
            Self::Has => "has",
            Self::Search => "search",
        }
    }
}

impl Included {
    /// The state as a type of your own.
    pub fn state_as<T: DeserializeOwned>(&self) -> Result<T, serde_json::Error> {
        T::deserialize(&self.state)
    }
}

impl Match {
    /// The state as a type of your own. A missing state is read as `null`.
    pub fn state_as<T: DeserializeOwned>(&self) -> Result<T, serde_json::Error> {
        T::deserialize(self.state.as_ref().unwrap_or(&Value::Null))
    }
}
