//! Tells which indexes and queries a kind's rules allow to a user. Pure.

use berth_types::access::User;
use berth_types::index::{Definition, TENANT, UPDATED};

use super::{Access, shown};

impl Access {
    /// True if [`Self::check_query`] can allow this index to some user.
    pub fn offers(&self, index: &Definition) -> bool {
        index.fields().all(|field| self.shows(field) || self.is_member_field(field))
    }

    /// Checks that a query reads only rows that `user` may see. Filtering its results would not be enough, because cursors hold
    /// the values of rows that were merely read. `own` are the leading fields of the index that the query fixes to the user's
    /// principal. The error is a sentence for the user.
    pub fn check_query(&self, user: User<'_>, index: &Definition, own: &[&str]) -> Result<(), String> {
        let proves = |field: &str| !user.is_anonymous() && own.contains(&field) && self.is_member_field(field);
        let is_allowed = self.readers.covers_kind(user) || index.fields().any(proves);
        if is_allowed && index.fields().all(|field| self.shows(field) || proves(field)) {
            return Ok(());
        }
        match index.fields().find(|field| is_allowed && !self.shows(field) && !proves(field)) {
            Some(field) if self.is_member_field(field) && !user.is_anonymous() => Err(format!(
                "the kind does not show the field {field}; leave it out, or use only where={field}:eq:{} for it",
                user.principal
            )),
            Some(_) => {
                Err("the index has fields that the kind does not show; leave them out of the request".to_owned())
            }
            None => Err(self.way_to_own(user, index)),
        }
    }

    /// Tells a user who may not read all entities how to find its own, in a query with the fields of `index`.
    pub fn way_to_own(&self, user: User<'_>, index: &Definition) -> String {
        let is_used = |field: &&String| index.position(field).is_some();
        // An index has at most one array field.
        let is_possible = |field: &&String| !field.contains("[]") || !index.fields().any(|used| used.contains("[]"));
        let field = self.own_fields.iter().find(is_used).or_else(|| self.own_fields.iter().find(is_possible));
        let way = match field {
            _ if user.is_anonymous() => "send a credential".to_owned(),
            Some(field) => {
                format!("add where={field}:eq:{} in place of any other condition on that field", user.principal)
            }
            None => "no index for this request can name their readers, so read each entity by its id".to_owned(),
        };
        format!("this caller may not read all entities of the kind; {way}")
    }

    /// True if the field of an index is a shown field, or lies below one.
    fn shows(&self, field: &str) -> bool {
        let path = field.replace("[]", "");
        field == UPDATED || field == TENANT || self.names.state.iter().any(|shown| shown::is_within(&path, shown))
    }

    /// True if the values of an index's field are principals who may read the entity.
    fn is_member_field(&self, field: &str) -> bool {
        let path = field.strip_suffix("[]").unwrap_or(field);
        self.readers.member_fields().any(|members| members == path)
    }
}
