//! Recognizes the patterns for which the `regex` crate finds the same match and the same groups as PostgreSQL. A
//! pattern that is not recognized is only slower.

use regex_syntax::hir::{Class, ClassUnicode, ClassUnicodeRange, Hir, HirKind};

/// Returns whether a pattern only repeats single characters, as `^(.*)-(\d+)` does. If its quantifiers are all greedy
/// or all non-greedy, the first choice for one of them never keeps a later one from reaching its preferred end.
pub(super) fn repeats_only_characters(pattern: &Hir) -> bool {
    match pattern.kind() {
        HirKind::Alternation(_) => false,
        HirKind::Repetition(repetition) => match repetition.sub.kind() {
            HirKind::Literal(literal) => str::from_utf8(&literal.0).is_ok_and(|text| text.chars().count() == 1),
            other => matches!(other, HirKind::Class(_)),
        },
        other => other.subs().iter().all(repeats_only_characters),
    }
}

/// Returns whether the text decides every choice of a greedy pattern, as in `\d+(\.\d+)?`, so that there is only one
/// way to go on. `following` has the characters with which the rest of the match can start.
pub(super) fn is_deterministic(pattern: &Hir, following: &ClassUnicode) -> bool {
    match pattern.kind() {
        HirKind::Concat(items) => {
            let mut following = following.clone();
            items.iter().rev().all(|item| {
                let is_decided = is_deterministic(item, &following);
                if !can_be_empty(item) {
                    following = ClassUnicode::empty();
                }
                following.union(&find_first_characters(item));
                is_decided
            })
        }
        HirKind::Repetition(repetition) => {
            let item = &repetition.sub;
            let mut next = find_first_characters(item);
            let has_clear_end = Some(repetition.min) == repetition.max || are_disjoint(&next, following);
            let is_repeated = repetition.max != Some(1);
            // PostgreSQL forgets a group that the last repetition does not use.
            let groups = item.properties().explicit_captures_len();
            let keeps_old_groups = is_repeated && item.properties().static_explicit_captures_len() != Some(groups);
            if !is_repeated {
                next = ClassUnicode::empty();
            }
            next.union(following);
            has_clear_end && !keeps_old_groups && !can_be_empty(item) && is_deterministic(item, &next)
        }
        HirKind::Alternation(branches) => {
            let mut taken = ClassUnicode::empty();
            are_distinct_words(branches)
                || branches.iter().all(|branch| {
                    let first = find_first_characters(branch);
                    let is_distinct = are_disjoint(&first, &taken);
                    taken.union(&first);
                    is_distinct && !can_be_empty(branch) && is_deterministic(branch, following)
                })
        }
        other => other.subs().iter().all(|item| is_deterministic(item, following)),
    }
}

/// Returns whether all branches are literals, and none is the beginning of another.
fn are_distinct_words(branches: &[Hir]) -> bool {
    let words =
        branches.iter().map(|branch| if let HirKind::Literal(word) = branch.kind() { Some(&word.0) } else { None });
    words.collect::<Option<Vec<_>>>().is_some_and(|mut words| {
        words.sort();
        words.array_windows().all(|[word, next]| !next.starts_with(word))
    })
}

/// Returns the characters with which a match can start.
fn find_first_characters(pattern: &Hir) -> ClassUnicode {
    match pattern.kind() {
        HirKind::Class(Class::Unicode(class)) => class.clone(),
        HirKind::Class(Class::Bytes(_)) => ClassUnicode::new([ClassUnicodeRange::new('\0', char::MAX)]),
        HirKind::Literal(literal) => {
            let first = String::from_utf8_lossy(&literal.0).chars().next();
            ClassUnicode::new(first.map(|first| ClassUnicodeRange::new(first, first)))
        }
        other => {
            let mut first = ClassUnicode::empty();
            for item in other.subs() {
                first.union(&find_first_characters(item));
                if matches!(other, HirKind::Concat(_)) && !can_be_empty(item) {
                    break;
                }
            }
            first
        }
    }
}

fn can_be_empty(pattern: &Hir) -> bool {
    pattern.properties().minimum_len().is_none_or(|length| length == 0)
}

fn are_disjoint(left: &ClassUnicode, right: &ClassUnicode) -> bool {
    let mut common = left.clone();
    common.intersect(right);
    common.ranges().is_empty()
}
