//! Converts text to sqlparser's tokens, following PostgreSQL's lexical rules plus TDengine's backticks and durations.
//!
//! Every kind of string literal (`'…'`, `E'…'`, `U&'…'`, `$$…$$`, or continued over several lines) becomes one plain
//! string token, so later stages need not distinguish them. White space, comments and hints produce no tokens. Every
//! token is placed on line 1, with its character position as the column.
//!
//! Start reading at [`lex`].

use model::{Result, error, fail};
use sqlparser::tokenizer::{Location, Span, Token, TokenWithSpan};

use super::scan;
use crate::scalar::excerpt;
use crate::statement::ParserOptions;

const DURATION_HINT: &str = "A duration is a whole number and one letter: b (nanoseconds), u (microseconds), \
    a (milliseconds), s, m (minutes), h, d, w, n (months) or y. For example, 500a is half a second.";

/// The maximum number of tokens in one statement. That many take about 100 MB.
pub(crate) const TOKENS_MAX: usize = 1_000_000;

/// Splits one statement into tokens.
///
/// # Errors
///
/// 42601 for an unterminated string, identifier or comment, or a number with trailing junk. 54001 for more than
/// [`TOKENS_MAX`] tokens.
pub(crate) fn lex(text: &str, options: ParserOptions) -> Result<Vec<TokenWithSpan>> {
    let mut lexer =
        Lexer { text, options, bytes: text.as_bytes(), at: 0, counted_bytes: 0, characters: 0, tokens: Vec::new() };
    while lexer.next_token()? {
        crate::budget::spend(1);
        if lexer.tokens.len() > TOKENS_MAX {
            return Err(error!(StatementTooComplex, "statement has more than {TOKENS_MAX} tokens").with_hint(
                "send rows with INSERT … VALUES using only literals, or with COPY; this limit does not \
                         apply to either",
            ));
        }
    }
    Ok(lexer.tokens)
}

/// The state of tokenizing one statement.
struct Lexer<'a> {
    text: &'a str,
    options: ParserOptions,
    bytes: &'a [u8],
    at: usize,
    counted_bytes: usize,
    characters: usize,
    tokens: Vec<TokenWithSpan>,
}

