//! The fast path of INSERT … VALUES, which reads the text directly without building tokens or an AST.
//!
//! It accepts only unambiguous input: names, literals, and `NOW` or `TODAY` with durations. Anything else, valid or
//! not, results in [`FastPathError::Unrecognized`], and the general parser then reads the statement again. Syntax
//! errors therefore come only from the general parser, while errors in values come from the staging code that both
//! paths share.

use std::borrow::Cow;

use model::schema::Table;
use model::{DataType, Error, Precision, Result, Value};

use super::stage::{RowStage, RowTarget, Slot};
use super::{InsertBatch, ResolvedTable, TableResolver, tags};
use crate::literal::{Literal, LiteralContext, now, today};
use crate::parser::markers::{Duration, Unit};
use crate::parser::scan;
use crate::statement::{ColumnName, TableName};

/// The reason why the fast path stopped before the end of the statement.
enum FastPathError {
    Unrecognized,
    Failed(Error),
}

type FastResult<T> = std::result::Result<T, FastPathError>;

/// Returns whether `text` starts like an INSERT … VALUES that the fast path can handle.
pub fn is_insert(text: &str) -> bool {
    let mut reader = InsertReader::new(text);
    reader.expect_insert_into().is_ok() && reader.head().is_ok()
}

/// Returns the tables that an INSERT refers to, or `None` if the fast path does not recognize the statement.
pub fn scan_tables(text: &str) -> Option<Vec<TableName>> {
    let mut reader = InsertReader::new(text);
    reader.expect_insert_into().ok()?;
    reader.append_remaining_tables(Vec::new()).filter(|tables| !tables.is_empty())
}

/// Reads an INSERT … VALUES. It pauses after the first table's rows, because only the session can look up tables.
pub struct FastInsertParser<'a> {
    reader: InsertReader<'a>,
    stage: RowStage,
    /// The target table and column list of the VALUES clause that will be read next.
    head: TargetHead,
}

impl<'a> FastInsertParser<'a> {
    /// Starts reading `text`, or returns `None` if the fast path does not recognize it.
    pub fn begin(text: &'a str, reading: &LiteralContext) -> Option<Self> {
        let mut reader = InsertReader::new(text);
        reader.expect_insert_into().ok()?;
        let head = reader.head().ok()?;
        Some(Self { reader, stage: RowStage::new(*reading), head })
    }

    /// Returns the tables that the caller must resolve before the next rows can be read.
    pub fn tables(&self) -> Vec<TableName> {
        let using = self.head.using.as_ref().map(|using| using.stable.clone());
        std::iter::once(self.head.table.clone()).chain(using).collect()
    }

    /// Scans ahead, and returns the tables in the unread part. `None` means that only the general parser can read it.
    pub fn all_tables(&self) -> Option<Vec<TableName>> {
        let mut ahead = self.reader.clone();
        ahead.skip_rows().ok()?;
        ahead.append_remaining_tables(self.tables())
    }

    /// Reads the rows of one table, and returns whether another table follows. Returns `None` for syntax that only the
    /// general parser handles. That includes a syntax error after an invalid value, because it must be reported first.
    pub fn read_rows(&mut self, resolver: &dyn TableResolver) -> Result<Option<bool>> {
        let target = self.reader.target(&self.head, resolver, &mut self.stage);
        match target.and_then(|target| self.reader.rows(&target, &mut self.stage)) {
            Ok(()) if self.reader.at_end() => Ok(Some(false)),
            Ok(()) => Ok(self.reader.head().map(|head| self.head = head).is_ok().then_some(true)),
            Err(FastPathError::Failed(error)) if scan_tables(self.reader.text).is_some() => Err(error),
            Err(_) => Ok(None),
        }
    }

    /// Reads the remaining tables like [`Self::read_rows`], and returns all rows.
    pub fn finish(mut self, resolver: &dyn TableResolver) -> Result<Option<Vec<InsertBatch>>> {
        while !self.reader.at_end() {
            if self.read_rows(resolver)?.is_none() {
                return Ok(None);
            }
        }
        Ok(Some(self.stage.finish()))
    }
}

