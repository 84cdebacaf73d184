# Prometheus in the `demo` profile of compose.yaml.
global:
  scrape_interval: 5s
  evaluation_interval: 15s
rule_files:
  - alerts.yaml
scrape_configs:
  - job_name: trouped
    static_configs:
      - targets: ["m1:2379", "m2:2379", "m3:2379"]
