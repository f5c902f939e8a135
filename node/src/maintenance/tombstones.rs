//! Names the settings that keep the tombstones of a kind for longer than it declares. Pure.

use berth_shared::process::config::HumanDuration;

use crate::config::Config;
use crate::entity::erased::Kind;

/// The warning for the kind's author, if it needs one.
pub(crate) fn lengthening(kind: &dyn Kind, config: &Config) -> Option<String> {
    let declared = HumanDuration(kind.forget_after().filter(|_| !kind.name().starts_with("berth-"))?);
    let is_in_feed = config.feed.kinds.iter().any(|named| named == "*" || named == kind.name());

    let mut settings = vec![("shard.key_lifetime", config.shard.key_lifetime)];
    settings.extend(is_in_feed.then_some(("feed.keep", config.feed.keep)));
    settings.retain(|(_, time)| *time > declared);

    let longest = settings.iter().map(|(_, time)| time).max()?;
    let causes: Vec<_> = settings.iter().map(|(name, time)| format!("{name} is {time}")).collect();
    let member = if kind.script().is_some() { "`forgetAfter`" } else { "FORGET_AFTER" };
    Some(format!("{member} is {declared}, but deleted entities stay for {longest}, because {}", causes.join(" and ")))
}
