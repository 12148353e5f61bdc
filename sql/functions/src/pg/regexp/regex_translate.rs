//! Translates PostgreSQL's regular expressions to the syntax of the `regex` crate, and caches the compiled patterns
//! across rows.
//!
//! Back references and lookaround are rejected, because the crate does not support them.

use std::cell::RefCell;
use std::rc::Rc;
use std::str::Chars;

use model::{Result, error, fail};
use regex::Regex;

use super::pattern::Pattern;

/// The number of compiled patterns that each thread caches.
const CACHE_SIZE: usize = 4;

thread_local! {
    static REGEX_CACHE: RefCell<Vec<(String, String, Rc<Pattern>)>> = const { RefCell::new(Vec::new()) };
}

/// Compiles `pattern` with the given flags, or returns it from the cache. The flags must not include `g`.
/// It is shared, because a clone of a `Regex` has to build its matcher again.
///
/// # Errors
///
/// 2201B for an invalid pattern, 22023 for an unknown flag, and 0A000 for an unsupported feature.
pub(crate) fn compile_regex(pattern: &str, flags: &str) -> Result<Rc<Pattern>> {
    REGEX_CACHE.with_borrow_mut(|known| {
        if let Some(at) =
            known.iter().position(|(known_pattern, known_flags, _)| known_pattern == pattern && known_flags == flags)
        {
            // Move the entry to the front, so that the least recently used one is evicted first.
            known[..=at].rotate_right(1);
            return Ok(Rc::clone(&known[0].2));
        }
        let translated = translate_pattern(pattern, flags)?;
        let regex = Regex::new(&translated).map(Pattern::new).map(Rc::new).map_err(|fault| {
            let fault = fault.to_string();
            let reason = fault.rsplit("error: ").next().unwrap_or_default().trim();
            error!(InvalidRegularExpression, "invalid regular expression: {reason}")
        })?;
        known.truncate(CACHE_SIZE - 1);
        known.insert(0, (pattern.to_owned(), flags.to_owned(), Rc::clone(&regex)));
        Ok(regex)
    })
}

/// The matching options set by the flags and by the embedded options at the start of a pattern.
#[derive(Clone, Copy, Default)]
struct RegexOptions {
    insensitive: bool,
    /// Whether `.` and `[^…]` are prevented from matching a newline.
    lines: bool,
    /// Whether `^` and `$` also match at newlines.
    anchors: bool,
    expanded: bool,
    literal: bool,
}

impl RegexOptions {
    fn set(&mut self, flags: &str) -> Result<()> {
        for flag in flags.chars() {
            match flag {
                'i' => self.insensitive = true,
                'c' => self.insensitive = false,
                'n' | 'm' => (self.lines, self.anchors) = (true, true),
                'p' => (self.lines, self.anchors) = (true, false),
                'w' => (self.lines, self.anchors) = (false, true),
                's' => (self.lines, self.anchors) = (false, false),
                'x' => self.expanded = true,
                't' => self.expanded = false,
                'q' => self.literal = true,
                'e' => {}
                'b' => fail!(FeatureNotSupported, "basic regular expressions (option \"b\") are not supported"),
                other => fail!(InvalidParameterValue, "invalid regular expression option: \"{other}\""),
            }
        }
        Ok(())
    }
}

fn translate_pattern(pattern: &str, flags: &str) -> Result<String> {
    let mut options = RegexOptions::default();
    options.set(flags)?;
    let mut pattern = pattern;
    if let Some(rest) = pattern.strip_prefix("***=") {
        (pattern, options.literal) = (rest, true);
    } else if !options.literal {
        pattern = pattern.strip_prefix("***:").unwrap_or(pattern);
        let embedded = pattern.strip_prefix("(?").and_then(|rest| rest.split_once(')'));
        if let Some((flags, rest)) = embedded
            && !flags.is_empty()
            && flags.bytes().all(|c| c.is_ascii_lowercase())
        {
            options.set(flags)?;
            pattern = rest;
        }
    }
    let mut out = String::from("(?");
    out.extend(options.insensitive.then_some('i'));
    out.extend(options.anchors.then_some('m'));
    out.push_str(if options.lines { "-s:" } else { "s:" });
    if options.literal {
        out.push_str(&regex::escape(pattern));
    } else {
        translate_body(pattern, options, &mut out)?;
    }
    out.push(')');
    Ok(out)
}

