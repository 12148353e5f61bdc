//! Takes the name of a child table out of a query's cache key, so that all children of a super table share their plans.

use model::schema::Table;
use model::{DatabaseId, Suid};

use crate::statement::StatementContext;
use sql_query::plan::template::PlanTemplate;
use sql_query::tables::PlanContext;
use sql_query::tables::names::{CatalogMatch, lookup_in_catalog};

/// The text that stands for the name in a cache key.
const PLACEHOLDER: &str = "\u{3}";

/// A word after FROM that the catalog does not know, and that may therefore name a child table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ChildName {
    database: DatabaseId,
    pub(super) name: String,
}

/// The names that a cached plan accepts in place of the placeholder.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ChildSlot {
    /// Only the name that it was built for, or none.
    Fixed(Option<ChildName>),
    /// That of any child of this super table.
    AnyOf(Suid),
}

impl ChildName {
    /// Replaces the name in `key` by a placeholder, if the key has only one FROM and no other use of the name.
    pub(super) fn extract(key: &mut String, context: &StatementContext) -> Option<Self> {
        let lower = key.to_ascii_lowercase();
        let is_word = |next: char| next.is_ascii_alphanumeric() || next == '_';
        let is_unique = |word: &str| lower.split(|next| !is_word(next)).filter(|other| *other == word).count() == 1;
        let written = lower.split_ascii_whitespace().skip_while(|word| *word != "from").nth(1)?.trim_end_matches(';');
        let parts: Vec<String> = written.split('.').map(str::to_owned).collect();
        let catalog = context.plane().catalog();
        let CatalogMatch::MayBeChild(database, name) =
            lookup_in_catalog(&catalog, &context.database, &parts, &context.search_path()).ok()?
        else {
            return None;
        };
        let database = catalog
            .database(&database)
            .filter(|_| is_unique("from") && is_unique(&name) && parts.last() == Some(&name))?
            .id;
        let end = written.as_ptr().addr() - lower.as_ptr().addr() + written.len();
        key.replace_range(end - name.len()..end, PLACEHOLDER);
        Some(Self { database, name })
    }

    /// Returns the super table of the child table with this name, if there is one.
    pub(super) async fn find_parent(
        &self,
        context: &StatementContext,
        planning: &PlanContext,
    ) -> model::Result<Option<Suid>> {
        let found =
            planning.lookup_plane(context.plane()).lookup(self.database, std::slice::from_ref(&self.name)).await?;
        Ok(if let [Some(Table::Child(child))] = &found[..] { Some(child.parent.suid) } else { None })
    }
}

impl ChildSlot {
    pub(super) fn new(child: Option<&ChildName>, template: &PlanTemplate) -> Self {
        child.and_then(|child| template.parent_of(&child.name)).map_or_else(|| Self::Fixed(child.cloned()), Self::AnyOf)
    }
}
