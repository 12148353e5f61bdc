//! Searches with regular expressions that can be stopped. A search can take a step for each pair of a byte of the text
//! and a state of the pattern, and the `regex` crate does all of them in one call.

use datafusion::common::Result;
use regex::Regex;
use regex_automata::Input;
use regex_automata::hybrid::dfa::DFA;

use sql_context::memory::query_context::check_cancelled;

/// A search is long if the lengths of its text and its pattern have a larger product.
const SHORT_SEARCH_STEPS_MAX: usize = 1 << 24;

/// Returns whether `regex` matches any part of `text`.
pub(super) fn is_match(regex: &Regex, text: &str) -> Result<bool> {
    Ok(search_in_steps(regex, text)?.unwrap_or_else(|| regex.is_match(text)))
}

/// Returns whether a search for the groups of a match is worth starting. One that finds nothing takes longest.
pub(super) fn may_match(regex: &Regex, text: &str) -> Result<bool> {
    Ok(search_in_steps(regex, text)?.unwrap_or(true))
}

/// Runs the automaton of a long search byte by byte. Returns `None` for a short search, or if the automaton cannot
/// decide, as at a word boundary beside a letter outside ASCII.
fn search_in_steps(regex: &Regex, text: &str) -> Result<Option<bool>> {
    if text.len().saturating_mul(regex.as_str().len()) <= SHORT_SEARCH_STEPS_MAX {
        return Ok(None);
    }
    let config = DFA::config().skip_cache_capacity_check(true).unicode_word_boundary(true);
    let Ok(automaton) = DFA::builder().configure(config).build(regex.as_str()) else { return Ok(None) };
    let mut cache = automaton.create_cache();
    let Ok(mut state) = automaton.start_state_forward(&mut cache, &Input::new(text)) else { return Ok(None) };

    for bytes in text.as_bytes().chunks(256) {
        check_cancelled()?;
        for byte in bytes {
            match automaton.next_state(&mut cache, state, *byte) {
                Ok(next) if next.is_match() || next.is_dead() => return Ok(Some(next.is_match())),
                Ok(next) if !next.is_quit() => state = next,
                _ => return Ok(None),
            }
        }
    }
    Ok(automaton.next_eoi_state(&mut cache, state).ok().map(|last| last.is_match()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_search_agrees_with_the_library() {
        let text = format!("{}xyz", "ab ".repeat(20_000));
        for pattern in ["xyz$", "^ab", "^b", "abx", "z", r"\bxyz\b", r"\byz", "(?i)B X"] {
            let regex = Regex::new(&format!("{pattern}{}", "(?:)".repeat(100))).unwrap();
            assert_eq!(search_in_steps(&regex, &text).unwrap(), Some(regex.is_match(&text)), "{pattern}");
        }
    }
}
