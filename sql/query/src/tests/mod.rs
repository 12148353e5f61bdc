//! Tests of the system catalogs and of functions, which need the planner to run them.

mod clients;
mod fixture;
mod function_classes;
mod functions;
mod show;
