"""The parts of `scripts/bench --incidents`: clusters, faults, the load, and its accounting."""
