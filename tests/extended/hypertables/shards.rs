//! Tests sharded hypertables through failovers, splits and takeovers.

use std::cell::Cell;

use tests::fixtures::cluster::Cluster;
use tests::fixtures::pair::{ClusterPair, converged_rows};
use tests::fixtures::statements::{query_lines, run, run_each, wait_for_row};
use tests::{column, sqlstate, wait_for, wait_until};

use super::{ROWS_WITH_IDS, SHARDED, TABLE, upsert, with_small_chunks};

#[tokio::test]
async fn upserts_count_once_through_a_split_and_a_failover() {
    let mut cluster = Cluster::start_with(3, |_| with_small_chunks()).await;
    let admin = cluster.servers[0].connect("postgres").await;
    let setup = format!("CREATE DATABASE d VGROUPS 3 REPLICA 3; USE d; {TABLE} {SHARDED}; {}", upsert("'2020-01-01'"));
    run_each(&admin, &setup).await;
    let largest = "SELECT vgroup_id FROM timescaledb_information.chunks GROUP BY 1 HAVING sum(stored_rows) <= 45";
    let vgroups = column(&admin, largest).await;
    assert_eq!(vgroups.len(), 3);

    let writers = [cluster.servers[0].connect("d").await, cluster.servers[1].connect("d").await];
    let commits = Cell::new(1);
    let is_done = Cell::new(false);
    let write = async |client: &tokio_postgres::Client| {
        while !is_done.get() {
            match client.batch_execute(&upsert(&format!("date '2020-01-01' + {}", commits.get() / 4))).await {
                Ok(()) => commits.set(commits.get() + 1),
                Err(error) => assert_eq!(error.code().unwrap().code(), "40001", "{error:?}"),
            }
        }
    };
    let await_commits = async || {
        let seen = commits.get();
        wait_until("the writers go on", async || commits.get() > seen + 4).await;
    };
    let disturb = async {
        run(&admin, &format!("SPLIT VGROUP {}", vgroups[0])).await;
        wait_for(&admin, "SELECT count(*) FROM information_schema.ins_transactions", 0).await;
        await_commits().await;
        cluster.servers[2].kill();
        await_commits().await;
        is_done.set(true);
    };
    tokio::join!(write(&writers[0]), write(&writers[1]), disturb);
    let totals = "SELECT sum(n), count(*) - count(DISTINCT ts) FROM r GROUP BY device";
    assert_eq!(query_lines(&admin, totals).await, vec![format!("{}|0", commits.get()); 100]);
}

#[tokio::test]
async fn no_id_is_assigned_twice_after_a_takeover_and_a_return() {
    for options in ["WITH (tsdb.hypertable)", SHARDED] {
        let pair = ClusterPair::start(&with_small_chunks()).await;
        let both = pair.link_both_ways(&format!("{TABLE} {options}; {}", upsert("'2020-01-01'"))).await;
        if options != SHARDED {
            assert_eq!(sqlstate(&both[0], "CLUSTER r").await, "55000");
        }
        for (owner, day) in [(1, 2), (0, 3)] {
            run(&both[owner], "TAKE OVER").await;
            for time in ["'2020-01-01'", "'2019-01-01'", &format!("'2020-01-01 0{day}:00'")] {
                run(&both[owner], &upsert(time)).await;
            }
            run(&both[owner], "SELECT drop_chunks('r', date '2019-06-01')").await;
            assert_eq!(converged_rows(&both, ROWS_WITH_IDS).await.len(), 100 * day);
        }

        // The old owner writes rows that the new one never sees, so its table must be copied again.
        pair.run_on_both("stop");
        run(&both[0], &upsert("'2020-01-01 08:00'")).await;
        run_each(&both[1], &format!("TAKE OVER FORCE; {}", upsert("'2020-01-01'"))).await;
        pair.run_on_both("restart");
        wait_for_row(&both[0], "SHOW REPLICAS", "never reached").await;
        run(&both[0], "TRUNCATE r").await;
        wait_for(&both[0], "SELECT count(*) = 300 AND sum(n) = 600 FROM r", "t").await;
        converged_rows(&both, ROWS_WITH_IDS).await;
    }
}
