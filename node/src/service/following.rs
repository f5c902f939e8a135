//! Serves the view of an entity that all its users share at one gateway, and the wait for its next change.

use std::time::Duration;

use berth_shared::cluster_version::ClusterVersion;
use berth_shared::ids::Version;
use berth_shared::key::EntityKey;
use berth_shared::problem::Code;
use berth_shared::protocol::access::{Added, AddingRule, Additions, Content, Followed, Readers};
use berth_shared::protocol::message::{Consistency, Response};
use berth_shared::protocol::peer::Reply;
use berth_shared::protocol::tags::History;
use berth_shared::protocol::views::{Bookmark, VIEW_LOST, ViewId};
use berth_shared::seam::BootInstant;

use super::answering::Answering;
use super::{Address, Service, TOO_MANY_POLLS, refuse};
use crate::entity::access::{Access, Addition, Audience};
use crate::shard::reads::end_user::{EndUser, Present};
use crate::shard::reads::grounds::Grounds;
use crate::shard::reads::reader::{EntityState, Error};

/// An answer gets no further state for additions once it has so many bytes of them.
const ADDED_BYTES_MAX: usize = 256 * 1024;

/// The users for whom a gateway follows an entity.
pub(super) struct Watching {
    /// If it is set, no other principal is listed.
    only: Option<Vec<String>>,
    /// The additions that they had at the gateway's last read.
    wanted: Vec<Additions>,
}

impl Watching {
    pub(super) fn new(only: Option<Vec<&str>>, wanted: Vec<Additions>) -> Self {
        Self { only: only.map(|only| only.into_iter().map(str::to_owned).collect()), wanted }
    }

    fn readers(&self, users: &Audience, key: &EntityKey, grounds: &Grounds) -> Readers {
        let only: Option<Vec<_>> = self.only.as_ref().map(|only| only.iter().map(String::as_str).collect());
        users.list_among(key, grounds.own.as_deref(), &grounds.ancestors, only.as_deref())
    }

    fn added(&self, access: &Access, key: &EntityKey, grounds: &Grounds, read: Option<&EntityState>) -> Added {
        let rule = |addition: &Addition| AddingRule {
            readers: self.readers(addition.users(), key, grounds),
            fields: addition.state().to_vec(),
        };
        let rules = access.additions().iter().map(rule).collect();

        let mut states = Vec::new();
        let mut bytes = 0;
        for additions in &self.wanted {
            let Some(read) = read.filter(|_| bytes < ADDED_BYTES_MAX) else { break };
            let state = access.state_for(*additions, &read.state, read.state_version);
            bytes += state.len();
            states.push((*additions, String::from_utf8_lossy(&state).into_owned()));
        }
        Added { shown: access.shown_fields().to_vec(), rules, states }
    }
}

