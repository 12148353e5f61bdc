//! Tests of the system catalogs and of functions, which need the planner to run them.

mod clients;
mod fixture;
mod functions;
mod show;