fn translate_body(pattern: &str, options: RegexOptions, out: &mut String) -> Result<()> {
    let mut chars = pattern.chars();
    while let Some(c) = chars.next() {
        let rest = chars.as_str();
        match c {
            '\\' => translate_escape(&mut chars, out)?,
            '[' if rest.starts_with("[:<:]]") || rest.starts_with("[:>:]]") => {
                out.push_str(if rest.starts_with("[:<") { r"\b{start}" } else { r"\b{end}" });
                chars = rest[6..].chars();
            }
            '[' => translate_bracket(&mut chars, options, out)?,
            '(' if ["?=", "?!", "?<"].iter().any(|start| rest.starts_with(start)) => {
                return Err(error!(FeatureNotSupported, "lookaround in regular expressions is not supported")
                    .with_hint(
                        "Match the surrounding text too, and capture the part that you need with parentheses.",
                    ));
            }
            '{' if !rest.starts_with(|c: char| c.is_ascii_digit()) => out.push_str(r"\{"),
            '#' if options.expanded => while chars.next().is_some_and(|c| c != '\n') {},
            c if options.expanded && c.is_whitespace() => {}
            c => out.push(c),
        }
    }
    Ok(())
}

fn next_if(chars: &mut Chars<'_>, accepts: impl Fn(char) -> bool) -> Option<char> {
    let next = chars.clone().next().filter(|c| accepts(*c))?;
    chars.next();
    Some(next)
}

/// Translates the escape sequence that follows a backslash.
fn translate_escape(chars: &mut Chars<'_>, out: &mut String) -> Result<()> {
    let Some(c) = chars.next() else {
        fail!(InvalidRegularExpression, "invalid regular expression: invalid escape \\ sequence")
    };
    match c {
        'A' => out.push_str(r"\A"),
        'Z' => out.push_str(r"\z"),
        'y' => out.push_str(r"\b"),
        'Y' => out.push_str(r"\B"),
        'm' => out.push_str(r"\b{start}"),
        'M' => out.push_str(r"\b{end}"),
        'd' => out.push_str("[0-9]"),
        'D' => out.push_str("[^0-9]"),
        's' | 'S' | 'w' | 'W' => out.extend(['\\', c]),
        '1'..='9' => {
            return Err(error!(FeatureNotSupported, "back references in regular expressions are not supported"));
        }
        c => push_literal(parse_character_escape(c, chars)?, out),
    }
    Ok(())
}

/// Returns the character that a character-entry escape such as `\n` or `\u00e9` represents.
fn parse_character_escape(c: char, chars: &mut Chars<'_>) -> Result<char> {
    let bad = || error!(InvalidRegularExpression, "invalid regular expression: invalid escape \\ sequence");
    let mut code = |digits: usize| {
        let mut hex = String::new();
        while hex.len() < digits
            && let Some(digit) = next_if(chars, |c| c.is_ascii_hexdigit())
        {
            hex.push(digit);
        }
        u32::from_str_radix(&hex, 16).ok().and_then(char::from_u32).ok_or_else(bad)
    };
    Ok(match c {
        'a' => '\x07',
        'b' => '\x08',
        'B' => '\\',
        'e' => '\x1b',
        'f' => '\x0c',
        'n' => '\n',
        'r' => '\r',
        't' => '\t',
        'v' => '\x0b',
        '0' => '\0',
        'u' => code(4)?,
        'U' => code(8)?,
        'x' => code(8)?,
        c if c.is_ascii_alphanumeric() => return Err(bad()),
        c => c,
    })
}

fn push_literal(c: char, out: &mut String) {
    out.push_str(&regex::escape(c.encode_utf8(&mut [0; 4])));
}

