//! What the sink, the outbox and the dead letters need from a database. Parameters and results are text, so that the same SQL
//! serves PostgreSQL and SQLite.

use crate::driver::{BoxFuture, Error, Invalid, Unfit};

pub(super) type Answer<'a, T> = BoxFuture<'a, Result<T, Failure>>;
/// The rows of a result, in which null is the empty text.
pub(super) type Rows = Vec<Vec<String>>;

pub(super) trait Database: Send + Sync {
    fn dialect(&self) -> &'static Dialect;

    /// Runs the steps in one transaction, and returns the rows of the last one. Its columns must be text.
    fn run<'a>(&'a self, steps: &'a [Step<'a>]) -> Answer<'a, Rows>;

    /// Checks a user's statement without running it.
    fn check<'a>(&'a self, statement: &'a str) -> Answer<'a, ()>;

    /// Runs the fence, and then all statements for each input, in one transaction.
    fn apply<'a>(&'a self, work: Work<'a>) -> Answer<'a, Applied>;
}

/// Where the SQL of the databases differs.
pub(super) struct Dialect {
    /// The setting that names the database.
    pub key: &'static str,
    pub json: &'static str,
    pub time: &'static str,
    /// A primary key that increases from row to row.
    pub serial: &'static str,
    /// Converts the `time` of the record in `$1` for a column of the type [`Self::time`].
    pub record_time: &'static str,
    /// Ends a transaction that has locked the position of flow `$1` and partition `$2`.
    pub evict: Option<&'static str>,
    /// The function that makes a JSON object of names and values.
    pub object: &'static str,
    /// Selects a text that is the same for all names of a table. `$1` is a name as SQL, and `$2` its last part.
    pub identity: &'static str,
    /// An expression that changes when the table named by the text `$1` is truncated or created again, but not by `delete`. It may
    /// change for other causes too, and is null if that cannot be told.
    pub storage: &'static str,
    /// Selects the type of that table's column `$3`, unless it holds numbers.
    pub type_unless_number: &'static str,
    /// Selects each command that row-level security restricts on the table `$1`, whether it reaches `none` or `some` of the rows,
    /// and the role as SQL.
    pub restricted_commands: Option<&'static str>,
    /// Selects the ids of the JSON array `$2` that `berth_webhooks` has for the flow `$1`.
    pub find_webhooks: &'static str,
    /// A fence that inserts those ids with the time `$3`. It counts no row if one of them is there, or is committed meanwhile.
    pub claim_webhooks: &'static str,
    /// What to do about an outbox whose ids have no order.
    pub order_remedy: &'static str,
}

/// A statement with the values of `$1`, `$2` and so on.
#[derive(Clone, Copy)]
pub(super) struct Step<'a>(pub &'a str, pub &'a [&'a str]);

#[derive(Clone, Copy)]
pub(super) struct Work<'a> {
    /// Must change a row, or nothing is written.
    pub fence: Option<Step<'a>>,
    pub statements: &'a [String],
    pub inputs: &'a [Input<'a>],
}

/// The parameters of a user's statement.
pub(super) struct Input<'a> {
    /// `$1`, the record as JSON.
    pub value: &'a str,
    /// `$2`, the record's id. It is empty if no statement uses it.
    pub id: String,
}

pub(super) enum Applied {
    Committed,
    Fenced,
    /// The database has refused the inputs at these indexes, which ascend, for these causes. Nothing was committed.
    Refused(Vec<(usize, String)>),
}

#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum Failure {
    /// The values are at fault.
    #[error("{0}")]
    Value(String),
    #[error("{0}")]
    MissingTable(String),
    /// The statement, a table or a privilege is at fault.
    #[error("{0}")]
    Statement(String),
    /// The address, the credentials or a certificate is at fault.
    #[error("{0}")]
    Access(String),
    /// The database is no longer the one that was opened.
    #[error("{0}")]
    #[cfg_attr(not(feature = "sqlite"), expect(dead_code, reason = "only a file can be replaced while it is open"))]
    Replaced(String),
    #[error("{0}")]
    Outage(String),
}

impl Failure {
    /// For the check at the start. `key` is the setting that the statement came from.
    pub(super) fn unfit(self, key: &str, dialect: &Dialect) -> Unfit {
        match self {
            Self::Outage(cause) => Unfit::Outage(cause),
            Self::Access(cause) => Invalid::new(dialect.key, cause).into(),
            other => Invalid::new(key, other).into(),
        }
    }
}

/// A running flow retries a missing table or privilege too, because a migration may be under way.
impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Value(cause) | Failure::Replaced(cause) => Self::Fatal(cause),
            other => Self::Outage(other.to_string()),
        }
    }
}