impl Service {
    /// Reads the shown fields of an entity, and which watchers may see them. A read in a view needs no user, and then has the whole
    /// state.
    pub(super) fn follow(
        &self,
        entity: Address<'_>,
        watching: Watching,
        view: Option<ViewId>,
        user: Option<EndUser>,
        deadline: BootInstant,
        reply: Reply,
    ) {
        if self.registry().get(entity.kind).is_none() {
            return self.refuse_kind(reply);
        }
        let Some((key, hosted)) = self.locate(entity) else { return self.refuse_unlocated(entity, reply) };
        let held = match view.map(|view| hosted.reader.held_view(view)) {
            Some(None) => return refuse(reply, Code::Internal, VIEW_LOST),
            None if user.is_none() => return refuse(reply, Code::InvalidRequest, "the request names no caller"),
            held => held.flatten(),
        };
        self.metrics.reads.increment();
        let answering = Answering::new(&hosted, &key, &self.owners);
        let cluster = self.cluster;
        // Until then, a gateway may not know additions, and its watches show only what every reader sees.
        let may_add = self.versions.committed.allows(ClusterVersion::FIELDS_BY_READER);
        self.spawn_until(deadline, async move {
            let reader = &answering.reader;
            let read = match held {
                Some(held) => reader.present_in(held, &key, user, deadline).await,
                None => reader.present(&key, Consistency::Linearizable, Duration::ZERO).await.map(|present| {
                    let judge = |mut user: EndUser| {
                        let grounds = user.grounds(reader, &key, &present);
                        (user, grounds)
                    };
                    let judged = user.map(judge);
                    (present, judged)
                }),
            };
            let (Present { version, state, ancestors, .. }, judged) = match read {
                Err(error) | Ok((_, Some((_, Grounds { gap: Some(error), .. })))) => {
                    return answering.current(reply, Err(error));
                }
                Ok(read) => read,
            };
            let adding = judged.as_ref().filter(|(user, _)| may_add && user.access.adds_fields());
            let added = adding.map(|(user, grounds)| watching.added(&user.access, &key, grounds, state.as_ref().ok()));
            let shown = state.map(|read| match &judged {
                Some((user, _)) => user.access.shown_at(read.state_version).state(&read.state),
                None => read.state,
            });
            let content = match &shown {
                Ok(shown) => Content::State(shown),
                Err(Error::NotFound | Error::Deleted) => Content::Nothing,
                Err(_) => Content::Unreadable,
            };
            let mut readers = judged.map_or_else(Readers::default, |(user, grounds)| {
                watching.readers(user.access.readers(), &key, &grounds)
            });
            let (joint, incarnation) = (std::mem::take(&mut readers.joint), reader.shard.seen().incarnation);
            let history = (incarnation > 0).then(|| History::of(cluster, incarnation));
            let followed = Followed { version, content, readers };
            let ancestry = key.has_parent().then(|| ancestors.digest(reader, key.kind()));
            let response = match (added.map(Box::new), history) {
                (Some(added), _) => Response::FollowedByReader { history, followed, joint, ancestry, added },
                _ if key.has_parent() || !joint.is_empty() => {
                    Response::FollowedWith { history, followed, joint, ancestry }
                }
                (None, Some(history)) => Response::FollowedIn(history, followed),
                (None, None) => Response::Followed(followed),
            };
            answering.send(reply, &response);
        });
    }

    /// A long poll for the changes of the family with this root. It takes no permit: a gateway bounds its polls, and they take
    /// the place of one for each entity.
    pub(super) fn poll_family(
        &self,
        entity: Address<'_>,
        after: Option<Bookmark>,
        wait: Duration,
        deadline: BootInstant,
        reply: Reply,
    ) {
        let Some((root, hosted)) = self.locate(entity) else { return self.refuse_unlocated(entity, reply) };
        let (answering, given_up) = (Answering::new(&hosted, &root, &self.owners), reply.given_up());
        self.spawn_until(deadline, async move {
            // Boxed, because each wrapper around it would otherwise double its size.
            let poll = Box::pin(answering.reader.poll_family(&root, after, wait));
            match given_up.run_until_cancelled(poll).await {
                Some(Ok(news)) => answering.send(reply, &Response::Family(news)),
                Some(Err(error)) => answering.current(reply, Err(error)),
                None => {}
            }
        });
    }

    /// A long poll for a watched child and the members of its ancestors. Only the gateways of 0.7.0 send it.
    pub(super) fn await_change(
        &self,
        entity: Address<'_>,
        version: Version,
        ancestry: u64,
        wait: Duration,
        deadline: BootInstant,
        reply: Reply,
    ) {
        let Some((key, hosted)) = self.locate(entity) else { return self.refuse_unlocated(entity, reply) };
        self.metrics.reads.increment();
        let Ok(place) = self.poll_permit(wait) else { return refuse(reply, Code::Overloaded, TOO_MANY_POLLS) };
        let (answering, given_up) = (Answering::new(&hosted, &key, &self.owners), reply.given_up());
        self.spawn_until(deadline, async move {
            let changed =
                given_up.run_until_cancelled(answering.reader.await_change(&key, version, ancestry, wait)).await;
            drop(place);
            match changed {
                Some(Ok(has_changed)) => answering.send(reply, &Response::Changed(has_changed)),
                Some(Err(error)) => answering.current(reply, Err(error)),
                None => {}
            }
        });
    }
}