/// Translates a bracket expression. The opening `[` has already been consumed.
fn translate_bracket(chars: &mut Chars<'_>, options: RegexOptions, out: &mut String) -> Result<()> {
    let unbalanced = || error!(InvalidRegularExpression, "invalid regular expression: brackets [] not balanced");

    out.push('[');
    if next_if(chars, |c| c == '^').is_some() {
        out.push('^');
        if options.lines {
            out.push_str(r"\n");
        }
    }

    // In the first position, `]` and `-` are ordinary characters.
    let mut is_first = true;
    loop {
        let c = chars.next().ok_or_else(unbalanced)?;
        match c {
            ']' if !is_first => break,
            // A class such as `[:alpha:]`, or one character written as `[.a.]` or `[=a=]`.
            '[' if chars.as_str().starts_with([':', '.', '=']) => {
                let kind = chars.next().ok_or_else(unbalanced)?;
                let mut name = String::new();
                while !(name.ends_with(kind) && next_if(chars, |c| c == ']').is_some()) {
                    name.push(chars.next().ok_or_else(unbalanced)?);
                }
                name.pop();
                match translate_class(&name) {
                    Some(class) if kind == ':' => out.push_str(class),
                    _ if kind != ':' && name.chars().count() == 1 => name.chars().for_each(|c| push_literal(c, out)),
                    _ => fail!(InvalidRegularExpression, "invalid regular expression: invalid character class"),
                }
            }
            '\\' => match chars.next().ok_or_else(unbalanced)? {
                'd' => out.push_str("0-9"),
                c @ ('s' | 'w' | 'S' | 'W' | 'D') => out.extend(['\\', c]),
                c => push_literal(parse_character_escape(c, chars)?, out),
            },
            // A hyphen between two characters forms a range.
            '-' if !is_first && !chars.as_str().starts_with(']') => out.push('-'),
            c => push_literal(c, out),
        }
        is_first = false;
    }

    out.push(']');
    Ok(())
}

/// Returns the `regex` crate's equivalent of the POSIX character class `[:name:]`, or `None` if the name is unknown.
fn translate_class(name: &str) -> Option<&'static str> {
    Some(match name {
        "alpha" => r"\p{Alphabetic}",
        "alnum" => r"\p{Alphabetic}\p{Nd}",
        "upper" => r"\p{Uppercase}",
        "lower" => r"\p{Lowercase}",
        "digit" => "0-9",
        "space" => r"\s",
        "word" => r"\w",
        "punct" => "[:punct:]",
        "blank" => "[:blank:]",
        "cntrl" => "[:cntrl:]",
        "graph" => "[:graph:]",
        "print" => "[:print:]",
        "xdigit" => "[:xdigit:]",
        "ascii" => "[:ascii:]",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_as_in_postgres() {
        // The expected values come from PostgreSQL 15.
        for (text, pattern, flags, expected) in [
            ("a\nb", "a.b", "", true),
            ("a\nb", "a.b", "n", false),
            ("a\nb", "a$", "", false),
            ("a\nb", "a$", "n", true),
            ("a\nb", "(?w)a$", "", true),
            ("a\nb", "(?p)a[^x]b", "", false),
            ("a.b", "***=a.b", "", true),
            ("axb", "***=a.b", "", false),
            ("AB", "(?i)ab", "", true),
            ("ab", r"\mab\M", "", true),
            ("\\", r"\B", "", true),
            ("a{b", "a{b", "", true),
            ("a-b", r"^[\w-]+$", "", true),
            ("a]", "^[]a]+$", "", true),
            ("a\\b", r"^[\\ab]+$", "", true),
            ("a&&~[", "^[a&&~[]+$", "", true),
            ("é", "^[[:alpha:]]$", "", true),
            ("٣", r"\d", "", false),
            ("ab", "a b # both", "x", true),
            ("$", r"^\$$", "", true),
            ("a/b", r"a\/b", "", true),
            ("word", "[[:<:]]word[[:>:]]", "", true),
            ("\u{e9}", r"\u00e9", "", true),
        ] {
            let regex = compile_regex(pattern, flags).unwrap_or_else(|fault| panic!("{pattern}: {fault}"));
            assert_eq!(regex.is_match(text).unwrap(), expected, "{text:?} ~ {pattern} {flags}");
        }
        for (pattern, flags) in
            [("(", ""), ("*a", ""), ("[a", ""), ("[[:foo:]]", ""), ("a\\", ""), ("a", "z"), (r"(a)\1", "")]
        {
            assert!(compile_regex(pattern, flags).is_err(), "{pattern} {flags}");
        }
    }
}
