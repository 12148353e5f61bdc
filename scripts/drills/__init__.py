"""The disaster recovery drills that `scripts/drill` runs."""