impl Lexer<'_> {
    /// Returns the character position of the byte offset `at`. Offsets must be requested in non-decreasing order.
    fn position(&mut self, at: usize) -> u64 {
        self.characters += scan::count_chars(&self.bytes[self.counted_bytes..at]);
        self.counted_bytes = at;
        self.characters as u64 + 1
    }

    fn push(&mut self, start: usize, end: usize, token: Token) {
        let first = self.position(start);
        let last = self.position(end);
        let place = |column| Location { line: 1, column };
        self.tokens.push(TokenWithSpan { token, span: Span::new(place(first), place(last)) });
        self.at = end;
    }

    fn unterminated<T>(&mut self, what: &str, start: usize) -> Result<T> {
        let near = excerpt(&self.text[start..]);
        let position = self.position(start) as u32;
        Err(error!(SyntaxError, "unterminated {what} at or near \"{near}\"").at(position))
    }

    /// Reads one token. Returns false at the end of the text.
    fn next_token(&mut self) -> Result<bool> {
        match scan::skip_blank(self.bytes, self.at) {
            Some(at) => self.at = at,
            None => {
                while scan::is_space(self.bytes[self.at]) {
                    self.at += 1;
                }
                return self.unterminated("/* comment", self.at);
            }
        }
        let at = self.at;
        let Some(byte) = self.bytes.get(at).copied() else { return Ok(false) };
        match byte {
            b'\'' => self.string(at, at, false)?,
            b'"' | b'`' => self.quoted_identifier(at)?,
            b'$' => self.dollar(at)?,
            b'0'..=b'9' => self.number(at)?,
            b'.' if self.bytes.get(at + 1).is_some_and(u8::is_ascii_digit) => self.number(at)?,
            _ if scan::is_word_start(byte) => self.word(at)?,
            _ => self.symbol(at)?,
        }
        Ok(true)
    }

    /// Reads a string and its continuations on later lines. The token starts at `start`, and its opening quote is at
    /// `quote`.
    fn string(&mut self, start: usize, quote: usize, escapes: bool) -> Result<()> {
        let mut value = String::new();
        let mut quote = quote;
        loop {
            let end = if escapes { scan::skip_escaped(self.bytes, quote) } else { self.quoted_end(quote) };
            let Some(end) = end else { return self.unterminated("quoted string", start) };
            let body = &self.text[quote + 1..end - 1];
            if escapes {
                let position = self.position(start) as u32;
                unescape(body, &mut value).map_err(|e| e.at(position))?;
            } else {
                value.push_str(&self.unquote(quote, end));
            }
            match self.continuation(end) {
                Some(next) => quote = next,
                None => {
                    self.push(start, end, Token::SingleQuotedString(value));
                    return Ok(());
                }
            }
        }
    }

    /// Returns the offset just past the quoted text that starts at `at`.
    fn quoted_end(&self, at: usize) -> Option<usize> {
        if self.options.escapes_within(self.bytes[at]) {
            scan::skip_escaped(self.bytes, at)
        } else {
            scan::skip_quoted(self.bytes, at)
        }
    }

    /// Returns the unescaped contents of the quoted text from `at` to `end`.
    fn unquote(&self, at: usize, end: usize) -> String {
        let quote = &self.text[at..=at];
        let body = &self.text[at + 1..end - 1];
        match self.options.escapes_within(self.bytes[at]) {
            true => unescape_tdengine(body, char::from(self.bytes[at])),
            false if body.contains(quote) => body.replace(&quote.repeat(2), quote),
            false => body.to_owned(),
        }
    }

    /// Checks whether the string literal that ends at byte `end` is continued by another, and returns the offset of
    /// that one's opening quote. SQL joins two literals if only white space with a line break separates them.
    fn continuation(&self, end: usize) -> Option<usize> {
        let gap = self.bytes[end..].iter().position(|byte| !scan::is_space(*byte))?;
        let lines = self.bytes[end..end + gap].iter().any(|byte| matches!(byte, b'\n' | b'\r'));
        (lines && self.bytes[end + gap] == b'\'').then_some(end + gap)
    }

    fn quoted_identifier(&mut self, at: usize) -> Result<()> {
        let quote = self.bytes[at] as char;
        let Some(end) = self.quoted_end(at) else { return self.unterminated("quoted identifier", at) };
        let name = self.unquote(at, end);
        // An empty name is rejected later, because `""` may turn out to be a string.
        let style = if quote == '`' { Token::make_word(&name, Some('`')) } else { Token::make_word(&name, Some('"')) };
        self.push(at, end, style);
        Ok(())
    }

    fn dollar(&mut self, at: usize) -> Result<()> {
        if let Some(tag) = scan::dollar_tag(self.bytes, at) {
            let Some(end) = scan::skip_dollar_quoted(self.bytes, at, tag) else {
                return self.unterminated("dollar-quoted string", at);
            };
            let body = self.text[at + tag.len()..end - tag.len()].to_owned();
            self.push(at, end, Token::SingleQuotedString(body));
            return Ok(());
        }
        let digits = self.bytes[at + 1..].iter().take_while(|byte| byte.is_ascii_digit()).count();
        if digits == 0 {
            return self.trailing_junk("syntax error", at, at + 1);
        }
        let end = at + 1 + digits;
        if self.bytes.get(end).is_some_and(|byte| scan::is_word_start(*byte)) {
            return self.trailing_junk("trailing junk after parameter", at, end + 1);
        }
        self.push(at, end, Token::Placeholder(self.text[at..end].to_owned()));
        Ok(())
    }

    fn trailing_junk(&mut self, what: &str, start: usize, end: usize) -> Result<()> {
        let end = (end..=self.text.len()).find(|at| self.text.is_char_boundary(*at)).unwrap_or(start);
        let near = excerpt(&self.text[start..end]);
        let position = self.position(start) as u32;
        Err(error!(SyntaxError, "{what} at or near \"{near}\"").at(position))
    }

    /// Reads a number, and the unit that directly follows it if it is a duration.
    fn number(&mut self, at: usize) -> Result<()> {
        let mut end = number_end(self.bytes, at);
        let hex = &self.bytes[at..end] == b"0" && matches!(self.bytes.get(end), Some(b'x' | b'X'));
        if let Some(radix) = scan::radix_prefix(&self.bytes[at..]).or(hex.then_some(16)) {
            let digits = self.bytes[end + 1..].iter().take_while(|byte| char::from(**byte).is_digit(radix)).count();
            let Ok(value) = u64::from_str_radix(&self.text[end + 1..end + 1 + digits], radix) else {
                let what = if hex { "invalid hexadecimal integer" } else { "invalid binary integer" };
                return self.trailing_junk(what, at, end + 1 + digits);
            };
            end += 1 + digits;
            if !self.bytes.get(end).is_some_and(|byte| scan::is_word_part(*byte)) {
                self.push(at, end, Token::Number(value.to_string(), false));
                return Ok(());
            }
        }
        let tail = self.bytes[end..].iter().take_while(|byte| scan::is_word_part(**byte)).count();
        let unit = &self.text[end..end + tail];
        let whole = self.bytes[at..end].iter().all(u8::is_ascii_digit);
        if tail > 0 && (!whole || super::markers::Unit::from_letter(unit).is_none()) {
            return self
                .trailing_junk("trailing junk after numeric literal", at, end + 1)
                .map_err(|error| error.with_hint(DURATION_HINT));
        }
        self.push(at, end, Token::Number(self.text[at..end].to_owned(), false));
        if tail > 0 {
            self.push(end, end + tail, Token::make_word(unit, None));
        }
        Ok(())
    }

    /// Reads a word, or a string or identifier with a one-letter prefix.
    fn word(&mut self, at: usize) -> Result<()> {
        let length = self.bytes[at..].iter().take_while(|byte| scan::is_word_part(**byte)).count();
        let end = at + length;
        let word = &self.text[at..end];
        if self.bytes.get(end) == Some(&b'\'') && length == 1 {
            match word {
                "e" | "E" => return self.string(at, end, true),
                "n" | "N" => return self.string(at, end, false),
                "x" | "X" | "b" | "B" => return self.bits(at, end),
                _ => {}
            }
        }
        let unicode = length == 1 && matches!(word, "u" | "U") && self.bytes.get(end) == Some(&b'&');
        if unicode && matches!(self.bytes.get(end + 1), Some(b'\'' | b'"')) {
            return self.unicode(at, end + 1);
        }
        self.push(at, end, Token::make_word(word, None));
        Ok(())
    }

    fn bits(&mut self, at: usize, quote: usize) -> Result<()> {
        let Some(end) = scan::skip_quoted(self.bytes, quote) else {
            return self.unterminated("bit string literal", at);
        };
        let body = self.text[quote + 1..end - 1].to_owned();
        let hex = matches!(self.bytes[at], b'x' | b'X');
        let token = if hex { Token::HexStringLiteral(body) } else { Token::SingleQuotedByteStringLiteral(body) };
        self.push(at, end, token);
        Ok(())
    }

    /// Reads `U&'…'` or `U&"…"`, and the optional UESCAPE clause after it.
    fn unicode(&mut self, at: usize, quote: usize) -> Result<()> {
        let identifier = self.bytes[quote] == b'"';
        let Some(mut end) = scan::skip_quoted(self.bytes, quote) else {
            return self.unterminated(if identifier { "quoted identifier" } else { "quoted string" }, at);
        };
        let doubled = if identifier { "\"\"" } else { "''" };
        let body = self.text[quote + 1..end - 1].replace(doubled, &doubled[..1]);
        let mut escape = '\\';
        let next = scan::skip_blank(self.bytes, end).unwrap_or(end);
        if self.bytes[next..].get(..7).is_some_and(|word| word.eq_ignore_ascii_case(b"UESCAPE")) {
            let open = scan::skip_blank(self.bytes, next + 7).unwrap_or(next);
            let close = if self.bytes.get(open) == Some(&b'\'') { scan::skip_quoted(self.bytes, open) } else { None };
            let given = close.map(|close| &self.text[open + 1..close - 1]);
            let mut letters = given.unwrap_or_default().chars();
            match (letters.next(), letters.next()) {
                (Some(letter), None) if !letter.is_ascii_hexdigit() && !"+'\" ".contains(letter) => escape = letter,
                _ => return self.trailing_junk("invalid Unicode escape character", next, next + 7),
            }
            end = close.unwrap_or(end);
        }
        let Some(value) = unescape_unicode(&body, escape) else {
            return self.trailing_junk("invalid Unicode escape", at, quote + 1);
        };
        let token = if identifier { Token::make_word(&value, Some('"')) } else { Token::SingleQuotedString(value) };
        self.push(at, end, token);
        Ok(())
    }

    fn symbol(&mut self, at: usize) -> Result<()> {
        let next = self.bytes.get(at + 1).copied();
        let (token, length) = match self.bytes[at] {
            b'(' => (Token::LParen, 1),
            b')' => (Token::RParen, 1),
            b'[' => (Token::LBracket, 1),
            b']' => (Token::RBracket, 1),
            b',' => (Token::Comma, 1),
            b';' => (Token::SemiColon, 1),
            b'.' => (Token::Period, 1),
            b':' if next == Some(b':') => (Token::DoubleColon, 2),
            b':' if next == Some(b'=') => (Token::Assignment, 2),
            b':' => (Token::Colon, 1),
            byte if is_operator(byte) => {
                let length = operator_length(&self.bytes[at..]);
                (operator(&self.text[at..at + length]), length)
            }
            _ => return self.trailing_junk("syntax error", at, at + 1),
        };
        self.push(at, at + length, token);
        Ok(())
    }
}

