//! Replicated kinds as their authors write them: the trait, the fields that it reads, and the changes that it decides. The merge is
//! not here, because no kind takes part in it.

mod change;
mod erased;
mod fields;

use schemars::JsonSchema;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Context, Index, Rejection, Retention};

pub use change::{Change, Changed};
pub(crate) use erased::{Erased, event_schemas};
pub use fields::Fields;

/// A kind whose entities are written in several clusters, also while those cannot reach each other. `berth-connect replicate`
/// carries the states between them, and Berth merges them.
///
/// The state is always a set of named [`Fields`]. A kind decides [`Change`]s to them, and derives a view from them. It has no
/// `evolve` and no merge, so regions converge whatever its code does, and they may run different releases of it.
///
/// `decide` sees only what this region knows, so a rejection guards against this region's writers alone. Balances and unique names
/// need an [`Entity`](crate::Entity). There is no `due` either, because it would fire in every region: send the entity a message
/// with [`Message::at`](crate::Message::at).
///
/// ```
/// # mod berth_node { pub use berth_node_entity as entity; }
/// use std::convert::Infallible;
///
/// use berth_node::entity::testing::Regions;
/// use berth_node::entity::{Change, Context, Fields, Registry, Replicated};
/// use schemars::JsonSchema;
/// use serde::Deserialize;
/// use serde_json::json;
///
/// struct Auction;
///
/// #[derive(Deserialize, JsonSchema)]
/// #[serde(rename_all = "kebab-case", deny_unknown_fields)]
/// enum Command {
///     Bid { cents: u64 },
/// }
///
/// impl Replicated for Auction {
///     const KIND: &'static str = "auction";
///     /// The highest bid.
///     type View = Option<u64>;
///     type Command = Command;
///     type Reply = ();
///     type Rejection = Infallible;
///
///     fn decide(&self, _: &Fields, command: &Command, context: &Context<'_>) -> Result<Change, Infallible> {
///         let Command::Bid { cents } = command;
///         Ok(Change::put(context.principal, cents))
///     }
///
///     fn view(fields: &Fields) -> Option<u64> {
///         fields.values::<u64>().max()
///     }
/// }
///
/// let registry = Registry::built_in().add_replicated(Auction)?;
///
/// Regions::new(Auction, ["eu", "us"])
///     .principal("alice")
///     .when("eu", "bid", json!({ "cents": 700 }))
///     .principal("bob")
///     .when("us", "bid", json!({ "cents": 500 }))
///     .then_state("us", json!(500))
///     .when_all_merged()
///     .then_state_everywhere(json!(700));
/// # Ok::<(), berth_node::entity::registry::Error>(())
/// ```
pub trait Replicated: Send + Sync + 'static {
    /// `[a-z][a-z0-9-]{0,63}`: the first part of an entity's address, `kind/id`. An ordinary kind that has entities cannot become a
    /// replicated one, so choose a new name.
    const KIND: &'static str;

    /// True for Berth's own kinds.
    #[doc(hidden)]
    const IS_BUILT_IN: bool = false;

    /// Version of [`view`](Self::view). Raise it when a release changes the view of the same fields, so that indexes are built anew.
    const VIEW_VERSION: u32 = 0;

    /// How long this region keeps events. Regions exchange states, so retention never affects what they converge to.
    const RETENTION: Retention = Retention::Forever;

    /// Commands that only [messages](crate::Message) may run. Clients get 404 (`unknown-command`).
    const INTERNAL: &'static [&'static str] = &[];

    /// The codes of all rejections, as [`Entity::REJECTIONS`](crate::Entity::REJECTIONS).
    const REJECTIONS: &'static [&'static str] = &[];

    /// Indexes on the view, as [`Entity::INDEXES`](crate::Entity::INDEXES).
    const INDEXES: &'static [Index] = &[];

    /// What clients get as the entity's `state`, at most 1 MiB of JSON. It is never stored.
    type View: Serialize + JsonSchema;

    /// As [`Entity::Command`](crate::Entity::Command).
    type Command: DeserializeOwned + JsonSchema + Send + Sync + 'static;

    /// The reply to a command, at most 16 KiB of JSON.
    type Reply: Serialize + JsonSchema;

    /// A refusal by the entity.
    type Rejection: Rejection;

    /// Returns the change that a command causes, or why it is refused. It runs only in the region that received the command,
    /// perhaps several times, and must have no side effects. Commands may grow the fields to 256 KiB, counting about 70 bytes for
    /// each value's stamp.
    fn decide(
        &self,
        fields: &Fields,
        command: &Self::Command,
        context: &Context<'_>,
    ) -> Result<Change<Self::Reply>, Self::Rejection>;

    /// Derives what clients see. It must depend on its argument only, and must expect any combination of changes that regions can
    /// make concurrently. If it panics, reads and commands of that entity fail, while merges, deletions and erasures go on.
    fn view(fields: &Fields) -> Self::View;
}
