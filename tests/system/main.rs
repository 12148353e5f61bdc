//! Whole-system proofs over real server processes.
//!
//! [`durability`] kills them, [`wire`] sends them what clients and enemies send, [`clients`] runs real drivers,
//! [`postgres`], [`session`] and [`random`] compare with PostgreSQL 15, [`process`] starts and stops them, [`pushdown`] asks in
//! three ways, [`plans`] again and again, [`doors`] tries what is not for everybody,
//! [`stopping`] ends what runs, [`bad_days`] takes the disk away, [`space`] asks for
//! it back, [`prepared`] executes INSERTs many times, [`plain`] lets writers of one table meet, [`parameters`] converts what they are given,
//! [`memory`], [`spilling`] and [`wide`] ask for more than there is, [`cluster`] runs three processes
//! as one, [`arbitrator`] two and one that only votes, [`encryption`] shows them certificates, [`power`] cuts the power of all,
//! [`released`] opens the data of older versions, [`large`] sends statements that are long and deep, [`portals`] names what Bind made, [`losses`] takes two of three away for good, [`manual`]
//! runs the examples of the docs, [`dialect`] logs in as TDengine's applications do, [`walks`] asks PostgreSQL in plain SQL what
//! their clauses mean, [`replicas`] has two clusters take each other's changes,
//! [`remote`] burns a server whose log lives elsewhere,
//! [`stores`] loses, prunes and rolls back stores of backups, [`buckets`] uses S3 servers that lack features,
//! [`regions`] reads near replicas.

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
