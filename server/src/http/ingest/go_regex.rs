//! Compiles the patterns of PromQL, which have Go's syntax.

use std::sync::LazyLock;

use model::{Result, error};
use regex::{Captures, Regex, RegexBuilder};

const REGEX_BYTES_MAX: usize = 4 << 20;
const ESCAPE: &str = r"\\(?:[pPx]\{[^}]*\}|[pP].|x..|[0-7]{1,3}|.)";
const NAMED_CLASS: &str = r"\[:\^?[a-z]+:\]";

/// The parts of a pattern that may need another spelling.
static TOKEN: LazyLock<Regex> = LazyLock::new(|| {
    let class = format!(r"\[(?<negation>\^?)(?<members>\]?(?:{NAMED_CLASS}|\\.|[^\]\\])*)\]");
    Regex::new(&format!(r"(?s)\\Q(?<quoted>.*?)(?:\\E|$)|{class}|{ESCAPE}|\{{(?:[0-9]+(?:,[0-9]*)?\}})?"))
        .expect("the pattern is valid")
});

/// A set, a range or a character between brackets.
static MEMBER: LazyLock<Regex> = LazyLock::new(|| {
    let set = format!(r"{NAMED_CLASS}|\\[dDsSwW]|\\[pP](?:\{{[^}}]*\}}|.)");
    Regex::new(&format!("(?s){set}|({ESCAPE}|.)-({ESCAPE}|.)|{ESCAPE}|.")).expect("the pattern is valid")
});

/// Compiles a pattern that must match a whole value.
pub(super) fn compile(pattern: &str) -> Result<Regex> {
    let translate_member = |member: &Captures<'_>| match member.get(1) {
        Some(first) => format!("{}-{}", translate_atom(first.as_str()), translate_atom(&member[2])),
        None => translate_atom(&member[0]),
    };
    let translated =
        TOKEN.replace_all(pattern, |token: &Captures<'_>| match (token.name("quoted"), token.name("members")) {
            (Some(text), _) => regex::escape(text.as_str()),
            (_, Some(members)) => {
                format!("[{}{}]", &token["negation"], MEMBER.replace_all(members.as_str(), translate_member))
            }
            _ => translate_atom(&token[0]),
        });
    let regex = RegexBuilder::new(&format!("^(?s:{translated})$")).octal(true).size_limit(REGEX_BYTES_MAX).build();
    regex.map_err(|fault| error!(InvalidParameterValue, "invalid regular expression: {fault}"))
}

/// Go's classes have only ASCII characters, and escaped punctuation always stands for itself.
fn translate_atom(atom: &str) -> String {
    match atom.as_bytes() {
        [_] => regex::escape(atom),
        [b'\\', letter] => {
            let negation = if letter.is_ascii_uppercase() { "^" } else { "" };
            match letter.to_ascii_lowercase() {
                b'd' => format!("[{negation}0-9]"),
                b's' => format!(r"[{negation}\t\n\f\r ]"),
                b'w' => format!("[{negation}0-9A-Za-z_]"),
                b'b' => format!("(?-u:{atom})"),
                other if other.is_ascii_alphanumeric() => atom.to_owned(),
                _ => regex::escape(&atom[1..]),
            }
        }
        _ => atom.replace("p{^", "P{").replace("P{^", "p{"),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn patterns_mean_what_they_do_in_go() {
        for (pattern, accepted, refused) in [
            ("/users/{id}", "/users/{id}", "/users/"),
            (r"[\w-.]+", "a-b.c", "a,b"),
            (r"\Qa.b\E+", "a.bb", "axb"),
            (r"\w{1,30}", "zurich", "zürich"),
            (r"\<none\>", "<none>", "none"),
            (r"[]a&&[~~]+", "]&[~", "b"),
            (r"[^\D0-3][[:alpha:]+--]{2}", "4a,", "3a,"),
            (r"\p{^Greek}\x{e9}\101\B.a{,2}", "xéAba{,2}", "λéAba{,2}"),
        ] {
            let regex = super::compile(pattern).unwrap();
            assert!(regex.is_match(accepted) && !regex.is_match(refused), "{pattern} became {regex}");
        }
    }
}
