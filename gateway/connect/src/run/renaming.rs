//! Notices that a flow of commands or webhooks was renamed. Positions are stored under the flow's name, so it would repeat its
//! effects under new ids, or skip the records since its stop.
//!
//! Flows with the same source, steps and sink share a note, which names the group that has run last. A credential that is limited
//! to one flow cannot reach the note, but it does not work under another name either.

use berth_client::{Client, Code};
use serde::{Deserialize, Serialize};

use super::leases::KIND;
use crate::driver::{Invalid, Unfit};
use crate::files::store::{self, Store};

#[derive(Serialize, Deserialize)]
#[serde(tag = "layout")]
enum Note {
    #[serde(rename = "group-1")]
    First { group: String },
}

/// A source of a flow whose effects cannot be taken back.
pub(super) struct Acting<'a> {
    /// The digest of the flow's steps and sink.
    pub(super) effects: &'a str,
    pub(super) source: &'a str,
    pub(super) group: String,
    /// True if the group does not exist yet.
    pub(super) is_new: bool,
}

impl Acting<'_> {
    /// Refuses a new group while another one has the same job.
    pub(super) async fn check(self, client: &Client) -> Result<(), Unfit> {
        let source = blake3::hash(self.source.as_bytes()).to_hex();
        let mut store = Store::new(client, &format!("effects.{}/source/{}", self.effects, &source[..16]));
        let former = match store.load().await {
            Ok(Some(Note::First { group })) if group == self.group => return Ok(()),
            Ok(note) => note.filter(|_| self.is_new),
            Err(error) => return unless_harmless(error),
        };

        if let Some(Note::First { group }) = former {
            match client.entity(KIND, &group).get().await {
                Err(error) if matches!(error.code(), Some(Code::NotFound | Code::Deleted)) => {}
                Err(error) if error.is_outage() => return Err(crate::feed::unfit("", &error)),
                _ => return Err(Invalid::new("", refusal(&group)).into()),
            }
        }
        store.save(&Note::First { group: self.group }).await.map(drop).or_else(unless_harmless)
    }
}

fn refusal(group: &str) -> String {
    let flow = group.split('/').nth(1).unwrap_or_default();
    format!(
        "the flow {flow} has already sent this source through the same steps to the same sink, and a renamed flow does not keep \
         its position. Undo the renaming. To begin anew where `from` says, delete the entity {KIND}/{group}"
    )
}

/// Another process may write the note at the same time.
fn unless_harmless(error: store::Error) -> Result<(), Unfit> {
    match error {
        store::Error::Call { error, .. } if error.is_outage() => Err(crate::feed::unfit("", &error)),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_layout_stays_readable() {
        let text = r#"{"layout":"group-1","group":"connect/payments/feed:cart"}"#;
        assert_eq!(serde_json::to_string(&serde_json::from_str::<Note>(text).unwrap()).unwrap(), text);
    }
}
