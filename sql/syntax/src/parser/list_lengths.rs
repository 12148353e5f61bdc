//! Rejects lists that are too long, before anything is built from their items.

use model::{Result, error};
use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Token, TokenWithSpan};

/// The most items in a list of columns, keys, arguments or tables. The protocol cannot describe more result columns.
pub const LIST_ITEMS_MAX: usize = i16::MAX as usize;

/// The list that is being read at one level of parentheses.
struct OpenList {
    /// The list's name in an error, or `None` if it holds data and may have any length.
    kind: Option<&'static str>,
    items: usize,
}

impl OpenList {
    const fn new(kind: Option<&'static str>) -> Self {
        Self { kind, items: 1 }
    }
}

/// Checks the length of every list other than the rows of VALUES, the members of IN and the elements of an array.
///
/// # Errors
///
/// 54011, positioned at the comma that exceeds [`LIST_ITEMS_MAX`].
pub(super) fn check(tokens: &[TokenWithSpan]) -> Result<()> {
    if tokens.len() < 2 * LIST_ITEMS_MAX {
        return Ok(());
    }
    let mut enclosing = Vec::new();
    let mut list = OpenList::new(Some("lists"));
    let mut previous = Keyword::NoKeyword;
    for token in tokens {
        let keyword = if let Token::Word(word) = &token.token { word.keyword } else { Keyword::NoKeyword };
        match (&token.token, keyword) {
            (Token::LParen | Token::LBracket, _) => {
                let holds_data = token.token == Token::LBracket || previous == Keyword::IN;
                enclosing.push(std::mem::replace(&mut list, OpenList::new((!holds_data).then_some("lists"))));
            }
            (Token::RParen | Token::RBracket, _) if let Some(outer) = enclosing.pop() => list = outer,
            (_, Keyword::SELECT | Keyword::RETURNING) => list = OpenList::new(Some("target lists")),
            (_, Keyword::FROM | Keyword::BY | Keyword::SET) => list = OpenList::new(Some("lists")),
            (_, Keyword::VALUES) => list = OpenList::new(None),
            (Token::Comma, _) => list.items += 1,
            _ => {}
        }
        if let Some(kind) = list.kind.filter(|_| list.items > LIST_ITEMS_MAX) {
            let error = error!(TooManyColumns, "{kind} can have at most {LIST_ITEMS_MAX} entries");
            return Err(error.at(token.span.start.column as u32));
        }
        previous = keyword;
    }
    Ok(())
}
