//! The values that statements receive and return, and their conversion to the types of columns.

pub(crate) mod coerce;
