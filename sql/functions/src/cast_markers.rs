//! Names of the functions that mark an operand for conversion. The planner replaces them once it knows the operand's
//! type.

/// The name of the placeholder function around `x` in `CAST(x AS VARCHAR)`. If `x` is a timestamp, the planner converts
/// it to its integer value since the epoch, so that the cast prints a number.
pub const AS_VARCHAR: &str = "__as_varchar";
/// The name of the placeholder function around `x` in `CAST(x AS NCHAR)`. If `x` is a timestamp, the planner converts
/// it to its integer value since the epoch, so that the cast prints a number.
pub const AS_NCHAR: &str = "__as_nchar";
/// The name of the placeholder function around `x` in `CAST(x AS TIMESTAMP)`. If `x` is a fractional number or a
/// boolean, the planner converts it to an integer first.
pub const AS_TIME: &str = "__as_time";
/// The name of a placeholder function that tells the planner to cast a NUMERIC argument to DOUBLE.
pub const AS_INEXACT: &str = "__as_inexact";

/// The names of all cast markers.
pub const ALL: [&str; 4] = [AS_VARCHAR, AS_NCHAR, AS_TIME, AS_INEXACT];
