//! Notices when the owner of a stream or topic sees other rows of its source than before. Results would then vanish, or
//! be shown to readers who were given only one tenant's.

use super::{Annotation, SourceQuery};
use crate::access::{Object, Permission, Privileges, TagCondition};
use crate::{Catalog, Suid};
use std::collections::BTreeSet;

impl Catalog {
    /// Returns a digest of the condition under which the owner of `reader` reads `source`. It is 0 without a condition,
    /// and `None` without access.
    #[must_use]
    pub fn digest_owner_condition(&self, reader: Suid, source: Suid) -> Option<u32> {
        let owner = self.access.owner(self.relation(reader)?.0.id, &Object::Relation(reader));
        let alternatives = match self.principal(owner).permission(
            Privileges::SELECT,
            self.relation(source)?.0.id,
            &Object::Relation(source),
        ) {
            Permission::Denied => return None,
            Permission::Full => Vec::new(),
            Permission::Conditional(TagCondition::Any(parts)) => parts,
            Permission::Conditional(other) => vec![other],
        };
        let encoded: BTreeSet<Vec<u8>> = alternatives.iter().filter_map(|part| postcard::to_vec(part).ok()).collect();
        encoded.iter().try_fold(0, |digest, bytes| murmur3::murmur3_32(&mut bytes.as_slice(), digest).ok())
    }

    /// Returns whether that condition differs from the one that `query` has recorded.
    #[must_use]
    pub fn has_new_condition(&self, reader: Suid, query: &SourceQuery, source: Suid) -> bool {
        query.annotation::<u32>(Annotation::OwnerCondition).is_some_and(|recorded| {
            self.digest_owner_condition(reader, source).is_some_and(|present| present != recorded)
        })
    }
}
