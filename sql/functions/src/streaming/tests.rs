//! Checks that the results of streaming window functions do not depend on batch boundaries.

use arrow::array::{Array, Int64Array};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, rng_seed: RngSeed::Fixed(20), ..ProptestConfig::default() })]

    #[test]
    fn batch_size_does_not_affect_results(
        cells in prop::collection::vec(prop::option::of(0..3_i64), 1..40),
        option in 0..3_i64,
        size in 1..9_usize,
    ) {
        let rows = cells.len();
        let column = |cell: &dyn Fn(usize) -> Option<i64>|
            Arc::new((0..rows).map(cell).collect::<Int64Array>()) as ArrayRef;
        let time = column(&|row| Some(row as i64));
        let (value, option) = (column(&|row| cells[row]), column(&|_| Some(option)));
        let reach = column(&|row| Some(row as i64 + cells[row].unwrap_or(0)));
        let other = column(&|row| cells[rows - 1 - row]);
        for mut walker in windows::all().into_iter().chain(values::all()) {
            let arguments = match walker.name {
                "__session" => vec![&time, &reach],
                "__event_window" => vec![&time, &value, &other],
                "__count_window" | "__state_window" => vec![&time, &option, &value],
                _ => vec![&time, &value, &option, &option],
            };
            let part = |at: usize, limit: usize|
                arguments.iter().map(|array| array.slice(at, limit.min(rows - at))).collect::<Vec<_>>();
            let mut walk = (walker.new_evaluator)(&part(0, size))?;
            let mut pieces =
                (0..rows).step_by(size).map(|at| walk.process_rows(&part(at, size))).collect::<Result<Vec<_>>>()?;
            pieces.extend(walk.finish());
            let pieces = concat(&pieces.iter().map(AsRef::as_ref).collect::<Vec<_>>())?;
            prop_assert_eq!(pieces.len(), rows, "{}", walker.name);
            prop_assert_eq!(&pieces, &walker.evaluate_all(&part(0, rows), rows)?, "{}", walker.name);
        }
    }
}