fn number_end(bytes: &[u8], at: usize) -> usize {
    let digits = |from: usize| from + bytes[from..].iter().take_while(|byte| byte.is_ascii_digit()).count();
    let mut end = digits(at);
    if bytes.get(end) == Some(&b'.') && bytes.get(end + 1) != Some(&b'.') {
        end = digits(end + 1);
    }
    if matches!(bytes.get(end), Some(b'e' | b'E')) {
        let sign = usize::from(matches!(bytes.get(end + 1), Some(b'+' | b'-')));
        if bytes.get(end + 1 + sign).is_some_and(u8::is_ascii_digit) {
            end = digits(end + 1 + sign);
        }
    }
    end
}

const fn is_operator(byte: u8) -> bool {
    matches!(
        byte,
        b'+' | b'-' | b'*' | b'/' | b'<' | b'>' | b'=' | b'~' | b'!' | b'@' | b'#' | b'%' | b'^' | b'&' | b'|' | b'?'
    )
}

/// Returns the length of the operator at the start of `bytes`, by PostgreSQL's rule. An operator is as long as possible
/// but stops before a comment.
///
/// A trailing `+` or `-` is split off, so `<-` is two operators. Operators that contain one of `~!@#%^&|?` are not
/// split.
fn operator_length(bytes: &[u8]) -> usize {
    let mut length = bytes.iter().take_while(|byte| is_operator(**byte)).count();
    let comment = (1..length).find(|at| matches!(bytes.get(*at..at + 2), Some(b"--" | b"/*")));
    length = comment.unwrap_or(length);
    let special = |byte: &u8| matches!(byte, b'~' | b'!' | b'@' | b'#' | b'%' | b'^' | b'&' | b'|' | b'?');
    while length > 1 && matches!(bytes[length - 1], b'+' | b'-') && !bytes[..length].iter().any(special) {
        length -= 1;
    }
    length
}

