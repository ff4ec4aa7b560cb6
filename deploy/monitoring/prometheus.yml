# An example for Prometheus: see docs/monitoring.md. Paths start at this file's directory.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  # One job per cluster. Its name must begin with "quorate".
  - job_name: quorate
    scheme: https
    authorization:
      credentials_file: quorate.token # quorate secret monitoring
    tls_config:
      ca_file: quorate-ca.pem # quorate secret authority
    static_configs:
      - targets: ["10.0.1.1:5436", "10.0.1.2:5436", "10.0.1.3:5436"]
        labels:
          # Alerts and dashboard need this label on every series. Give each cluster another name.
          cluster: main
      # Each further shard is a group with its own name:
      # - targets: ["10.0.2.1:5436", "10.0.2.2:5436", "10.0.2.3:5436"]
      #   labels: { cluster: main-s2 }
    metric_relabel_configs:
      - action: labeldrop
        regex: exported_cluster
