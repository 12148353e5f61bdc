//! Counts the verdicts of a run, and prints its failures and its progress.

use std::collections::BTreeMap;

use super::comparison::Verdict;

/// The number of queries between two progress reports.
const PROGRESS_STEP: usize = 1000;
/// Errors count as one kind if this many leading characters of their messages are equal.
const MESSAGE_PREFIX: usize = 70;

/// The counts and errors of a run of random queries.
#[derive(Default)]
pub(super) struct Report {
    queries: usize,
    failed: usize,
    rejected: usize,
    skipped: usize,
    /// The number of equal answers, by oracle.
    equal: BTreeMap<&'static str, usize>,
    /// The count and the shortest case of each kind of error.
    errors: BTreeMap<String, (usize, String)>,
}

impl Report {
    /// Records the verdicts on one query. `case` describes how to reproduce it.
    pub(super) fn record(&mut self, case: &str, verdicts: Vec<(&'static str, Verdict)>) {
        let mut failures = Vec::new();
        let mut refusal = None;
        let mut skip = None;
        for (oracle, verdict) in verdicts {
            match verdict {
                Verdict::Equal => *self.equal.entry(oracle).or_default() += 1,
                Verdict::Skipped(error) => skip = Some(format!("SKIPPED by {oracle}: {error}")),
                Verdict::Rejected(error) => refusal = Some(format!("REFUSED {error}")),
                Verdict::Failed(why) => failures.push(format!("  {oracle}: {why}")),
            }
        }
        self.queries += 1;
        self.rejected += usize::from(refusal.is_some());
        self.skipped += usize::from(skip.is_some());
        if let Some(error) = refusal.or(skip) {
            let (count, shortest) = self.errors.entry(error.chars().take(MESSAGE_PREFIX).collect()).or_default();
            *count += 1;
            if shortest.is_empty() || case.len() < shortest.len() {
                case.clone_into(shortest);
            }
        }
        if !failures.is_empty() {
            self.failed += 1;
            println!("FAILED {case}\n{}\n", failures.join("\n"));
        }
        if self.queries.is_multiple_of(PROGRESS_STEP) {
            println!("{}\n", self.summarize());
        }
    }

    fn summarize(&self) -> String {
        let Self { queries, failed, rejected: refused, skipped, equal, .. } = self;
        format!(
            "{queries} queries: {failed} failed, {refused} refused, {skipped} skipped by an oracle; \
             equal answers: {equal:?}"
        )
    }

    /// Prints the errors and the counts. Fails the test if a query failed or too many were not compared.
    pub(super) fn finish(&self) {
        for (error, (count, case)) in &self.errors {
            println!("{error} ({count} times)\n{case}\n");
        }
        println!("{}", self.summarize());
        assert_eq!(self.failed, 0, "queries gave wrong answers or internal errors");
        assert!(
            self.rejected + self.skipped <= self.queries.div_ceil(50),
            "more than 2% of the queries were not compared"
        );
    }
}
