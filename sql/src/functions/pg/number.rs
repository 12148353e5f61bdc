//! Numbers by the patterns of `to_char`.

use datafusion::common::Result;

use crate::error::to_datafusion;

/// What a numeric pattern says.
#[derive(Default)]
struct Pattern {
    /// What stands before the first place.
    prefix: Vec<Place>,
    /// Places before the point, from left: `9`, `0`, `,`, and literal text.
    whole: Vec<Place>,
    /// Places after the point.
    fraction: Vec<Place>,
    point: bool,
    fill: bool,
    sign: Sign,
    ordinal: Option<bool>,
    shift: u32,
    roman: bool,
}

enum Place {
    Nine,
    Zero,
    Comma,
    Text(String),
    /// `MI`, `SG` and `PL`: what stands there for a negative number, and for others.
    Sign(&'static str, &'static str),
}

impl Place {
    /// What it prints if it is none of the number's own.
    fn mark(&self, negative: bool, fill: bool) -> &str {
        let mark = match self {
            Self::Text(text) => text.as_str(),
            Self::Sign(minus, _) if negative => minus,
            Self::Sign(_, plus) => plus,
            _ => "",
        };
        if fill && matches!(self, Self::Sign(..)) { mark.trim() } else { mark }
    }
}

#[derive(Default, PartialEq)]
enum Sign {
    /// A minus before the first digit, or a space.
    #[default]
    Plain,
    /// `S` before: plus or minus at the number.
    First,
    /// `S` after.
    Last,
    /// `MI` or `SG` somewhere: no other sign.
    Apart,
    /// `PR`: angle brackets.
    Angles,
}

fn parse(pattern: &str) -> Result<Pattern> {
    let mut of = Pattern::default();
    let mut rest = pattern;
    let mut seen = false;
    while let Some(c) = rest.chars().next() {
        let two = rest.get(..2).unwrap_or("").to_ascii_uppercase();
        let mut length = c.len_utf8();
        let mut place = None;
        match two.as_str() {
            "FM" => (of.fill, length) = (true, 2),
            "TH" => (of.ordinal, length) = (Some(rest.starts_with('T')), 2),
            "MI" => (of.sign, length, place) = (Sign::Apart, 2, Some(Place::Sign("-", " "))),
            "SG" => (of.sign, length, place) = (Sign::Apart, 2, Some(Place::Sign("-", "+"))),
            "PL" => (length, place) = (2, Some(Place::Sign(" ", "+"))),
            "RN" => (of.roman, length) = (true, 2),
            "PR" => (of.sign, length) = (Sign::Angles, 2),
            "EE" => {
                return Err(to_datafusion(model::error!(
                    FeatureNotSupported,
                    "to_char() does not take the pattern {two}"
                )));
            }
            _ => match c {
                '9' => place = Some(Place::Nine),
                '0' => place = Some(Place::Zero),
                ',' | 'G' | 'g' => place = Some(Place::Comma),
                '.' | 'D' | 'd' if of.point => {
                    return Err(to_datafusion(model::error!(SyntaxError, "multiple decimal points")));
                }
                '.' | 'D' | 'd' => of.point = true,
                'S' | 's' => of.sign = if seen { Sign::Last } else { Sign::First },
                'V' | 'v' => of.shift = rest[1..].chars().filter(|c| matches!(c, '9' | '0')).count() as u32,
                'L' | 'l' => place = Some(Place::Text(" ".into())),
                '"' => {
                    let end = rest[1..].find('"').map_or(rest.len(), |at| at + 2);
                    place = Some(Place::Text(rest[1..end.max(2) - 1].to_owned()));
                    length = end;
                }
                other => place = Some(Place::Text(other.to_string())),
            },
        }
        if let Some(place) = place {
            seen |= matches!(place, Place::Nine | Place::Zero);
            match place {
                place @ (Place::Text(_) | Place::Sign(..)) if !seen && !of.point => of.prefix.push(place),
                place if of.point => of.fraction.push(place),
                place => of.whole.push(place),
            }
        }
        rest = &rest[length..];
    }
    Ok(of)
}

