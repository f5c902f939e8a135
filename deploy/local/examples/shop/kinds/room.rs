//! A support room, which only its members read. Staff learn of it by mail, and may join it.

use super::*;

const MEMBER: Who = In("members");
pub(crate) struct Room(pub(crate) Settings);

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct State {
    members: std::collections::BTreeSet<String>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub(crate) enum Command {
    /// Opens a room for a question to the staff. Use a generated id.
    Open,
    /// Joins a room. For staff.
    Join,
    /// Writes a message to the members of a room.
    Say { text: String },
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Event {
    Joined { user: String },
    Said { user: String, text: String },
}

impl Entity for Room {
    const KIND: &'static str = "room";
    const ACCESS: &'static [Allow] =
        &[Allow::run(&["open"], New), Allow::run(&["join"], STAFF), Allow::run(&["say"], MEMBER), Allow::read(MEMBER)];
    const SHOWN_STATE: &'static [&'static str] = &["members"];
    const SHOWN_EVENTS: &'static [&'static str] = &["joined", "said"];
    const INDEXES: &'static [Index] = &[Index::on(&["members[]", "@updated"])];
    const ENDPOINTS: &'static [&'static str] = &["mail"];
    type State = State;
    type Command = Command;
    type Event = Event;
    type Reply = ();
    type Rejection = Refusal;

    fn decide(&self, room: &State, command: &Command, context: &Context<'_>) -> Decided<Event> {
        let (user, notice) = (context.principal.to_owned(), mail(&self.0.staff_email, "New room", context.key.id()));
        Ok(match command {
            Command::Open if !is_plain(context.key.id()) => return Err(Refusal("bad-room", "let Berth choose the id")),
            Command::Join if room.members.is_empty() => return Err(Refusal("no-room", "nobody has opened this room")),
            Command::Open => Decision::event(Event::Joined { user }).call(notice),
            Command::Join => Decision::event(Event::Joined { user }),
            Command::Say { text } if text.len() > 4000 => return Err(Refusal("too-long", "use up to 4,000 bytes")),
            Command::Say { text } => Decision::event(Event::Said { user, text: text.clone() }),
        })
    }

    fn evolve(room: &mut State, event: &Event) {
        if let Event::Joined { user } = event {
            room.members.insert(user.clone());
        }
    }
}
