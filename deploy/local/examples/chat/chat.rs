//! A conversation with a model behind an OpenAI-compatible endpoint. A question is stored together with its call, so it is answered
//! even if the client goes away or a node fails.

use berth_node::entity::{Call, CallResult, Context, Decision, Entity, Rejection};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

/// The state and the model get this many earlier messages. The history has all.
const MESSAGES_MAX: usize = 20;

/// The kind, which is also the table `[app]` of the configuration.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Chat {
    /// The model's name. A server with only one model needs none.
    model: String,
}

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct State {
    messages: Vec<Message>,
    /// True while the last message has no answer.
    waiting: bool,
    /// Why the last question was dropped.
    failure: Option<String>,
}

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
struct Message {
    role: String,
    content: String,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub(crate) enum Command {
    Ask {
        #[schemars(length(min = 1, max = 4000))]
        text: String,
    },
    Clear,
    Answered {
        result: CallResult,
    },
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Event {
    Asked { text: String },
    Answered { text: String },
    Failed { why: String },
    Cleared,
}

#[derive(Debug, thiserror::Error)]
#[error("the model has not answered the last question yet")]
pub(crate) struct Waiting;

impl Rejection for Waiting {
    fn code(&self) -> &'static str {
        "waiting"
    }
}

impl Entity for Chat {
    const KIND: &'static str = "chat";
    const ENDPOINTS: &'static [&'static str] = &["model"];
    const INTERNAL: &'static [&'static str] = &["answered"];
    type State = State;
    type Command = Command;
    type Event = Event;
    type Reply = ();
    type Rejection = Waiting;

    fn decide(&self, chat: &State, command: &Command, _: &Context<'_>) -> Result<Decision<Event>, Waiting> {
        Ok(match command {
            Command::Ask { .. } | Command::Clear if chat.waiting => return Err(Waiting),
            Command::Ask { text } => {
                let messages = [&chat.messages[..], &[message("user", text)]].concat();
                let request = json!({ "model": self.model, "messages": messages, "max_tokens": 256 });
                let call = Call::post("model", "/chat/completions", request);
                Decision::event(Event::Asked { text: text.clone() })
                    .call(call.answer_with::<Self>(|result| Command::Answered { result }))
            }
            Command::Clear => Decision::event(Event::Cleared),
            Command::Answered { result: CallResult::Response { status, body, .. } } => {
                Decision::event(match body["choices"][0]["message"]["content"].as_str() {
                    Some(text) => Event::Answered { text: text.to_owned() },
                    None => Event::Failed { why: format!("status {status}, without an answer") },
                })
            }
            Command::Answered { .. } => Decision::event(Event::Failed { why: "no answer in time".to_owned() }),
        })
    }

    fn evolve(chat: &mut State, event: &Event) {
        (chat.waiting, chat.failure) = (matches!(event, Event::Asked { .. }), None);
        match event {
            Event::Asked { text } => chat.messages.push(message("user", text)),
            Event::Answered { text } => {
                chat.messages.push(message("assistant", text));
                chat.messages.drain(..chat.messages.len().saturating_sub(MESSAGES_MAX));
            }
            // Some models require that the roles alternate.
            Event::Failed { why } => {
                chat.messages.pop();
                chat.failure = Some(why.clone());
            }
            Event::Cleared => chat.messages.clear(),
        }
    }
}

fn message(role: &str, content: &str) -> Message {
    Message { role: role.to_owned(), content: content.to_owned() }
}

#[test]
fn the_model_gets_only_answered_questions() {
    use berth_node::entity::testing::Scenario;

    let ask = |text: &str| Command::Ask { text: text.into() };
    let answer = CallResult::response(200, json!({ "choices": [{ "message": { "content": "Hello." } }] }));
    let messages = [message("user", "Hi."), message("assistant", "Hello."), message("user", "Why?")];
    let request = json!({ "model": "small", "messages": messages, "max_tokens": 256 });
    Scenario::new(Chat { model: "small".to_owned() })
        .when_command(ask("Hi."))
        .when_command(ask("Hurry."))
        .then_rejected("waiting")
        .when_call_ends("answered", answer)
        .when_command(ask("A question that the server refuses."))
        .when_call_ends("answered", CallResult::response(400, json!({ "error": {} })))
        .then_events([Event::Failed { why: "status 400, without an answer".to_owned() }])
        .when_command(ask("A question during an outage."))
        .when_time_passes(std::time::Duration::from_secs(600))
        .then_state(json!({ "messages": messages[..2], "waiting": false, "failure": "no answer in time" }))
        .when_command(ask("Why?"))
        .then_calls([Call::post("model", "/chat/completions", request).answer("answered", json!({}))]);
}
