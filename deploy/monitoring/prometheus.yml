# A complete configuration: prometheus --config.file=prometheus.yml
# The alerts for nodes that do not answer expect a job whose name begins with liferaft, one for each
# cluster.
global:
  scrape_interval: 10s
  evaluation_interval: 10s

rule_files: [alerts.yml]

scrape_configs:
  - job_name: liferaft
    static_configs:
      - targets: ["10.0.0.1:7500", "10.0.0.2:7500", "10.0.0.3:7500"]
