//! A stream as a source with one partition. This file has the settings, and decides where reading begins.

use std::sync::Arc;

use serde::Deserialize;
use serde_json::json;

use super::position::{self, Position, Stored};
use super::reader::StreamReader;
use super::server::{Access, Auth, Connection, Server, StreamInfo, check_name, check_subject};
use crate::broker::{Addresses, decode, gap};
use crate::driver::{BoxFuture, Context, Error, Invalid, Reader, Reply, Source, Tls, Unfit};

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Settings {
    nats: Addresses,
    stream: String,
    subject: Option<String>,
    tls: Option<Tls>,
    #[serde(default)]
    auth: Auth,
    domain: Option<String>,
}

#[derive(Clone)]
pub(super) struct Stream {
    pub(super) server: Arc<Server>,
    pub(super) name: String,
    pub(super) stored: Arc<Stored>,
    /// It is applied here and not by the server, whose gaps could not be told from lost messages.
    subject: Option<String>,
    is_preview: bool,
}

pub(crate) async fn source(settings: Settings, context: &Context) -> Result<Box<dyn Source>, Invalid> {
    let Settings { nats, stream, subject, tls, auth, domain } = settings;
    check_name("stream", &stream)?;
    if let Some(subject) = &subject {
        check_subject("subject", subject, true)?;
    }
    let server = Server::new(Access { nats, tls, auth, domain }, context).await?;
    let stored = Arc::new(Stored::new(Arc::clone(&server), &stream));
    Ok(Box::new(Stream { server, name: stream, stored, subject, is_preview: context.is_preview }))
}

impl Source for Stream {
    fn name(&self) -> String {
        format!("nats:{}", self.name)
    }

    fn check(&self) -> BoxFuture<'_, Result<(), Unfit>> {
        Box::pin(async {
            let found = async { self.server.connection().await?.stream(&self.name).await };
            let info = found.await.map_err(|error| Unfit::Outage(error.to_string()))?;
            let info = info.ok_or_else(|| Invalid::new("stream", format!("the server has no stream {}", self.name)))?;
            Ok(self.check_retention(&info).map_err(|cause| Invalid::new("stream", cause))?)
        })
    }

    fn partitions(&self) -> Reply<'_, Vec<String>> {
        Box::pin(async { Ok(vec!["0".to_owned()]) })
    }

    fn open<'a>(&'a self, _partition: &'a str, position: Option<&'a str>) -> Reply<'a, Box<dyn Reader>> {
        Box::pin(async move {
            let connection = self.server.connection().await?;
            // The position is read first, so that another process cannot move it beyond the end that we see.
            let known = match position {
                Some(text) => Some(decode(text.as_bytes())?),
                None => self.stored.load(&connection).await?.1,
            };
            let info = self.info(&connection).await?;
            self.check_retention(&info).map_err(Error::Fatal)?;
            if !self.is_preview {
                Stored::prepare(&connection, info.config.num_replicas).await?;
            }
            let start = known.unwrap_or_else(|| Position::at_start(&info));
            if start.is_foreign_to(&info) {
                return Err(self.replaced(&start, &info));
            }
            Ok(Box::new(StreamReader::new(self.clone(), connection, start)) as Box<dyn Reader>)
        })
    }

    fn reposition<'a>(&'a self, _partition: &'a str, position: Option<&'a str>) -> Reply<'a, ()> {
        Box::pin(async move {
            let connection = self.server.connection().await?;
            let position = match position {
                Some(text) => decode(text.as_bytes())?,
                None => {
                    let Some(known) = self.stored.load(&connection).await?.1 else { return Ok(()) };
                    let info = self.info(&connection).await?;
                    // The same messages keep their sender, so that commands are recognised as repetitions.
                    let is_replaced = known.is_foreign_to(&info) || self.was_rewritten(&connection, &known).await?;
                    Position { epoch: known.epoch + u32::from(is_replaced), ..Position::at_start(&info) }
                }
            };
            self.stored.replace(&connection, &position).await
        })
    }
}

impl Stream {
    pub(super) async fn info(&self, connection: &Connection) -> Result<StreamInfo, Error> {
        connection
            .stream(&self.name)
            .await?
            .ok_or_else(|| Error::Outage(format!("the server has no stream {}", self.name)))
    }

    pub(super) fn selects(&self, subject: &str) -> bool {
        self.subject.as_ref().is_none_or(|pattern| matches(pattern, subject))
    }

    /// Whether the stream has reused the position's number for another message.
    pub(super) async fn was_rewritten(&self, connection: &Connection, position: &Position) -> Result<bool, Error> {
        if position.sequence == 0 || position.time == 0 {
            return Ok(false);
        }
        let found = position::message(connection, &self.name, &json!({ "seq": position.sequence })).await?;
        let time = found.and_then(|message| message.time.parse::<jiff::Timestamp>().ok());
        Ok(time.is_some_and(|time| time.as_nanosecond() != i128::from(position.time)))
    }

    /// A stream that was restored still has messages that were read before, so resuming skips those by their time.
    pub(super) fn replaced(&self, position: &Position, info: &StreamInfo) -> Error {
        let (name, sequence) = (&self.name, position.sequence);
        let cause = format!(
            "the stream {name} was created again or has lost messages after it was read up to message {sequence}"
        );
        gap(
            cause,
            &Position {
                epoch: position.epoch + 1,
                floor: position.floor.max(position.time),
                ..Position::at_start(info)
            },
        )
    }

    pub(super) fn expired(&self, position: &Position, info: &StreamInfo) -> Error {
        let (first, last) = (position.sequence + 1, info.state.first_seq - 1);
        let cause =
            format!("the messages {first} to {last} of the stream {} were removed before they were read", self.name);
        gap(cause, &Position { sequence: last, at_oldest: true, ..position.clone() })
    }

    fn check_retention(&self, info: &StreamInfo) -> Result<(), String> {
        match info.config.retention.as_str() {
            "limits" => Ok(()),
            other => Err(format!(
                "the stream {} has the retention {other}, but reading in order after a failure needs the retention limits",
                self.name
            )),
        }
    }
}

fn matches(pattern: &str, subject: &str) -> bool {
    let mut words = subject.split('.');
    for wanted in pattern.split('.') {
        match words.next() {
            Some(_) if wanted == ">" => return true,
            Some(word) if wanted == "*" || wanted == word => {}
            _ => return false,
        }
    }
    words.next().is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcards_match_as_in_nats() {
        assert!(matches("a.*.c", "a.b.c") && matches("a.>", "a.b.c") && matches("a", "a"));
        assert!(
            !matches("a.*", "a.b.c") && !matches("a.>", "a") && !matches("a.b", "a.bb") && !matches("a.*.c", "a.b")
        );
    }

    #[test]
    fn malformed_subjects_are_refused() {
        for subject in ["", "a..b", "a.>.b", "a b", "a*", "a.\r\nPUB"] {
            assert!(check_subject("subject", subject, true).is_err(), "{subject}");
        }
        assert!(check_subject("subject", "a.*.>", true).is_ok() && check_subject("subject", "a.*", false).is_err());
    }
}
