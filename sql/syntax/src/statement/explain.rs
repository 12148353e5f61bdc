//! The options of EXPLAIN.

/// The output format of EXPLAIN.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ExplainFormat {
    /// One row for each line.
    #[default]
    Text,
    /// One JSON document.
    Json,
    /// One XML document.
    Xml,
}
