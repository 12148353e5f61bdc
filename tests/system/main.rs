//! The system tests of the core suite, which run against real server processes.
//!
//! Each module covers one area, such as durability under kill -9, the wire protocol, failover or restores. [`manual`]
//! runs the examples in the documentation. These tests are quick and need only psql. Others belong in `../extended`.

mod access_control;
mod aggregate_cache;
mod audit;
mod batched_executions;
mod cardinality;
mod catalogs;
mod clients;
mod cluster;
mod cold_storage;
mod command_fixture;
mod comments;
mod costs;
mod demo;
mod dialect;
mod durability;
mod equivalence;
mod erasure;
mod export;
mod extreme_arguments;
mod grafana;
mod hosts;
mod import;
mod import_copy;
mod import_options;
mod lasting_plans;
mod logins;
mod manual;
mod mutable_functions;
mod panics;
mod partial_writes;
mod prepared_inserts;
mod process;
mod reclaim;
mod refusals;
mod removed_settings;
mod restore;
mod reused_writes;
mod roles;
mod safeguards;
mod shell;
mod table_backups;
mod tls;
mod user_limits;
mod validation;
mod wire;
mod zone_rules;
