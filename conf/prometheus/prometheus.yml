# Prometheus for a cluster on one machine: promtool check config conf/prometheus/prometheus.yml
# Each program needs metricsExporterType=PROM, and metricsPromExporterHost if Prometheus runs elsewhere; see docs/reference/metrics.md.
global:
  scrape_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: minimq-namesrv
    static_configs:
      - targets: ["127.0.0.1:5558"]
  - job_name: minimq-broker
    static_configs:
      - targets: ["127.0.0.1:5557"]
  - job_name: minimq-filtersrv
    static_configs:
      - targets: ["127.0.0.1:5559"]
