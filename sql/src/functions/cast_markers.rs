//! Names of the functions that mark an operand for conversion. The planner replaces them once it knows the operand's type.

/// Marks an operand of a cast to VARCHAR. A timestamp is converted to its tick count before it becomes text.
pub(crate) const AS_VARCHAR: &str = "__as_varchar";
/// Marks an operand of a cast to NCHAR. A timestamp is converted to its tick count before it becomes text.
pub(crate) const AS_NCHAR: &str = "__as_nchar";
/// Marks an operand of a cast to a timestamp. A fractional number or a boolean is converted to an integer first.
pub(crate) const AS_TIME: &str = "__as_time";
/// Marks an operand that is converted to a double if it is a numeric.
pub(crate) const AS_INEXACT: &str = "__as_inexact";

pub(crate) const ALL: [&str; 4] = [AS_VARCHAR, AS_NCHAR, AS_TIME, AS_INEXACT];
