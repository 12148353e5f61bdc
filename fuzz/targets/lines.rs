//! Parses line protocol.
#![no_main]

use syntax::points::lines::LineBatch;
use syntax::points::{Point, PointSource, Position};

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let batch = LineBatch { data: data.to_vec(), is_last: true, unit_ns: 1000 };
    let (mut position, mut point) = (Position::default(), Point::default());
    while let Some(outcome) = batch.read_point(&mut position, &mut point) {
        let _ = outcome.and_then(|()| batch.decode_series(point.series_key));
    }
});
