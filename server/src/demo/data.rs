//! Loads the demo's readings: real ones in a checkout of the repository, and generated ones elsewhere.

use std::f64::consts::TAU;
use std::path::Path;

use model::Result;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::client::transfer::TransferSession;
use crate::import::{QueryRunner, file_error};
use crate::stdio::print_status;

/// The files of real readings, relative to the working directory.
const FILES: [&str; 2] = ["tests/data/ETTh1.csv", "tests/data/ETTh2.csv"];
/// The tag of each device, which also names its table.
const STATIONS: [&str; 4] = ["north", "south", "east", "west"];
/// 2017-01-01 00:00 UTC. The real readings cover this time too, so the same queries work on both.
const GENERATED_START_MS: i64 = 1_483_228_800_000;
const GENERATED_HOURS: u32 = 90 * 24;

const SCHEMA: [&str; 3] = [
    "CREATE DATABASE demo KEEP 36500 DURATION 365 VGROUPS 1",
    "USE demo",
    "CREATE STABLE transformers (ts TIMESTAMP, hufl DOUBLE, hull DOUBLE, mufl DOUBLE, mull DOUBLE, lufl DOUBLE, \
     lull DOUBLE, ot DOUBLE) TAGS (station VARCHAR(16))",
];

const CREDIT: &str = "\
Loading two years of real hourly readings of two electricity transformers. The station names are made up.
Source: Electricity Transformer Dataset (Zhou et al., \"Informer\", AAAI 2021), CC BY-ND 4.0; \
see tests/data/README.md.";

/// Creates and fills the database `demo`, and returns the number of rows.
pub(super) async fn load(session: &mut TransferSession) -> Result<u64> {
    let devices = read_devices()?;
    for statement in SCHEMA {
        session.query_row(statement).await?;
    }
    let mut rows = 0;
    for (station, csv) in STATIONS.into_iter().zip(devices) {
        session.query_row(&format!("CREATE TABLE {station} USING transformers TAGS ('{station}')")).await?;
        let mut copy = session.begin_copy(&format!("COPY {station} FROM STDIN (FORMAT csv, HEADER true)")).await?;
        copy.send(csv).await?;
        rows += copy.finish().await?;
    }
    Ok(rows)
}

/// Returns the readings of each device as CSV, and says where they come from.
fn read_devices() -> Result<Vec<Vec<u8>>> {
    let paths = FILES.map(Path::new);
    if paths.iter().all(|path| path.is_file()) {
        print_status(format_args!("{CREDIT}\nFiles: {}", FILES.join(", ")));
        return paths
            .iter()
            .map(|path| std::fs::read(path).map_err(|fault| file_error("read", path, &fault)))
            .collect();
    }
    print_status("Loading generated readings of four transformers. A checkout of the repository has real ones.");
    Ok((0..STATIONS.len() as u32).map(generate_readings).collect())
}

/// Generates loads with a daily cycle, and an oil temperature that follows the load and the weather.
fn generate_readings(device: u32) -> Vec<u8> {
    let mut random = StdRng::seed_from_u64(device.into());
    let mut weather = 0.0_f64;
    let mut csv = "ts,hufl,hull,mufl,mull,lufl,lull,ot\n".to_owned();
    for hour in 0..GENERATED_HOURS {
        let day = f64::from(hour) / 24.0;
        let load = f64::from(8 + 4 * device) - 3.0 * (TAU * day).cos() + random.random_range(-1.0..1.0);
        weather = 0.99 * weather + random.random_range(-0.5..0.5);
        let loads = [1.0, 0.3, 0.6, 0.15, 0.4, 0.1].map(|share| format!("{:.2}", share * load)).join(",");
        let time_ms = GENERATED_START_MS + i64::from(hour) * 3_600_000;
        csv += &format!("{time_ms},{loads},{:.2}\n", load + weather + day / 10.0);
    }
    csv.into_bytes()
}
