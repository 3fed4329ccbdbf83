# Scrapes the cluster of compose.yml. The alerts and the dashboard depend on the job names.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: millrace-broker
    static_configs:
      - targets: ["broker-1:10092", "broker-2:10092", "broker-3:10092"]
        labels:
          cluster: millrace

  - job_name: millrace-controller
    static_configs:
      - targets: ["controller-1:11092", "controller-2:11092", "controller-3:11092"]
        labels:
          cluster: millrace

  - job_name: millrace-registry
    static_configs:
      - targets: ["registry:8081"]
        labels:
          cluster: millrace
