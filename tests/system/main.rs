//! System tests, which run against real server processes.
//!
//! Each module covers one area, such as durability under kill -9, the wire protocol, real drivers, memory limits,
//! clusters, backups or replication. [`postgres`], [`session`] and [`random`] compare results with PostgreSQL 15, and
//! [`manual`] runs the examples in the documentation.

mod arbitrator;
mod backup;
mod bad_days;
mod buckets;
mod clients;
mod cluster;
mod dialect;
mod doors;
mod drills;
mod durability;
mod encryption;
mod hosts;
mod large;
mod last_cuts;
mod latency;
mod logins;
mod losses;
mod manual;
mod memory;
mod own_rows;
mod parameters;
mod plain;
mod plans;
mod portals;
mod postgres;
mod power;
mod prepared;
mod process;
mod proxy;
mod proxy_sites;
mod pushdown;
mod random;
mod regions;
mod released;
mod remote;
mod replica_contents;
mod replicas;
mod restore;
mod schedules;
mod session;
mod space;
mod spilling;
mod stopping;
mod stores;
mod switchover;
mod walks;
mod wide;
mod wire;
