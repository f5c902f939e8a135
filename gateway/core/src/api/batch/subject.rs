//! The subject of a batch, by which it takes turns with others. Pure.

use berth_shared::key::EntityKey;
use memchr::memmem;

use super::items::{Chain, ENTITIES};
use crate::api::path::Resource;

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Subject {
    /// That of the first item.
    pub(super) kind: String,
    /// The first item's entity, if the last item is in its family too.
    pub(super) family: Option<EntityKey>,
    pub(super) chains: usize,
}

impl Subject {
    pub(super) fn of(chains: &[Chain]) -> Self {
        let items = || chains.iter().flatten();
        let ends = [items().next(), items().max_by_key(|item| item.place)];
        let [first, last] = ends.map(|item| Resource::parse(item?.request.uri().path()).ok());
        Self::between(first, last.as_ref(), chains.len())
    }

    /// Guesses the subject without parsing the batch, from the places at which its `text` has a path of an entity. A wrong guess only has
    /// the batch checked at another gate.
    pub(super) fn guess(text: &[u8]) -> Self {
        let path_at = |start: usize| {
            let length = memchr::memchr2(b'"', b'?', &text[start..])?;
            Resource::parse(std::str::from_utf8(&text[start..][..length]).ok()?).ok()
        };
        let first = memmem::find(text, ENTITIES.as_bytes()).and_then(path_at);
        let last = memmem::rfind(text, ENTITIES.as_bytes()).and_then(path_at);

        let is_one_chain =
            first.as_ref().and_then(entity).is_some_and(|key| Some(key) == last.as_ref().and_then(entity));
        let chains = if is_one_chain { 1 } else { memmem::find_iter(text, ENTITIES).count() };
        Self::between(first, last.as_ref(), chains)
    }

    fn between(first: Option<Resource<'_>>, last: Option<&Resource<'_>>, chains: usize) -> Self {
        match first {
            Some(Resource::Entity(key) | Resource::Command(key, _)) => {
                let is_one_family = last.and_then(entity).is_some_and(|other| other.hash64() == key.hash64());
                Self { kind: key.kind().to_owned(), family: is_one_family.then_some(key), chains }
            }
            Some(Resource::Listing(kind)) => Self { kind: kind.to_string(), family: None, chains },
            _ => Self { chains, ..Self::default() },
        }
    }
}

fn entity<'a>(resource: &'a Resource<'_>) -> Option<&'a EntityKey> {
    if let Resource::Entity(key) | Resource::Command(key, _) = resource { Some(key) } else { None }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::api::batch::{Sort, items};

    #[test]
    fn the_guess_is_right_for_usual_batches() {
        for paths in [
            &["cart/a/add", "cart/a/add", "cart/a/clear"][..],
            &["cart/a/add", "order/b/pay"],
            &["org/a/open", "org.issue/a/1/open", "org.issue/a/2/open"],
            &["cart?command=add", "cart?command=add"],
            &[],
        ] {
            let item = |path| json!({ "method": "POST", "path": format!("{ENTITIES}{path}") });
            let text = json!({ "requests": paths.iter().map(item).collect::<Vec<_>>() }).to_string().into();
            let chains = items::parse(Sort::Commands, &text, None).unwrap().chains;
            assert_eq!(Subject::guess(&text), Subject::of(&chains), "{paths:?}");
        }
    }
}
