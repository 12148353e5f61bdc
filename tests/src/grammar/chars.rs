//! Generates queries on `char(n)`, `varchar` and `text` from the rules in `chars.txt`.

use super::Grammar;

/// Creates and fills the table. Its values differ in their trailing spaces.
pub const SETUP: &str = "CREATE TABLE codes (
        id int PRIMARY KEY, short char(4), long char(6), varying varchar(6), note text, shorts char(3)[]
    );
    INSERT INTO codes VALUES
        (1, 'ab', 'ab', 'ab', 'ab', '{ab,cd}'),
        (2, 'ab', 'cd', 'ab  ', 'ab ', '{cd,NULL}'),
        (3, NULL, 'ab', 'cd ', 'ab  ', NULL),
        (4, 'cd', NULL, NULL, 'cd', '{}'),
        (5, '', '€', '€ ', NULL, '{€}'),
        (6, 'abcd', E'ab\\t', ' ', '', '{abc,ab}')";

/// The type and the value of the parameters that every query declares: a `text`, a `varchar` and a `bpchar`.
const DECLARED: [(u32, &str); 3] = [(25, "ab "), (1043, "ab  "), (1042, "cd ")];

/// Returns the query of a seed, with the type and the value of each parameter. The type 0 is left to the server.
#[must_use]
pub fn generate(seed: u64) -> (String, Vec<(u32, &'static str)>) {
    let text = Grammar::new(seed).expand_rule(include_str!("chars.txt"), "query");
    let mut parameters = DECLARED.to_vec();
    let mut sql = String::new();
    for character in text.chars() {
        match character {
            '«' => sql.push('{'),
            '»' => sql.push('}'),
            '?' => {
                parameters.push((0, "ab "));
                sql += &format!("${}", parameters.len());
            }
            other => sql.push(other),
        }
    }
    (sql, parameters)
}
