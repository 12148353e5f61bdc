//! Names of the functions that mark an operand for conversion. The planner replaces them once it knows the operand's type.

/// A time becomes its ticks before it becomes text.
pub(crate) const AS_VARCHAR: &str = "__as_varchar";
/// The same for a cast to NCHAR.
pub(crate) const AS_NCHAR: &str = "__as_nchar";
/// A fraction or a truth value becomes an integer before it becomes a time.
pub(crate) const AS_TIME: &str = "__as_time";
/// A numeric becomes a double.
pub(crate) const AS_INEXACT: &str = "__as_inexact";

pub(crate) const ALL: [&str; 4] = [AS_VARCHAR, AS_NCHAR, AS_TIME, AS_INEXACT];
