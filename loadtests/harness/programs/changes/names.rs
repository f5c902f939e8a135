//! A kind with one name at each sort of place, in releases that rename or remove them all. It is served with and without a
//! retention. `loadtests/scenarios/changes/names.js` has the same kind as a script.

use berth_node::entity::{Registry, registry};
use serde::Deserialize;

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Release {
    First,
    /// Has the new names, and has forgotten their aliases.
    Renamed,
    Aliased,
    Removed,
    /// Declares that the values of the removed fields may go.
    Retired,
}

pub(crate) fn kinds(release: Release) -> Result<Registry, registry::Error> {
    match release {
        Release::First => first::kinds(),
        Release::Renamed => renamed::kinds(),
        Release::Aliased => aliased::kinds(),
        Release::Removed => removed::kinds(),
        Release::Retired => retired::kinds(),
    }
}

/// Takes the attribute of each name, and the parts of the declarations that depend on them.
macro_rules! release {
    ($module:ident {
        best: $best:meta, gift: $gift:meta, motto: $motto:meta, spent: $spent:meta, reward: $reward:meta, hi: $hi:meta,
        fields: [$($field:literal)?], events: [$($event:literal)?], commands: [$($command:literal)?],
    }) => {
        #[allow(dead_code, reason = "a release may skip a variant")]
        mod $module {
            use std::convert::Infallible;

            use berth_node::entity::{Allow, Context, Decision, Entity, Index, Registry, Retention, Who, registry};
            use schemars::JsonSchema;
            use serde::{Deserialize, Serialize};

            pub(super) fn kinds() -> Result<Registry, registry::Error> {
                Registry::new().add(Player::<false>)?.add(Player::<true>)
            }

            struct Player<const HAS_RETENTION: bool>;

            #[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
            struct State {
                #[$best]
                best: Option<u32>,
                value: Option<u32>,
                level: Option<Level>,
            }

            #[derive(Clone, Copy, Serialize, Deserialize, JsonSchema)]
            #[serde(rename_all = "kebab-case")]
            enum Level {
                Low,
                #[$hi]
                Hi,
            }

            #[derive(Deserialize, JsonSchema)]
            #[serde(rename_all = "kebab-case", deny_unknown_fields)]
            enum Command {
                Score { value: u32 },
                Give { value: u32 },
                Describe {
                    #[$motto]
                    #[schemars(range(max = 999))]
                    motto: Option<u32>,
                },
                Spend { value: u32 },
                #[$reward]
                Reward { value: u32 },
                Grade { level: Level },
                Pad,
            }

            #[derive(Clone, Serialize, Deserialize, JsonSchema)]
            #[serde(rename_all = "kebab-case")]
            enum Event {
                Scored { value: u32 },
                Given {
                    #[$gift]
                    gift: Option<u32>,
                },
                Set { value: Option<u32> },
                #[$spent]
                Spent { value: u32 },
                Graded { level: Level },
                Padded { padding: String },
            }

            impl<const HAS_RETENTION: bool> Entity for Player<HAS_RETENTION> {
                const KIND: &'static str = if HAS_RETENTION { "rust-trimmed" } else { "rust-kept" };
                const RETENTION: Retention = if HAS_RETENTION { Retention::Last(6) } else { Retention::Forever };
                const INDEXES: &'static [Index] = &[Index::on(&["@updated"]), $(Index::on(&[$field]))?];
                const ACCESS: &'static [Allow] = &[
                    Allow::run(&["score", "give", "describe", "spend", "grade", "pad", $($command)?], Who::Anyone),
                    Allow::read(Who::Anyone),
                ];
                const SHOWN_STATE: &'static [&'static str] = &["value", "level", $($field)?];
                const SHOWN_EVENTS: &'static [&'static str] = &["scored", "given", "set", "graded", $($event)?];
                type State = State;
                type Command = Command;
                type Event = Event;
                type Reply = ();
                type Rejection = Infallible;

                fn decide(&self, _: &State, command: &Command, _: &Context<'_>) -> Result<Decision<Event>, Infallible> {
                    Ok(match *command {
                        Command::Score { value } => Decision::event(Event::Scored { value }),
                        Command::Give { value } => Decision::event(Event::Given { gift: Some(value) }),
                        Command::Describe { motto } => Decision::event(Event::Set { value: motto }),
                        Command::Spend { value } => Decision::event(Event::Spent { value }),
                        Command::Reward { value } => Decision::event(Event::Set { value: Some(value) }),
                        Command::Grade { level } => Decision::event(Event::Graded { level }),
                        // That is enough for a snapshot and for a summary.
                        Command::Pad => Decision::events(vec![Event::Padded { padding: "x".repeat(200) }; 24]),
                    })
                }

                fn evolve(state: &mut State, event: &Event) {
                    match *event {
                        Event::Scored { value } => state.best = Some(value),
                        Event::Given { gift: value } | Event::Set { value } => state.value = value,
                        Event::Spent { value } => state.value = Some(value),
                        Event::Graded { level } => state.level = Some(level),
                        Event::Padded { .. } => {}
                    }
                }
            }
        }
    };
}

release! { first {
    best: serde(rename = "best"), gift: serde(rename = "gift"), motto: serde(rename = "motto"),
    spent: serde(rename = "spent"), reward: serde(rename = "reward"), hi: serde(rename = "hi"),
    fields: ["best"], events: ["spent"], commands: ["reward"],
} }

release! { renamed {
    best: serde(rename = "top"), gift: serde(rename = "present"), motto: serde(rename = "slogan"),
    spent: serde(rename = "paid"), reward: serde(rename = "credit"), hi: serde(rename = "high"),
    fields: ["top"], events: ["paid"], commands: ["credit"],
} }

release! { aliased {
    best: serde(rename = "top", alias = "best"), gift: serde(rename = "present", alias = "gift"),
    motto: serde(rename = "slogan", alias = "motto"), spent: serde(rename = "paid", alias = "spent"),
    reward: serde(rename = "credit", alias = "reward"), hi: serde(rename = "high", alias = "hi"),
    fields: ["top"], events: ["paid"], commands: ["credit"],
} }

release! { removed {
    best: serde(skip), gift: serde(skip), motto: serde(skip), spent: serde(skip), reward: serde(skip), hi: serde(skip),
    fields: [], events: [], commands: [],
} }

release! { retired {
    best: serde(default, skip_serializing), gift: serde(default, skip_serializing), motto: serde(skip),
    spent: serde(rename = "spent"), reward: serde(skip), hi: serde(rename = "hi"),
    fields: [], events: ["spent"], commands: [],
} }
