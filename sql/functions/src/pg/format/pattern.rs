//! Parses date and time patterns such as `YYYY-MM-DD`. Also contains the helpers that numeric patterns share with them.

pub(super) const WEEKDAY_NAMES: [&str; 7] =
    ["Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday", "Sunday"];

/// The keywords of a date and time pattern. A keyword is listed before any keyword that is a prefix of it.
#[rustfmt::skip]
const KEYWORDS: &[&str] = &[
    "A.D.", "A.M.", "AD", "AM", "B.C.", "BC", "CC", "DAY", "DDD", "DD", "DY", "D", "FF1", "FF2", "FF3", "FF4", "FF5",
    "FF6", "FX", "HH24", "HH12", "HH", "IDDD", "ID", "IW", "IYYY", "IYY", "IY", "I", "J", "MI", "MM", "MONTH", "MON",
    "MS", "NS", "OF", "P.M.", "PM", "Q", "RM", "SSSSS", "SSSS", "SS", "TZH", "TZM", "TZ", "US", "WW", "W", "Y,YYY",
    "YYYY", "YYY", "YY", "Y",
];

/// One element of a parsed date and time pattern.
pub(super) enum Element {
    Keyword(Keyword),
    /// A space or a punctuation mark outside quotes.
    Separator(char),
    Literal(char),
}

/// The letter case in which a keyword was written, which determines the case of its output.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum LetterCase {
    Upper,
    Capitalized,
    Lower,
}

/// A keyword of a pattern, with its modifiers.
pub(super) struct Keyword {
    /// The keyword as listed in [`KEYWORDS`].
    pub(super) name: &'static str,
    pub(super) case: LetterCase,
    /// Whether the field is printed without leading zeros or trailing spaces. Set by the prefix `FM`, as in `FMDD`, or
    /// by the prefix `TM` before `MONTH` or `DAY`.
    pub(super) compact: bool,
    /// The case of the ordinal suffix, if `TH` or `th` follows the keyword.
    pub(super) ordinal: Option<LetterCase>,
}

impl Keyword {
    /// Returns the number of digits of a keyword for fractional seconds, such as 3 for `MS` or 2 for `FF2`. Returns
    /// `None` for other keywords.
    pub(super) fn fraction_digits(&self) -> Option<u32> {
        match self.name.as_bytes() {
            b"MS" => Some(3),
            b"US" => Some(6),
            b"NS" => Some(9),
            [b'F', b'F', digit] => Some((digit - b'0').into()),
            _ => None,
        }
    }
}

/// Splits a date and time format such as `YYYY-MM-DD` into keywords, separators and literal characters. `NS`
/// (nanoseconds) is a keyword only if `tdengine` is set.
pub(super) fn parse(mut text: &str, tdengine: bool) -> Vec<Element> {
    let mut elements = Vec::new();
    // Nobody sees the result of a statement that has ended.
    while !text.is_empty() && (elements.len() < 256 || sql_context::memory::query_context::check_cancelled().is_ok()) {
        let prefix = ["FM", "TM"].into_iter().find(|prefix| take_keyword(&mut text, prefix).is_some());
        let mut known = KEYWORDS.iter().filter(|name| tdengine || **name != "NS");
        if let Some((name, case)) = known.find_map(|name| Some((*name, take_keyword(&mut text, name)?))) {
            let ordinal = take_keyword(&mut text, "TH");
            let compact = prefix == Some("FM") || prefix.is_some() && matches!(name, "MONTH" | "DAY");
            text = text.strip_prefix("SP").filter(|_| ordinal.is_none()).unwrap_or(text);
            elements.push(Element::Keyword(Keyword { name, case, compact, ordinal }));
        } else {
            let quoted = text.starts_with('"');
            let element = |c| if !quoted && is_separator(c) { Element::Separator(c) } else { Element::Literal(c) };
            elements.extend(take_literal(&mut text).chars().map(element));
        }
    }
    elements
}

/// Returns whether `c` separates fields in a pattern: punctuation or white space.
pub(super) fn is_separator(c: char) -> bool {
    c.is_ascii_punctuation() || c.is_ascii_whitespace()
}

fn take_keyword(text: &mut &str, name: &str) -> Option<LetterCase> {
    let (written, rest) =
        text.split_at_checked(name.len()).filter(|(written, _)| written.eq_ignore_ascii_case(name))?;
    let case = match written {
        _ if written == name => LetterCase::Upper,
        "Month" | "Mon" | "Day" | "Dy" => LetterCase::Capitalized,
        _ if written.contains(char::is_uppercase) => return None,
        _ => LetterCase::Lower,
    };
    *text = rest;
    Some(case)
}

/// Removes one character or one quoted string from the front of a pattern, and returns the literal text it represents.
pub(crate) fn take_literal(text: &mut &str) -> String {
    let mut literal = String::new();
    let mut chars = text.chars();
    match chars.next() {
        Some('"') => {
            while let Some(c) = chars.next().filter(|c| *c != '"') {
                literal.push(if c == '\\' { chars.next().unwrap_or(c) } else { c });
            }
        }
        Some('\\') if chars.as_str().starts_with('"') => literal.extend(chars.next()),
        other => literal.extend(other),
    }
    *text = chars.as_str();
    literal
}

/// Returns the English ordinal suffix for a text that ends in a number, or an empty string for any other text.
pub(crate) fn ordinal_suffix(text: &[u8], upper: bool) -> &'static str {
    let suffixes = match text {
        [.., b'1', b'0'..=b'9'] | [.., b'0' | b'4'..=b'9'] => ["th", "TH"],
        [.., b'1'] => ["st", "ST"],
        [.., b'2'] => ["nd", "ND"],
        [.., b'3'] => ["rd", "RD"],
        _ => return "",
    };
    suffixes[usize::from(upper)]
}

/// Returns a number below 4000 in Roman numerals.
pub(crate) fn roman_numeral(mut number: usize) -> String {
    #[rustfmt::skip]
    const LETTERS: [(usize, &str); 13] = [
        (1000, "M"), (900, "CM"), (500, "D"), (400, "CD"), (100, "C"), (90, "XC"), (50, "L"), (40, "XL"), (10, "X"),
        (9, "IX"), (5, "V"), (4, "IV"), (1, "I"),
    ];
    let mut out = String::new();
    for (value, letters) in LETTERS {
        out.push_str(&letters.repeat(number / value));
        number %= value;
    }
    out
}

/// Returns the seconds of local time for which a pattern prints the same, or `None` if it prints fractions.
pub(crate) fn find_resolution(pattern: &str) -> Option<i64> {
    parse(pattern, true).iter().chain(&parse(pattern, false)).try_fold(86_400, |finest, element| {
        let Element::Keyword(keyword) = element else { return Some(finest) };
        Some(finest.min(match keyword.name {
            _ if keyword.fraction_digits().is_some() => return None,
            "SS" | "SSSS" | "SSSSS" => 1,
            "MI" => 60,
            "HH" | "HH12" | "HH24" | "AM" | "PM" | "A.M." | "P.M." => 3600,
            _ => finest,
        }))
    })
}