fn operator(text: &str) -> Token {
    match text {
        "+" => Token::Plus,
        "-" => Token::Minus,
        "*" => Token::Mul,
        "/" => Token::Div,
        "%" => Token::Mod,
        "=" | "==" => Token::Eq,
        "<>" | "!=" => Token::Neq,
        "<" => Token::Lt,
        "<=" => Token::LtEq,
        ">" => Token::Gt,
        ">=" => Token::GtEq,
        "=>" => Token::RArrow,
        "||" => Token::StringConcat,
        "&" => Token::Ampersand,
        "|" => Token::Pipe,
        "^" => Token::Caret,
        "#" => Token::Sharp,
        "~" => Token::Tilde,
        "~*" => Token::TildeAsterisk,
        "!~" => Token::ExclamationMarkTilde,
        "!~*" => Token::ExclamationMarkTildeAsterisk,
        "~~" => Token::DoubleTilde,
        "~~*" => Token::DoubleTildeAsterisk,
        "!~~" => Token::ExclamationMarkDoubleTilde,
        "!~~*" => Token::ExclamationMarkDoubleTildeAsterisk,
        "<<" => Token::ShiftLeft,
        ">>" => Token::ShiftRight,
        "&&" => Token::Overlap,
        "!" => Token::ExclamationMark,
        "!!" => Token::DoubleExclamationMark,
        "@" => Token::AtSign,
        "^@" => Token::CaretAt,
        "|/" => Token::PGSquareRoot,
        "||/" => Token::PGCubeRoot,
        "->" => Token::Arrow,
        "->>" => Token::LongArrow,
        "#>" => Token::HashArrow,
        "#>>" => Token::HashLongArrow,
        "@>" => Token::AtArrow,
        "<@" => Token::ArrowAt,
        "#-" => Token::HashMinus,
        "@?" => Token::AtQuestion,
        "@@" => Token::AtAt,
        "?" => Token::Question,
        "?&" => Token::QuestionAnd,
        "?|" => Token::QuestionPipe,
        other => Token::CustomBinaryOperator(other.to_owned()),
    }
}

/// Decodes TDengine's backslash escapes in a string literal, as enabled by the setting `backslashes = 'escape'`. A
/// backslash before `%`, `_` or `x` is kept, because LIKE patterns and binary values need it.
fn unescape_tdengine(body: &str, quote: char) -> String {
    let mut value = String::with_capacity(body.len());
    let mut letters = body.chars();
    while let Some(letter) = letters.next() {
        match if letter == '\\' || letter == quote { letters.next() } else { None } {
            Some('n') => value.push('\n'),
            Some('r') => value.push('\r'),
            Some('t') => value.push('\t'),
            Some(kept @ ('%' | '_' | 'x')) => value.extend([letter, kept]),
            other => value.push(other.unwrap_or(letter)),
        }
    }
    value
}

