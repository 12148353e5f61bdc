//! System tests, which run against real server processes.
//!
//! Each module covers one area, such as durability under kill -9, the wire protocol, real drivers, memory limits,
//! clusters, backups or replication. [`postgres`], [`session`] and [`random`] compare results with PostgreSQL 15, and
//! [`manual`] runs the examples in the documentation.

mod access_control;
mod arbitrator;
mod backup;
mod backup_schedules;
mod catalogs;
mod clients;
mod cluster;
mod column_types;
mod dialect;
mod disk_space;
mod drills;
mod durability;
mod final_segments;
mod follower_reads;
mod grafana;
mod hosts;
mod key_lookups;
mod large_statements;
mod large_values;
mod latency;
mod locks;
mod logins;
mod manual;
mod memory;
mod notifications;
mod object_stores;
mod parameters;
mod plain_tables;
mod plan_cache;
mod portals;
mod postgres;
mod power_loss;
mod prepared_inserts;
mod process;
mod proxy;
mod proxy_failover;
mod pushdown;
mod quorum_recovery;
mod random;
mod released;
mod remote_wal;
mod replication;
mod replication_contents;
mod resource_exhaustion;
mod restore;
mod returning;
mod s3;
mod schema_changes;
mod schemas;
mod series_queries;
mod session;
mod session_termination;
mod spilling;
mod switchover;
mod tls;
mod uncommitted_rows;
mod wire;
mod write_rules;
