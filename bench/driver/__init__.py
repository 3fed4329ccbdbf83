"""The driver behind `scripts/bench`, for every benchmark that compares Millrace with another server.

    __main__    chooses a suite, and writes its results even when it is interrupted
    suites/     one module for each mode of `scripts/bench`
    workloads   the table of workloads              ratios, chart, report   what is made of the results
    lab         which servers run, and on which cores and ports             servers   how each one starts, and its topics
    clients/    the programs that send the load     host, disk              CPU time and device writes during a run
    options     the flags that suites share         rounds, warm_up         interleaving, and Kafka's warm-up
    store_delay adds latency to an object store     incidents/              the faults, profiles and clusters of --incidents and --profiles
    external    a cluster that already runs         latency_chart           latency over time and by percentile

Servers are started by the tests' launchers, so tests, tests/clients and tests/conformance must be on the module path."""
