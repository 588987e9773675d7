//! This module names an entity by its kind and its id, and finds the row that holds its version.
//!
//! Release 0.1 knows no kinds, and names a row by the id alone. It can run beside this release, or return in a
//! rollback. So an entity has one of two rows:
//!
//! - The *plain row* is named by the id, and both releases count in it. It belongs to the kind that inherits the
//!   consumer's versions, or else to the first kind that uses the id.
//! - Each further kind with that id has a *qualified row*, which release 0.1 does not see.

use std::fmt::Display;

use uuid::Uuid;

use super::error::VersionWithoutKind;
use crate::{
    message::row::MAX_KEY,
    name,
    store::{VersionRow, VersionTarget},
};

/// Separates the id from the kind in the name of a qualified row. An id cannot contain it.
const SEPARATOR: char = '\u{1f}';

/// An entity for [`Context::is_next`](crate::Context::is_next): a kind and an id, such as `("product", 7)`.
///
/// The kind has 1 to 64 ASCII letters, digits, `-` and `_`. It is stored, so it must not change. The id has 1 to 255
/// bytes. Each kind counts its own versions, so product 7 and customer 7 are two entities.
#[diagnostic::on_unimplemented(
    message = "an entity needs a kind beside its id",
    label = "write `(\"product\", id)`, with the kind of this entity",
    note = "if the consumer has stored versions without a kind, also add `.inherit_versions(\"product\")` to its `handlers![..]`"
)]
pub trait Entity {
    /// Returns the kind and the id.
    #[doc(hidden)]
    fn into_kind_and_id(self) -> (&'static str, String);
}

#[diagnostic::do_not_recommend]
impl<Id: Display> Entity for (&'static str, Id) {
    fn into_kind_and_id(self) -> (&'static str, String) {
        (self.0, self.1.to_string())
    }
}

/// How a consumer keeps the versions of entities.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum VersionScope {
    /// Each instance gets every event. With a stored version, the first instance would make the others drop the event.
    EveryInstance,
    Consumer {
        /// The kind to which the stored versions without a kind belong.
        heir: Option<&'static str>,
    },
}

impl VersionScope {
    pub(crate) const TEST: Self = Self::Consumer { heir: None };
}

/// The names of the two rows in which an entity's version can be.
#[derive(Debug)]
pub(super) struct EntityRows {
    pub(super) kind: &'static str,
    plain: String,
    qualified: String,
}

/// What a consumer has applied of an entity.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Applied {
    /// The last version, or 0 if there is none.
    pub(super) version: u64,
    pub(super) target: VersionTarget,
}

impl EntityRows {
    /// Checks the entity. The error does not quote the id, which is a part of a payload.
    pub(super) fn of(entity: impl Entity) -> Result<Self, String> {
        let (kind, id) = entity.into_kind_and_id();
        name::check(kind).map_err(|why| format!("its kind's {why}"))?;
        if id.is_empty() || id.len() > MAX_KEY {
            return Err(format!(
                "its id must have 1 to {MAX_KEY} bytes, and has {}",
                id.len()
            ));
        }
        if id.contains(SEPARATOR) {
            return Err("its id must not contain the control character U+001F".to_owned());
        }
        // The id comes first, so that the two rows are neighbours. MySQL locks the gap of a row that is missing.
        let mut qualified = format!("{id}{SEPARATOR}{kind}");
        if qualified.len() > MAX_KEY {
            let digest = Uuid::new_v5(&Uuid::NAMESPACE_OID, qualified.as_bytes());
            qualified = format!("{SEPARATOR}{digest}");
        }
        Ok(Self {
            kind,
            plain: id,
            qualified,
        })
    }

    pub(super) fn names(&self) -> [&str; 2] {
        [&self.plain, &self.qualified]
    }

    /// Finds the entity's version in the `stored` rows. `heir` is the kind that inherits versions without a kind.
    pub(super) fn applied(
        self,
        stored: &[VersionRow],
        heir: Option<&str>,
    ) -> Result<Applied, VersionWithoutKind> {
        let find = |name: &str| stored.iter().find(|row| row.name == name);
        let plain_row = find(&self.plain);
        let plain = match plain_row {
            Some(row) => self.version_in_plain(row, heir)?,
            None => None,
        };
        let qualified = find(&self.qualified).map(|row| row.version);
        let is_plain_free = plain_row.is_none() && heir.is_none_or(|heir| heir == self.kind);
        let target = match (plain, qualified) {
            (Some(_), _) => VersionTarget::Existing(self.plain),
            (None, Some(_)) => VersionTarget::Existing(self.qualified),
            (None, None) if is_plain_free => VersionTarget::New(self.plain),
            (None, None) => VersionTarget::New(self.qualified),
        };
        Ok(Applied {
            version: plain.max(qualified).unwrap_or(0),
            target,
        })
    }

    /// Returns the entity's version in its id's plain row, or `None` if the row belongs to another kind.
    fn version_in_plain(
        &self,
        row: &VersionRow,
        heir: Option<&str>,
    ) -> Result<Option<u64>, VersionWithoutKind> {
        let own = match &row.of_kind {
            Some(owner) if owner.kind != self.kind => return Ok(None),
            owner => owner.as_ref().map(|owner| owner.version),
        };
        if own == Some(row.version) {
            return Ok(own);
        }
        // Release 0.1 has written the row last, for an entity of any kind.
        match heir {
            Some(heir) if heir == self.kind => Ok(Some(row.version)),
            Some(_) => Ok(own),
            None => Err(VersionWithoutKind { kind: self.kind }),
        }
    }
}
