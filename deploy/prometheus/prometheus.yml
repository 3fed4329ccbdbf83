# Scrapes a Millrace cluster of three hosts. Replace the targets, and keep the job names: the alerts and the dashboard use them.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: millrace-broker
    # Takes partition offsets from a controller, so that one target has all that kafka_exporter's dashboards need.
    # Set this on both jobs or on neither.
    params: &params
      offsets: [controller]
    static_configs:
      - targets: ["millrace-1.example.com:10092", "millrace-2.example.com:10092", "millrace-3.example.com:10092"]
        labels:
          cluster: millrace
    # Only Strimzi's dashboards need these labels.
    relabel_configs: &strimzi
      - {target_label: namespace, replacement: default}
      - {target_label: container, replacement: kafka}
      - {target_label: strimzi_io_cluster, source_labels: [cluster]}
      - {target_label: strimzi_io_name, source_labels: [cluster], replacement: "${1}-kafka"}
      - {target_label: kubernetes_pod_name, source_labels: [cluster, __address__], separator: "-"}

  - job_name: millrace-controller
    params: *params
    static_configs:
      - targets: ["millrace-1.example.com:11092", "millrace-2.example.com:11092", "millrace-3.example.com:11092"]
        labels:
          cluster: millrace
    relabel_configs: *strimzi
    # The leading controller exports kafka_exporter's series. Label them with the cluster instead of that controller, so that a
    # dashboard's selected instance stays valid after a failover.
    metric_relabel_configs:
      - source_labels: [__name__, cluster]
        regex: &exporter "kafka_(?:brokers|broker_info|topic_.+|consumergroup_.+);(.+)"
        target_label: instance
      - source_labels: [__name__, cluster]
        regex: *exporter
        target_label: kubernetes_pod_name
        replacement: "${1}-kafka-exporter"

  - job_name: millrace-registry
    static_configs:
      - targets: ["millrace-1.example.com:8081", "millrace-2.example.com:8081", "millrace-3.example.com:8081"]
        labels:
          cluster: millrace
