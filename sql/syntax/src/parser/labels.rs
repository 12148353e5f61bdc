//! Implements `column_names = 'written'`, which names a select list item without an alias after its text: `count(*)`
//! instead of `count`.
//!
//! The text of each item comes from the tokens. The syntax tree determines which items already have a name.

use std::collections::HashMap;
use std::ops::ControlFlow;

use sqlparser::ast::{Expr, FunctionArg, FunctionArgExpr, FunctionArguments, Ident, Query, Select, SelectItem};
use sqlparser::tokenizer::{Token, TokenWithSpan};

use super::preprocess::{is_word, reads_catalogs};
use crate::visit::{VisitMut, VisitorMut};

/// The keywords that end a select list.
const SELECT_LIST_ENDS: [&str; 13] = [
    "FROM",
    "WHERE",
    "GROUP",
    "HAVING",
    "ORDER",
    "LIMIT",
    "OFFSET",
    "FETCH",
    "FOR",
    "INTO",
    "UNION",
    "INTERSECT",
    "EXCEPT",
];

/// The maximum length of an expression whose text is used as its result column's name. Longer ones get PostgreSQL's
/// default name, because nested subqueries would repeat their text at every level.
const CHARACTERS_MAX: usize = 1024;

/// The column name derived from the text of one select list item.
pub(super) struct Label {
    pub(super) text: String,
    /// The character position just after the select list item in the SQL text, where `AS name` can be inserted.
    pub(super) end: u64,
}

/// The column names derived for all select lists of a statement.
#[derive(Default)]
pub(super) struct Labels {
    /// The derived column names of each select list, keyed by the character position of its SELECT keyword. `None`
    /// stands for an item that is empty or too long to serve as a name.
    lists: HashMap<u64, Vec<Option<Label>>>,
    /// The derived column names that were added to the query as aliases. They are kept so that a view's stored SQL can
    /// include them too.
    pub(super) applied: Vec<Label>,
}

impl Labels {
    /// Derives a result column name from the text of each select list item, such as `count(*)`. Queries of the system
    /// catalogs are skipped and keep PostgreSQL's names.
    pub(super) fn from_tokens(text: &str, tokens: &[TokenWithSpan]) -> Self {
        let selects: Vec<usize> = (0..tokens.len()).filter(|at| is_word(&tokens[*at], "SELECT")).collect();
        if selects.is_empty() || reads_catalogs(tokens) {
            return Self::default();
        }
        let letters: Vec<char> = text.chars().collect();
        let list =
            |at: usize| split_items(&tokens[at + 1..]).into_iter().map(|item| derive_label(&letters, item)).collect();
        Self {
            lists: selects.into_iter().map(|at| (tokens[at].span.start.column, list(at))).collect(),
            applied: Vec::new(),
        }
    }

    /// Gives each unnamed select list item in `query` and its subqueries an alias that is its own SQL text.
    pub(super) fn apply(&mut self, query: &mut Query) {
        if !self.lists.is_empty() {
            let _ = query.visit(self);
        }
    }
}

impl VisitorMut for Labels {
    type Break = ();

    fn post_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        let labels = self.lists.remove(&select.select_token.0.span.start.column).unwrap_or_default();
        for (item, label) in select.projection.iter_mut().zip(labels) {
            if let (SelectItem::UnnamedExpr(expr), Some(label)) = (&mut *item, label)
                && !has_own_name(expr)
            {
                let expr = std::mem::replace(expr, Expr::Tuple(Vec::new()));
                *item = SelectItem::ExprWithAlias { expr, alias: Ident::with_quote('"', &label.text) };
                self.applied.push(label);
            }
        }
        ControlFlow::Continue(())
    }
}

/// Returns whether an expression already has a name: it is a column, or a call that expands to several columns.
fn has_own_name(expr: &Expr) -> bool {
    match expr {
        Expr::Identifier(_) | Expr::CompoundIdentifier(_) => true,
        Expr::Nested(inner) => has_own_name(inner),
        Expr::Function(call) => {
            let has_one_argument = matches!(&call.args, FunctionArguments::List(list)
                if matches!(list.args[..], [FunctionArg::Unnamed(FunctionArgExpr::Expr(_))]));
            !has_one_argument
                && matches!(&*call.name.to_string().to_ascii_lowercase(), "first" | "last" | "last_row" | "cols")
        }
        _ => false,
    }
}

/// Splits the select list at the start of `tokens` into its items.
fn split_items(tokens: &[TokenWithSpan]) -> Vec<&[TokenWithSpan]> {
    let is =
        |at: usize, words: &[&str]| tokens.get(at).is_some_and(|token| words.iter().any(|word| is_word(token, word)));
    let tags = is(0, &["TAGS"]) && matches!(tokens.get(1).map(|next| &next.token), Some(Token::Word(_)));
    let mut start = usize::from(tags || is(0, &["ALL", "DISTINCT"]));
    let mut items = Vec::new();
    let mut depth = 0_usize;
    let mut at = start;
    while let Some(token) = tokens.get(at) {
        let goes_on = || at > 0 && (tokens[at - 1].token == Token::Period || is(at - 1, &["AS", "DISTINCT", "WITHIN"]));
        match token.token {
            Token::LParen | Token::LBracket => depth += 1,
            Token::RParen | Token::RBracket if depth == 0 => break,
            Token::RParen if depth == 1 && is(start, &["ON"]) => (depth, start) = (0, at + 1),
            Token::RParen | Token::RBracket => depth -= 1,
            Token::Comma if depth == 0 => items.push(&tokens[std::mem::replace(&mut start, at + 1)..at]),
            _ if depth == 0 && (is(at, &["SELECT"]) || (is(at, &SELECT_LIST_ENDS) && !goes_on())) => break,
            _ => {}
        }
        at += 1;
    }
    items.push(&tokens[start..at]);
    items
}

/// Returns the result column name for a select list item: its text, in lower case except inside quotes. Returns `None`
/// if the item is empty or too long.
fn derive_label(letters: &[char], item: &[TokenWithSpan]) -> Option<Label> {
    let start = item.first()?.span.start.column;
    let end = item.last()?.span.end.column;
    let mut text =
        letters.get(start as usize - 1..end as usize - 1).filter(|text| text.len() <= CHARACTERS_MAX)?.to_vec();
    for word in item.iter().filter(|token| matches!(&token.token, Token::Word(word) if word.quote_style.is_none())) {
        let place = (word.span.start.column - start) as usize..(word.span.end.column - start) as usize;
        text[place].iter_mut().for_each(char::make_ascii_lowercase);
    }
    Some(Label { text: text.into_iter().collect(), end })
}
