//! Edits parts of a stored query, and leaves the rest as the user wrote it.

use std::collections::BTreeMap;

use model::Result;
use sqlparser::tokenizer::{Span, Token, TokenWithSpan};

use super::apply_edits;
use crate::parser::lexer;
use crate::parser::preprocess::is_word;
use crate::statement::ParserOptions;

/// The keywords that can follow a select list.
const CLAUSE_KEYWORDS: [&str; 9] =
    ["FROM", "WHERE", "HAVING", "ORDER", "LIMIT", "OFFSET", "UNION", "INTERSECT", "EXCEPT"];

/// Collects replacements in the text of a query. Positions are those of its syntax tree, which start at 1.
pub struct QueryEditor<'a> {
    text: &'a str,
    tokens: Vec<TokenWithSpan>,
    /// The end and the new text of each replaced range, by its start.
    edits: BTreeMap<u64, (u64, String)>,
}

impl<'a> QueryEditor<'a> {
    /// Starts to edit `text`.
    ///
    /// # Errors
    ///
    /// Fails if the text is not valid SQL.
    pub fn new(text: &'a str) -> Result<Self> {
        Ok(Self { text, tokens: lexer::lex(text, ParserOptions::default())?, edits: BTreeMap::new() })
    }

    /// Replaces each `TABLE t` with the equivalent `SELECT * FROM t`.
    pub fn expand_table_commands(&mut self) {
        for (at, token) in self.tokens.iter().enumerate().filter(|(_, token)| is_word(token, "TABLE")) {
            if !self.is_label(at) {
                self.edits.insert(token.span.start.column, (token.span.end.column, "SELECT * FROM".to_owned()));
            }
        }
    }

    /// Replaces the text of `span`. A replacement inside another one has no effect.
    pub fn replace(&mut self, span: Span, new: String) {
        self.edits.insert(span.start.column, (span.end.column, new));
    }

    /// Replaces a select list item, from the position `start` to its end. Its SELECT is at the position `select`.
    pub fn replace_item(&mut self, select: u64, start: u64, new: String) {
        self.edits.insert(start, (self.find_item_end(select, start), new));
    }

    /// Appends an alias to the select list item that contains the position `inside`.
    pub fn name_item(&mut self, select: u64, inside: u64, alias: &str) {
        let end = self.find_item_end(select, inside);
        self.edits.insert(end, (end, format!(" AS {alias}")));
    }

    /// Inserts `new` after the table name or alias that ends at `end`, in place of any column list there.
    pub fn replace_column_list(&mut self, end: u64, new: String) {
        let rest = &self.tokens[self.index_of(end)..];
        let list = rest.first().filter(|first| first.token == Token::LParen);
        let close = list.and_then(|_| rest.iter().find(|token| token.token == Token::RParen));
        self.edits.insert(end, (close.map_or(end, |close| close.span.end.column), new));
    }

    /// Returns the edited text.
    #[must_use]
    pub fn finish(self) -> String {
        let letters: Vec<char> = self.text.chars().collect();
        let is_name_letter = |letter: char| letter.is_alphanumeric() || "_\"`".contains(letter);
        let touches = |at: u64| letters.get(at as usize).copied().is_some_and(is_name_letter);
        let mut edits = Vec::new();
        let mut copied_to = 1;
        for (start, (end, mut new)) in self.edits {
            if start < copied_to {
                continue;
            }
            if start > 1 && touches(start - 2) && new.starts_with(is_name_letter) {
                new.insert(0, ' ');
            }
            if touches(end - 1) {
                new.push(' ');
            }
            edits.push((start - 1, end - 1, new));
            copied_to = end;
        }
        apply_edits(self.text, edits)
    }

    fn index_of(&self, position: u64) -> usize {
        self.tokens.partition_point(|token| token.span.start.column < position)
    }

    /// Returns whether the word with this index is a name even if it is spelled like a keyword.
    fn is_label(&self, at: usize) -> bool {
        self.tokens[..at].last().is_some_and(|before| before.token == Token::Period || is_word(before, "AS"))
    }

    /// Returns whether the token with this index starts the clause after a select list.
    fn ends_select_list(&self, at: usize) -> bool {
        let [.., before, token] = &self.tokens[..=at] else { return false };
        let is_part_of_item = is_word(before, "DISTINCT");
        CLAUSE_KEYWORDS.iter().any(|keyword| is_word(token, keyword)) && !is_part_of_item && !self.is_label(at)
    }

    fn find_item_end(&self, select: u64, inside: u64) -> u64 {
        let mut depth = 0;
        let mut end = inside;
        for (at, token) in self.tokens.iter().enumerate().skip(self.index_of(select)) {
            match token.token {
                Token::LParen | Token::LBracket => depth += 1,
                Token::RParen | Token::RBracket => depth -= 1,
                _ => {}
            }
            let may_end = depth == 0 && token.span.start.column > inside;
            if depth < 0 || (may_end && (token.token == Token::Comma || self.ends_select_list(at))) {
                break;
            }
            end = token.span.end.column;
        }
        end
    }
}
