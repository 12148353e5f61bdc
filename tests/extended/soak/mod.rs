//! Runs three dnodes with little memory under an everyday load, checks their answers, and reports what grows.
//!
//! `make soak` sets `SOAK_MINUTES`. Without it, the run is too short for trends, and checks only the answers.

mod trends;
mod workload;

use std::time::Duration;

use tests::Options;
use tests::fixtures::cluster::Cluster;
use tests::fixtures::site::Site;

use trends::Trends;
use workload::Workload;

const MEMORY_MIB: u64 = 256;
/// A shorter run mostly fills the caches.
const TREND_DURATION_MIN: Duration = Duration::from_secs(20 * 60);

#[tokio::test]
async fn answers_stay_right_and_resources_level() {
    let seconds =
        std::env::var("SOAK_MINUTES").map_or(15, |minutes| 60 * minutes.parse::<u64>().expect("whole minutes"));
    let duration = Duration::from_secs(seconds);
    let site = Site::new();
    let options = Options::default()
        .set(&format!("memory={MEMORY_MIB}MiB"))
        .set("flush_interval_ms=30000")
        .set(&format!("backup_dir={}", site.path("store").display()));
    let cluster = Cluster::start_with(3, |_| options.clone()).await;
    let workload = Workload::create(&cluster.servers, &site.url(), duration).await;
    let ((), trends) = tokio::join!(workload.run(), Trends::record(&cluster.servers, &site, &workload, duration));
    workload.check_backup(&site.url()).await;
    assert_eq!(cluster.search_logs("panicked"), [""; 0]);
    trends.check_memory_bound(MEMORY_MIB);
    if duration >= TREND_DURATION_MIN {
        trends.check_growth();
    }
}