/// A number, as decimal text, by a pattern of `to_char`.
pub(super) fn to_char(value: &str, pattern: &str) -> Result<String> {
    let of = parse(pattern)?;
    let digit_places = |places: &[Place]| places.iter().filter(|of| matches!(of, Place::Nine | Place::Zero)).count();
    let (before, after) = (digit_places(&of.whole), digit_places(&of.fraction));
    let negative = value.starts_with('-');
    let (whole, fraction) = rounded(value.trim_start_matches('-'), after, of.shift)?;
    let nothing = whole == "0" && fraction.bytes().all(|c| c == b'0');
    let negative = negative && !nothing;
    if of.roman {
        let text =
            whole.parse().ok().filter(|n| !negative && (1..4000).contains(n)).map_or_else(|| "#".repeat(15), roman);
        return Ok(if of.fill { text } else { format!("{text:>15}") });
    }
    let overflow = whole.len() > before && !(whole == "0" && before == 0);
    let mut digits = whole.trim_start_matches('0').to_owned();
    if digits.is_empty() && before > 0 && !of.point {
        digits.push('0');
    }
    let mut body = String::new();
    // The first `0` and every place after it print a digit; `9` before the number prints a space.
    let mut at = 0;
    let mut started = false;
    let missing = before.saturating_sub(digits.len());
    for place in &of.whole {
        match place {
            Place::Nine | Place::Zero => {
                started |= matches!(place, Place::Zero);
                if overflow {
                    body.push('#');
                } else if at >= missing {
                    started = true;
                    body.push(char::from(digits.as_bytes()[at - missing]));
                } else {
                    body.push(if started { '0' } else { ' ' });
                }
                at += 1;
            }
            Place::Comma => body.push(if started || overflow { ',' } else { ' ' }),
            mark => body.push_str(mark.mark(negative, of.fill)),
        }
    }
    // FM leaves out a point that nothing may follow.
    if of.point && !(of.fill && after == 0) {
        body.push('.');
        let mut at = 0;
        for place in &of.fraction {
            match place {
                Place::Nine | Place::Zero => {
                    body.push(if overflow { '#' } else { char::from(fraction.as_bytes()[at]) });
                    at += 1;
                }
                Place::Comma => body.push(','),
                mark => body.push_str(mark.mark(negative, of.fill)),
            }
        }
        if of.fill {
            // FM drops trailing zeros of `9` places, not of `0` places.
            let keep = of.fraction.iter().rposition(|of| matches!(of, Place::Zero)).map_or(0, |at| at + 1);
            let most = body.len() - of.fraction.len() + keep;
            while body.len() > most && body.ends_with('0') {
                body.pop();
            }
        }
    }
    Ok(signed(&of, body, negative, &whole))
}

fn roman(mut number: usize) -> String {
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

fn signed(of: &Pattern, body: String, negative: bool, whole: &str) -> String {
    let start = body.len() - body.trim_start().len();
    let (space, number) = body.split_at(start);
    let suffix = match (of.ordinal, negative) {
        (Some(upper), false) => {
            let suffix = match (whole.as_bytes().last(), whole.len() > 1 && whole.as_bytes()[whole.len() - 2] == b'1') {
                (_, true) => "th",
                (Some(b'1'), _) => "st",
                (Some(b'2'), _) => "nd",
                (Some(b'3'), _) => "rd",
                _ => "th",
            };
            if upper { suffix.to_uppercase() } else { suffix.to_owned() }
        }
        _ => String::new(),
    };
    let number = format!("{number}{suffix}");
    let text = match (&of.sign, negative) {
        (Sign::Plain, true) => format!("{space}-{number}"),
        (Sign::Plain, false) => format!(" {space}{number}"),
        (Sign::First, negative) => format!("{space}{}{number}", if negative { '-' } else { '+' }),
        (Sign::Last, negative) => format!("{space}{number}{}", if negative { '-' } else { '+' }),
        (Sign::Apart, _) => format!("{space}{number}"),
        (Sign::Angles, true) => format!("{space}<{number}>"),
        (Sign::Angles, false) => format!(" {space}{number} "),
    };
    let text = if of.fill { text.trim().to_owned() } else { text };
    of.prefix.iter().map(|place| place.mark(negative, of.fill)).chain([text.as_str()]).collect()
}

/// Whole digits and exactly `after` fraction digits of a decimal text, rounded half away from zero.
fn rounded(value: &str, after: usize, shift: u32) -> Result<(String, String)> {
    let (mantissa, exponent) = match value.split_once(['e', 'E']) {
        Some((mantissa, exponent)) => (mantissa, exponent.parse::<i32>().unwrap_or(0)),
        None => (value, 0),
    };
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    if whole.is_empty() || !format!("{whole}{fraction}").bytes().all(|c| c.is_ascii_digit()) {
        return Err(to_datafusion(model::error!(FeatureNotSupported, "to_char() cannot print {value}")));
    }
    let mut digits: Vec<u8> = format!("{whole}{fraction}").into_bytes();
    let mut point = whole.len() as i32 + exponent + shift as i32;
    while point < 0 {
        digits.insert(0, b'0');
        point += 1;
    }
    let keep = point as usize + after;
    let up = digits.get(keep).is_some_and(|digit| *digit >= b'5');
    digits.resize(keep.max(digits.len()), b'0');
    digits.truncate(keep);
    if up {
        let mut at = keep;
        loop {
            if at == 0 {
                digits.insert(0, b'1');
                point += 1;
                break;
            }
            at -= 1;
            if digits[at] == b'9' {
                digits[at] = b'0';
            } else {
                digits[at] += 1;
                break;
            }
        }
    }
    let text = String::from_utf8(digits).unwrap_or_default();
    let (whole, fraction) = text.split_at(point as usize);
    let whole = whole.trim_start_matches('0');
    Ok((if whole.is_empty() { "0".into() } else { whole.into() }, fraction.to_owned()))
}
