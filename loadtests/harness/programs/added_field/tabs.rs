//! The kinds `tab` and `till` in two releases with the same state version. The second adds `tip` to an event and to the
//! state. Tips count towards the total, which has an index and a timer. A till keeps only its last events.

macro_rules! release {
    ($name:ident $(, $tip:ident)?) => {
        pub(crate) mod $name {
            use std::convert::Infallible;

            use schemars::JsonSchema;
            use serde::{Deserialize, Serialize};

            use super::super::entity::{Context, Decision, Due, Entity, Index, Registry, Retention, Timestamp, registry};

            /// A tab closes by itself at this total.
            const LIMIT: u64 = 1_000_000_000;

            pub(crate) fn kinds() -> Result<Registry, registry::Error> {
                Registry::new().add(Tab::<false>)?.add(Tab::<true>)
            }

            struct Tab<const IS_TILL: bool>;

            #[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
            struct State {
                total: u64,
                closed: bool,
                $(#[serde(default)] $tip: u64,)?
            }

            #[derive(Clone, Serialize, Deserialize, JsonSchema)]
            #[serde(rename_all = "kebab-case")]
            enum Change {
                /// The command is stored as `times` events. A long note brings a snapshot about.
                Pay { cents: u64, times: usize, note: String, $(#[serde(default)] $tip: u64,)? },
                Close,
            }

            impl<const IS_TILL: bool> Entity for Tab<IS_TILL> {
                const KIND: &'static str = if IS_TILL { "till" } else { "tab" };
                const RETENTION: Retention = if IS_TILL { Retention::Last(10) } else { Retention::Forever };
                const INDEXES: &'static [Index] = if IS_TILL { &[] } else { &[Index::on(&["total"])] };
                type State = State;
                type Command = Change;
                type Event = Change;
                type Reply = ();
                type Rejection = Infallible;

                fn decide(&self, _: &State, change: &Change, _: &Context<'_>) -> Result<Decision<Change>, Infallible> {
                    let times = if let Change::Pay { times, .. } = change { *times } else { 1 };
                    Ok(Decision::events(std::iter::repeat_n(change.clone(), times)))
                }

                fn evolve(state: &mut State, change: &Change) {
                    match change {
                        Change::Pay { cents, $($tip,)? .. } => {
                            state.total += cents $(+ $tip)?;
                            $(state.$tip += $tip;)?
                        }
                        Change::Close => state.closed = true,
                    }
                }

                fn due(state: &State) -> Option<Due<Change>> {
                    (state.total >= LIMIT && !state.closed).then(|| Due::at(Timestamp::default(), Change::Close))
                }
            }
        }
    };
}

release!(without_tips);
release!(with_tips, tip);
