//! What the demo prints: three queries with their results, and how to continue.

use std::net::SocketAddr;

use model::{Error, Result};
use syntax::pgvalue::TimeZone;

use crate::client::parse_config;
use crate::client::raw::RawConnection;
use crate::client::transfer::TransferServer;
use crate::process::connectable_address;
use crate::shell::format_result;
use crate::stdio::print_status;

const QUERIES: [&str; 3] = [
    "-- The latest oil temperature (ot) of each transformer.\n\
     SELECT station, count(*) AS readings, max(ts) AS latest, round(last(ot), 1) AS oil\n\
     FROM transformers GROUP BY station ORDER BY station;",
    "-- One transformer, downsampled to calendar months.\n\
     SELECT _wstart, round(avg(ot), 1) AS oil, round(max(ot), 1) AS peak\n\
     FROM north WHERE ts >= '2017-01-01' AND ts < '2017-04-01' INTERVAL(1n);",
    "-- Two transformers, joined hour by hour.\n\
     SELECT count(*) AS hours, round(avg(s.ot - n.ot), 1) AS south_warmer_by\n\
     FROM north n JOIN south s ON n.ts = s.ts;",
];

const CHART_QUERY: &str = "SELECT _wstart, station, avg(ot) FROM demo.transformers PARTITION BY station INTERVAL(1w);";

/// Loads the data into the server at these addresses, and prints the tour.
pub(super) async fn present(pg: SocketAddr, http: SocketAddr) -> Result<()> {
    let pg = connectable_address(pg);
    let http = connectable_address(http);
    // The parameters override PGSSLMODE and PGSSLROOTCERT, which are meant for other servers.
    let url = |database| format!("postgresql://{pg}/{database}?sslmode=disable&sslrootcert=");
    let mut session = TransferServer { server: url("postgres") }.connect(TimeZone::UTC).await?;
    let rows = super::data::load(&mut session).await?;
    print_status(format_args!("Loaded {rows} rows into the database demo.\n"));
    let mut connection = RawConnection::connect(&parse_config(&url("demo"))?).await?;
    for query in QUERIES {
        let table = format_result(&connection.query(query).await?).map_err(Error::internal)?;
        print_status(format_args!("{query}\n{}\n", table.trim_end()));
    }
    print_next_steps(pg, http);
    Ok(())
}

fn print_next_steps(pg: SocketAddr, http: SocketAddr) {
    let program = std::env::args_os().next().unwrap_or_else(|| "marigraph".into());
    print_status(format_args!("The console is at http://{http}/ (user root, no password)."));
    print_status(format_args!("For a first chart, run this query there and click Chart:\n    {CHART_QUERY}"));
    print_status("Or connect from another terminal, with one of:");
    print_status(format_args!("    {} sql --server {pg}/demo", program.display()));
    print_status(format_args!("    psql -h {} -p {} -U root demo\n", pg.ip(), pg.port()));
    if cfg!(debug_assertions) {
        print_status("This build is not optimized. Use `make serve` for real use and for any measurement.");
    }
    print_status("Press Ctrl-C to stop the demo and delete its data.");
}