/// The part of an INSERT that precedes one table's rows: `t [USING st [(tags)] TAGS (…)] [(columns)] VALUES`. The
/// column list may also come before USING.
struct TargetHead {
    table: TableName,
    using: Option<UsingText>,
    columns: Option<Vec<ColumnName>>,
}

impl TargetHead {
    /// Appends the table, and the super table of USING if there is one, to `tables`.
    fn append_tables(self, tables: &mut Vec<TableName>) {
        tables.push(self.table);
        tables.extend(self.using.map(|using| using.stable));
    }
}

/// A USING clause whose tag values have not been read yet.
struct UsingText {
    stable: TableName,
    tags: Option<Vec<ColumnName>>,
    /// The byte offset of the parenthesis that opens the tag values.
    values_offset: usize,
}

/// A literal as read from the text. A string is copied only if it contains escaped quotes.
enum RawLiteral<'a> {
    Null,
    Text(Cow<'a, str>),
    Number(&'a str),
    Bool(bool),
    /// NOW or TODAY, and the durations added to it.
    Time {
        today: bool,
        steps: Vec<Duration>,
    },
}

/// A cursor over the text of an INSERT statement.
#[derive(Clone)]
struct InsertReader<'a> {
    text: &'a str,
    bytes: &'a [u8],
    at: usize,
    /// The byte offset that [`Self::position`] last converted, and the number of characters before it. The next call
    /// resumes counting from there.
    position_cache: (usize, usize),
}

impl<'a> InsertReader<'a> {
    fn new(text: &'a str) -> Self {
        Self { text, bytes: text.as_bytes(), at: 0, position_cache: (0, 0) }
    }

    // ---- Lexical elements ----

    fn peek(&self) -> Option<u8> {
        self.bytes.get(self.at).copied()
    }

    fn at_end(&self) -> bool {
        self.at == self.bytes.len()
    }

    fn skip_blank(&mut self) -> FastResult<()> {
        // Usually there is no white space, or a single space.
        if self.peek().is_some_and(|byte| byte > b' ' && byte != b'-' && byte != b'/') {
            return Ok(());
        }
        self.at = scan::skip_blank(self.bytes, self.at).ok_or(FastPathError::Unrecognized)?;
        Ok(())
    }

    fn expect_byte(&mut self, byte: u8) -> FastResult<()> {
        if self.peek() != Some(byte) {
            return Err(FastPathError::Unrecognized);
        }
        self.at += 1;
        Ok(())
    }

