//! The other users who are to get the answer to a user's query. Each is checked in the view that is scanned, so a verdict holds for
//! exactly this answer.

use parking_lot::Mutex;

use berth_shared::seam::BootInstant;

use super::Error;
use crate::reads::end_user::EndUser;
use crate::reads::in_view::States;
use crate::reads::reader::Reader;
use crate::state::derived::View;

/// The users in the order of the request, with `None` for each that is refused.
#[derive(Debug)]
pub struct Viewers(Mutex<Vec<Option<EndUser>>>);

impl Viewers {
    /// Each user must have passed [`EndUser::for_selection`].
    pub fn new(users: Vec<Option<EndUser>>) -> Self {
        Self(Mutex::new(users))
    }

    /// The places of those that are refused so far.
    pub fn refused(&self) -> Vec<u32> {
        (0..).zip(&*self.0.lock()).filter(|(_, user)| user.is_none()).map(|(place, _)| place).collect()
    }

    /// Applies the rules on ancestors. Blocks.
    pub(super) fn check(&self, kind: &str, reader: &Reader, view: &View, until: BootInstant) -> Result<(), Error> {
        let (mut users, registry) = (self.0.lock(), reader.shard.newest_registry());
        users.iter_mut().flatten().for_each(|user| user.take_rules(&registry, kind));
        // All have the same selection, and so the same ancestor.
        let Some(user) = users.iter().flatten().find(|user| user.deciding_ancestor().is_some()) else { return Ok(()) };
        let (ancestor, readers) = (user.deciding_ancestor().cloned(), user.access.readers());
        let grounds =
            States::new(reader, view, until).of_ancestors(ancestor, &registry, readers)?.ok_or(Error::Late)?;
        for user in &mut *users {
            user.take_if(|user| !user.is_allowed_by(&grounds));
        }
        Ok(())
    }
}