/// Resolves the escapes of `E'…'` and appends the result to `value`.
fn unescape(body: &str, value: &mut String) -> Result<()> {
    let mut rest = body;
    while let Some(at) = rest.find(['\\', '\'']) {
        value.push_str(&rest[..at]);
        // A quote in the body is always doubled.
        if rest.as_bytes()[at] == b'\'' {
            value.push('\'');
            rest = &rest[at + 2..];
            continue;
        }

        let mut letters = rest[at + 1..].chars();
        let letter = letters.next().unwrap_or('\\');
        let after = letters.as_str();
        rest = after;
        let (max_digits, radix, min_digits) = match letter {
            'x' => (2, 16, 1),
            'u' => (4, 16, 4),
            'U' => (8, 16, 8),
            '0'..='7' => (3, 8, 1),
            _ => {
                value.push(match letter {
                    'b' => '\u{8}',
                    'f' => '\u{c}',
                    'n' => '\n',
                    'r' => '\r',
                    't' => '\t',
                    other => other,
                });
                continue;
            }
        };

        // The character after the backslash is itself the first digit of an octal escape.
        let number_text = if radix == 8 { &body[body.len() - after.len() - 1..] } else { after };
        let count = number_text.chars().take(max_digits).take_while(|c| c.is_digit(radix)).count();
        if count < min_digits {
            // As in PostgreSQL, `\x` without digits is just the letter.
            if letter == 'x' {
                value.push('x');
                continue;
            }
            fail!(SyntaxError, "invalid Unicode escape");
        }

        let mut code = u32::from_str_radix(&number_text[..count], radix).unwrap_or(0);
        rest = &number_text[count..];
        if (0xd800..=0xdfff).contains(&code) {
            (code, rest) = complete_surrogate_pair(code, rest)
                .ok_or_else(|| error!(SyntaxError, "invalid Unicode surrogate pair"))?;
        }

        // A single byte above 0x7f is not valid UTF-8, so PostgreSQL rejects the whole string.
        let is_one_byte = letter != 'u' && letter != 'U';
        match char::from_u32(code) {
            Some(c) if c != '\0' && !(is_one_byte && code > 0x7f) => value.push(c),
            _ => return Err(crate::charset::invalid_byte(code as u8)),
        }
    }
    value.push_str(rest);
    Ok(())
}

/// Reads the escape at the start of `text` as the low surrogate after `high`. Returns their character's code and the
/// remaining text.
fn complete_surrogate_pair(high: u32, text: &str) -> Option<(u32, &str)> {
    let (hex, rest) = text.strip_prefix("\\u").or_else(|| text.strip_prefix("\\U0000"))?.split_at_checked(4)?;
    Some((combine_surrogates(high, u32::from_str_radix(hex, 16).ok()?)?, rest))
}

fn combine_surrogates(high: u32, low: u32) -> Option<u32> {
    let is_pair = (0xd800..=0xdbff).contains(&high) && (0xdc00..=0xdfff).contains(&low);
    is_pair.then(|| 0x10000 + ((high - 0xd800) << 10) + (low - 0xdc00))
}

/// Resolves the escapes of `U&'…'`. Returns `None` if one is malformed.
fn unescape_unicode(body: &str, escape: char) -> Option<String> {
    let mut value = String::with_capacity(body.len());
    let mut rest = body;
    let mut high: Option<u32> = None;
    while let Some(letter) = rest.chars().next() {
        rest = &rest[letter.len_utf8()..];
        if letter != escape || rest.starts_with(escape) {
            if letter == escape {
                rest = &rest[escape.len_utf8()..];
            }
            if high.is_some() {
                return None;
            }
            value.push(letter);
            continue;
        }
        let (from, digits) = rest.strip_prefix('+').map_or((rest, 4), |after| (after, 6));
        let hex = from.get(..digits).filter(|hex| hex.bytes().all(|byte| byte.is_ascii_hexdigit()))?;
        let code = u32::from_str_radix(hex, 16).ok()?;
        rest = &from[digits..];
        match (high.take(), code) {
            (None, 0xd800..=0xdbff) => high = Some(code),
            (Some(first), _) => value.push(char::from_u32(combine_surrogates(first, code)?)?),
            (None, code) if code != 0 => value.push(char::from_u32(code)?),
            _ => return None,
        }
    }
    high.is_none().then_some(value)
}