    /// Returns the unquoted word at the current position without consuming it.
    fn peek_word(&self) -> &'a str {
        let rest = &self.bytes[self.at..];
        if !rest.first().is_some_and(|byte| scan::is_word_start(*byte)) {
            return "";
        }
        let length = rest.iter().position(|byte| !scan::is_word_part(*byte)).unwrap_or(rest.len());
        &self.text[self.at..self.at + length]
    }

    fn eat(&mut self, word: &str) -> bool {
        let found = self.peek_word().eq_ignore_ascii_case(word);
        if found {
            self.at += word.len();
        }
        found
    }

    fn expect_keyword(&mut self, word: &str) -> FastResult<()> {
        if !self.eat(word) {
            return Err(FastPathError::Unrecognized);
        }
        self.skip_blank()
    }

    /// Returns the 1-based character position of the byte offset `at`. Counting resumes from the previous call if
    /// possible, because a statement may refer to thousands of tables.
    fn position(&mut self, at: usize) -> u32 {
        let (from, before) = if self.position_cache.0 <= at { self.position_cache } else { (0, 0) };
        self.position_cache = (at, before + scan::count_chars(&self.bytes[from..at]));
        self.position_cache.1 as u32 + 1
    }

    fn fail<T>(&mut self, error: Error, at: usize) -> FastResult<T> {
        Err(FastPathError::Failed(error.or_at(self.position(at))))
    }

    fn identifier(&mut self) -> FastResult<String> {
        match self.peek() {
            Some(quote @ (b'"' | b'`')) => {
                let end = scan::skip_quoted(self.bytes, self.at).ok_or(FastPathError::Unrecognized)?;
                let body = &self.text[self.at + 1..end - 1];
                if body.is_empty() {
                    return Err(FastPathError::Unrecognized);
                }
                self.at = end;
                let quote = quote as char;
                Ok(body.replace(&format!("{quote}{quote}"), &quote.to_string()))
            }
            _ => {
                let word = self.peek_word();
                // A word directly before `'` or `&` may be the prefix of a literal, as in `E'…'` or `U&"…"`.
                let is_prefix = matches!(self.bytes.get(self.at + word.len()), Some(b'\'' | b'&'));
                if word.is_empty() || is_prefix {
                    return Err(FastPathError::Unrecognized);
                }
                self.at += word.len();
                Ok(word.to_ascii_lowercase())
            }
        }
    }

    fn column(&mut self) -> FastResult<ColumnName> {
        let at = self.at;
        let name = self.identifier()?;
        Ok(ColumnName { name, position: self.position(at) })
    }

    fn table(&mut self) -> FastResult<TableName> {
        let position = self.position(self.at);
        let mut parts = vec![self.identifier()?];
        self.skip_blank()?;
        while self.peek() == Some(b'.') && parts.len() < 3 {
            self.at += 1;
            self.skip_blank()?;
            parts.push(self.identifier()?);
            self.skip_blank()?;
        }
        let name = parts.pop().unwrap_or_default();
        Ok(TableName { qualifier: parts, name, position })
    }

    /// Reads a parenthesized list of names: `(a, b, …)`.
    fn names(&mut self) -> FastResult<Vec<ColumnName>> {
        self.expect_byte(b'(')?;
        let mut names = Vec::new();
        loop {
            self.skip_blank()?;
            names.push(self.column()?);
            self.skip_blank()?;
            if self.peek() != Some(b',') {
                self.expect_byte(b')')?;
                self.skip_blank()?;
                return Ok(names);
            }
            self.at += 1;
        }
    }

    /// Skips from an opening parenthesis past the matching closing one. Fails with `Unrecognized` at a parameter such
    /// as `$1`, which only the general parser handles.
    fn skip_group(&mut self) -> FastResult<()> {
        self.expect_byte(b'(')?;
        let mut depth = 1_usize;
        while depth > 0 {
            let rest = &self.bytes[self.at..];
            let skip =
                rest.iter().position(|byte| GROUP_DELIMITERS[usize::from(*byte)]).ok_or(FastPathError::Unrecognized)?;
            self.at += skip;
            match self.bytes[self.at] {
                b'(' => depth += 1,
                b')' => depth -= 1,
                quote @ (b'\'' | b'"' | b'`') => {
                    // In `E'…'`, a backslash can escape a quote, so the string's end is left to the general parser.
                    let has_escapes = quote == b'\'' && self.at > 0 && matches!(self.bytes[self.at - 1], b'e' | b'E');
                    if has_escapes {
                        return Err(FastPathError::Unrecognized);
                    }
                    self.at = scan::skip_quoted(self.bytes, self.at).ok_or(FastPathError::Unrecognized)?;
                    continue;
                }
                b'-' if self.bytes.get(self.at + 1) == Some(&b'-') => {
                    self.at = scan::skip_line_comment(self.bytes, self.at);
                    continue;
                }
                b'/' if self.bytes.get(self.at + 1) == Some(&b'*') => {
                    self.at = scan::skip_block_comment(self.bytes, self.at).ok_or(FastPathError::Unrecognized)?;
                    continue;
                }
                b'$' => return Err(FastPathError::Unrecognized),
                _ => {}
            }
            self.at += 1;
        }
        Ok(())
    }

    /// Skips the rows `(…)(…),(…)` up to the next table or the end of the statement.
    fn skip_rows(&mut self) -> FastResult<()> {
        loop {
            self.skip_group()?;
            if !self.row_follows()? {
                return Ok(());
            }
        }
    }

    /// Skips the separator after a row, and returns whether another row follows.
    fn row_follows(&mut self) -> FastResult<bool> {
        self.skip_blank()?;
        if self.peek() == Some(b',') {
            self.at += 1;
            self.skip_blank()?;
        }
        Ok(self.peek() == Some(b'('))
    }

    // ---- The statement ----

    fn append_remaining_tables(mut self, mut tables: Vec<TableName>) -> Option<Vec<TableName>> {
        while !self.at_end() {
            self.head().ok()?.append_tables(&mut tables);
            self.skip_rows().ok()?;
        }
        Some(tables)
    }

    /// Consumes `INSERT INTO`.
    fn expect_insert_into(&mut self) -> FastResult<()> {
        self.skip_blank()?;
        self.expect_keyword("INSERT")?;
        self.expect_keyword("INTO")
    }

    fn head(&mut self) -> FastResult<TargetHead> {
        if ["ON", "RETURNING"].iter().any(|word| self.peek_word().eq_ignore_ascii_case(word)) {
            return Err(FastPathError::Unrecognized);
        }

        let table = self.table()?;
        let mut columns = if self.peek() == Some(b'(') { Some(self.names()?) } else { None };

        let mut using = None;
        if self.eat("USING") {
            self.skip_blank()?;
            let stable = self.table()?;
            let tags = if self.peek() == Some(b'(') { Some(self.names()?) } else { None };
            self.expect_keyword("TAGS")?;
            // The tag values cannot be converted until the super table is resolved, so only their offset is kept.
            let values_offset = self.at;
            self.skip_group()?;
            self.skip_blank()?;
            using = Some(UsingText { stable, tags, values_offset });
        }

        if columns.is_none() && self.peek() == Some(b'(') {
            columns = Some(self.names()?);
        }
        self.expect_keyword("VALUES")?;
        if self.peek() == Some(b'(') {
            Ok(TargetHead { table, using, columns })
        } else {
            Err(FastPathError::Unrecognized)
        }
    }

    fn rows(&mut self, target: &RowTarget, stage: &mut RowStage) -> FastResult<()> {
        let rest = &self.bytes[self.at..];
        // Estimate the row count, assuming that the rest of the text consists of rows as long as this one.
        let row_bytes = memchr::memchr(b')', rest).map_or(rest.len(), |end| end + 1).max(1);
        stage.reserve_rows(target, rest.len() / row_bytes);

        loop {
            self.row(target, stage)?;
            if !self.row_follows()? {
                return Ok(());
            }
        }
    }

    fn target(
        &mut self,
        head: &TargetHead,
        resolver: &dyn TableResolver,
        stage: &mut RowStage,
    ) -> FastResult<RowTarget> {
        let columns = head.columns.as_deref();
        let target = match &head.using {
            None => {
                let resolved = tags::resolve_table(resolver, &head.table).map_err(FastPathError::Failed)?;
                stage.add_target(&head.table, resolved, None, columns)
            }
            Some(using) => {
                let stable =
                    tags::resolve_stable(resolver, &head.table, &using.stable).map_err(FastPathError::Failed)?;
                let Table::Relation(relation) = &stable.table else { return Err(FastPathError::Unrecognized) };
                let tag_slots = tags::tag_indices(relation, using.tags.as_deref()).map_err(FastPathError::Failed)?;

                // Go back to the tag values that `head` skipped, and then return to the rows.
                let rows_offset = std::mem::replace(&mut self.at, using.values_offset);
                let values = self.tag_values(relation, &tag_slots, stable, &stage.context)?;
                self.at = rows_offset;
                stage.add_target(&head.table, stable, Some((&head.table.name, values)), columns)
            }
        };
        target.map_err(FastPathError::Failed)
    }

    fn tag_values(
        &mut self,
        relation: &model::schema::Relation,
        slots: &[usize],
        stable: &ResolvedTable,
        reading: &LiteralContext,
    ) -> FastResult<Vec<(model::ColumnId, Value)>> {
        let start = self.at;
        self.expect_byte(b'(')?;

        let mut values = Vec::new();
        for count in 0.. {
            self.skip_blank()?;
            let at = self.at;
            let raw = self.literal()?;
            let Some(tag) = slots.get(count).map(|slot| &relation.tags[*slot]) else {
                return self.fail(tags::too_many_tags(), at);
            };
            let literal = self.resolve_literal(&raw, Some(tag.data_type), stable.precision, reading)?;
            match stable.rules.read_value(literal, tag.data_type, stable.precision, reading) {
                Ok(Value::Null) => {}
                Ok(value) => values.push((tag.id, value)),
                Err(error) => return self.fail(error, at),
            }

            self.skip_blank()?;
            if self.peek() == Some(b',') {
                self.at += 1;
                continue;
            }
            self.expect_byte(b')')?;
            if count + 1 < slots.len() {
                return self.fail(tags::too_few_tags(), start);
            }
            break;
        }
        Ok(values)
    }

    fn row(&mut self, target: &RowTarget, stage: &mut RowStage) -> FastResult<()> {
        let start = self.at;
        self.expect_byte(b'(')?;
        stage.begin_row(target);

        // Add as many plain values at a time as possible, and parse a literal only where that fails.
        let mut count = 0;
        loop {
            self.skip_blank()?;
            let (plain_count, length) = stage.put_plain(target, count, &self.text[self.at..]);
            if plain_count > 0 {
                count += plain_count;
                self.at += length;
            } else {
                self.stage_value(target, target.slots.get(count).copied(), stage)?;
                count += 1;
            }
            if self.peek() == Some(b',') {
                self.at += 1;
                continue;
            }
            self.expect_byte(b')')?;
            break;
        }

        if count < target.slots.len() {
            if !target.has_column_list && !stage.relation(target).is_time_series() {
                // PostgreSQL fills the remaining columns of a plain table with defaults, which the general path
                // handles.
                return Err(FastPathError::Unrecognized);
            }
            return self.fail(super::too_few_values(), start);
        }

        match stage.end_row(target) {
            Ok(()) => Ok(()),
            Err(error) => self.fail(error, start),
        }
    }

    /// Reads one literal and adds it to the row being built, as the column, tag or table name given by `slot`. Fails if
    /// `slot` is `None`, which means that the row has too many values.
    fn stage_value(&mut self, target: &RowTarget, slot: Option<Slot>, stage: &mut RowStage) -> FastResult<()> {
        let at = self.at;
        let raw = self.literal()?;
        let Some(slot) = slot else { return self.fail(super::too_many_values(), at) };

        let data_type = stage.data_type(target, slot);
        let precision = stage.precision(target);
        let literal = self.resolve_literal(&raw, data_type, precision, &stage.context)?;
        if slot == Slot::TableName && !matches!(literal, Literal::Text(_) | Literal::Null) {
            return Err(FastPathError::Unrecognized);
        }

        match stage.put(target, slot, literal) {
            Ok(()) => Ok(()),
            Err(error) => self.fail(error, at),
        }
    }

    // ---- Values ----

    fn literal(&mut self) -> FastResult<RawLiteral<'a>> {
        let raw = match self.peek() {
            Some(b'0'..=b'9' | b'.' | b'+' | b'-') => self.number()?,
            Some(quote @ (b'\'' | b'"')) => self.string(quote)?,
            _ => {
                let word = self.peek_word();
                let is_word = |name: &str| word.eq_ignore_ascii_case(name);
                if is_word("NULL") {
                    self.at += word.len();
                    RawLiteral::Null
                } else if is_word("TRUE") || is_word("FALSE") {
                    self.at += word.len();
                    RawLiteral::Bool(is_word("TRUE"))
                } else if is_word("NOW") || is_word("TODAY") {
                    self.at += word.len();
                    self.time(is_word("TODAY"))?
                } else {
                    return Err(FastPathError::Unrecognized);
                }
            }
        };
        self.skip_blank()?;
        // If anything else follows the literal, it is part of an expression.
        if matches!(self.peek(), Some(b',' | b')')) { Ok(raw) } else { Err(FastPathError::Unrecognized) }
    }

    fn number(&mut self) -> FastResult<RawLiteral<'a>> {
        let start = self.at;
        self.at += usize::from(matches!(self.bytes[start], b'+' | b'-'));
        let mut digit_count = self.digits();
        if self.peek() == Some(b'.') {
            self.at += 1;
            digit_count += self.digits();
        }
        if digit_count == 0 {
            return Err(FastPathError::Unrecognized);
        }

        if matches!(self.peek(), Some(b'e' | b'E')) {
            self.at += 1;
            self.at += usize::from(matches!(self.peek(), Some(b'+' | b'-')));
            if self.digits() == 0 {
                return Err(FastPathError::Unrecognized);
            }
        }
        Ok(RawLiteral::Number(&self.text[start..self.at]))
    }

    fn digits(&mut self) -> usize {
        let count = self.bytes[self.at..].iter().take_while(|byte| byte.is_ascii_digit()).count();
        self.at += count;
        count
    }

    fn string(&mut self, quote: u8) -> FastResult<RawLiteral<'a>> {
        let end = scan::skip_quoted(self.bytes, self.at).ok_or(FastPathError::Unrecognized)?;
        let body = &self.text[self.at + 1..end - 1];
        self.at = end;
        if memchr::memchr(quote, body.as_bytes()).is_none() {
            return Ok(RawLiteral::Text(Cow::Borrowed(body)));
        }
        let body = if quote == b'\'' { body.replace("''", "'") } else { body.replace("\"\"", "\"") };
        Ok(RawLiteral::Text(Cow::Owned(body)))
    }

    /// Reads what follows the keyword in `NOW`, `NOW()`, `NOW + 1s` or `TODAY() - 1d`.
    fn time(&mut self, today: bool) -> FastResult<RawLiteral<'a>> {
        self.skip_blank()?;
        if self.peek() == Some(b'(') {
            self.at += 1;
            self.skip_blank()?;
            self.expect_byte(b')')?;
        }
        let mut steps = Vec::new();
        loop {
            self.skip_blank()?;
            let Some(sign @ (b'+' | b'-')) = self.peek() else { break };
            self.at += 1;
            self.skip_blank()?;
            let start = self.at;
            self.digits();
            self.at += self.peek_word().len();
            let duration = Duration::parse(&self.text[start..self.at]).ok_or(FastPathError::Unrecognized)?;
            let count = if sign == b'-' { -duration.count } else { duration.count };
            steps.push(Duration { count, ..duration });
        }
        Ok(RawLiteral::Time { today, steps })
    }

    fn resolve_literal<'r>(
        &self,
        raw: &'r RawLiteral<'a>,
        data_type: Option<DataType>,
        precision: Precision,
        reading: &LiteralContext,
    ) -> FastResult<Literal<'r>> {
        Ok(match raw {
            RawLiteral::Null => Literal::Null,
            RawLiteral::Text(text) => Literal::Text(text),
            RawLiteral::Number(digits) => Literal::Number(digits),
            RawLiteral::Bool(value) => Literal::Bool(*value),
            RawLiteral::Time { today: is_today, steps } => {
                let data_type = data_type.filter(|data_type| data_type.is_timestamp());
                let precision = data_type.ok_or(FastPathError::Unrecognized)?.precision(precision);
                let start = if *is_today { today(precision, reading) } else { now(precision, reading) };
                Literal::Ticks(add_durations(start, steps, precision).ok_or(FastPathError::Unrecognized)?)
            }
        })
    }
}

/// Adds the durations `steps` to the timestamp `start`, which is in units of `precision`. Returns `None` if a duration
/// has no unit, depends on the calendar or is not a multiple of that precision, or if the result overflows.
pub(super) fn add_durations(start: i64, steps: &[Duration], precision: Precision) -> Option<i64> {
    steps.iter().try_fold(start, |ticks, step| {
        if step.unit == Unit::Tick {
            return None;
        }
        ticks.checked_add(step.ticks(precision)?)
    })
}

/// A lookup table of the bytes that can affect where a parenthesized group ends.
const GROUP_DELIMITERS: [bool; 256] = {
    let mut stops = [false; 256];
    let bytes = b"()'\"`-/$";
    let mut at = 0;
    while at < bytes.len() {
        stops[bytes[at] as usize] = true;
        at += 1;
    }
    stops
};
