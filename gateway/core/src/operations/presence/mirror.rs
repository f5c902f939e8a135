//! A gateway's copy of what the owner has merged for one entity, in the form in which clients get it. It hides changes of the
//! owner: members stay while their gateways repeat them, and no broadcast comes twice. Pure.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use berth_shared::protocol::presence::{
    BROADCAST_LIFE, BROADCASTS_MAX, Broadcast, Changes, GRACE, Listed, MemberId, News, Position, Roster, Source,
};
use berth_shared::seam::BootInstant;
use serde_json::Value;

/// Time for which a source's last serial is remembered. It far exceeds the attempts of one message.
const SERIAL_LIFE: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(super) struct Mirror {
    /// `None` before the owner's first answer.
    position: Option<Position>,
    /// The JSON of each member.
    list: Roster<String>,
    /// The members of `list` that the present owner has not named yet, each with the end of its grace.
    doubted: BTreeMap<MemberId, BootInstant>,
    /// Oldest first, each with its expiry. The last one has the number `broadcast_count`.
    broadcasts: VecDeque<(BootInstant, Arc<Broadcast>)>,
    broadcast_count: u64,
    /// The last serial of each source, and when to forget it.
    serials: BTreeMap<Source, (u64, BootInstant)>,
}

/// What a client was told of the list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Seen {
    position: u64,
    unlisted: u32,
}

impl Mirror {
    pub(super) fn position(&self) -> Option<Position> {
        self.position
    }

    pub(super) fn broadcast_count(&self) -> u64 {
        self.broadcast_count
    }

    /// The time at which [`Self::expire`] has a member to remove.
    pub(super) fn next_expiry(&self) -> Option<BootInstant> {
        self.doubted.values().min().copied()
    }

    /// Takes the answer to a poll, and returns whether the owner has begun anew.
    pub(super) fn apply(
        &mut self,
        News { position, is_whole, listed, gone, broadcasts }: News,
        now: BootInstant,
    ) -> bool {
        let is_anew = self.position.replace(position).is_none_or(|old| old.epoch != position.epoch);
        if is_whole {
            let named: BTreeSet<MemberId> = listed.iter().map(|listed| listed.member).collect();
            for member in self.list.members().filter(|member| !named.contains(member)) {
                self.doubted.entry(member).or_insert(if is_anew { now + GRACE } else { now });
            }
        }
        self.doubted.extend(gone.into_iter().map(|member| (member, now)));
        for Listed { member, user, value } in listed {
            self.doubted.remove(&member);
            self.list
                .set(member, format!(r#"{{"key":{},"user":{},"value":{value}}}"#, key_of(member), Value::from(user)));
        }
        for broadcast in broadcasts {
            if self.serials.get(&broadcast.source).is_none_or(|(last, _)| broadcast.serial > *last) {
                self.serials.insert(broadcast.source, (broadcast.serial, now + SERIAL_LIFE));
                self.broadcast_count += 1;
                self.broadcasts.push_back((now + BROADCAST_LIFE, Arc::new(broadcast)));
            }
        }
        self.expire(now);
        is_anew
    }

    pub(super) fn expire(&mut self, now: BootInstant) {
        for (member, _) in self.doubted.extract_if(.., |_, until| *until <= now) {
            self.list.remove(member);
        }
        let expired = self.broadcasts.partition_point(|(expiry, _)| *expiry <= now);
        self.broadcasts.drain(..expired.max(self.broadcasts.len().saturating_sub(BROADCASTS_MAX)));
        self.serials.retain(|_, (_, expiry)| *expiry > now);
    }

    /// The JSON of what a client lacks of the list, without its own entry. `None` if that is nothing.
    pub(super) fn others(&self, own: MemberId, seen: &mut Option<Seen>) -> Option<String> {
        let now = Seen { position: self.list.position(), unlisted: self.position?.unlisted };
        let before = seen.replace(now);
        if before == Some(now) {
            return None;
        }
        let Changes { is_whole, set, gone } = self.list.since(before.map(|before| before.position));
        let set: Vec<&str> = set.into_iter().filter(|(member, _)| *member != own).map(|(_, json)| &**json).collect();
        let gone: Vec<String> = gone.into_iter().filter(|member| *member != own).map(key_of).collect();
        let is_news =
            is_whole || !set.is_empty() || !gone.is_empty() || before.is_some_and(|it| it.unlisted != now.unlisted);
        is_news.then(|| others_json(is_whole, &set.join(","), &gone.join(","), now.unlisted))
    }

    /// The next broadcast of another member for a client that has dealt with `count` of them.
    pub(super) fn next_broadcast(&self, own: MemberId, count: &mut u64, now: BootInstant) -> Option<Arc<Broadcast>> {
        let mut numbered = (self.broadcast_count + 1 - self.broadcasts.len() as u64..).zip(&self.broadcasts);
        let next = numbered.find(|(number, (expiry, it))| *number > *count && *expiry > now && it.member != own);
        *count = next.map_or(self.broadcast_count, |(number, _)| number);
        next.map(|(_, (_, broadcast))| broadcast.clone())
    }
}

pub(super) fn others_json(is_whole: bool, set: &str, gone: &str, unlisted: u32) -> String {
    let reset = if is_whole { r#""reset":true,"# } else { "" };
    format!(r#"{{{reset}"set":[{set}],"gone":[{gone}],"more":{unlisted}}}"#)
}

/// A JSON string.
fn key_of(member: MemberId) -> String {
    let number = member.0.iter().fold(0_u128, |number, byte| number << 8 | u128::from(*byte));
    format!("\"{number:024x}\"")
}
