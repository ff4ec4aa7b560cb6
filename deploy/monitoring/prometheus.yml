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
    # Each node lists all nodes and shards, with the label "cluster" that alerts and dashboard need.
    # Two are asked, so that Prometheus can start while one of them is down.
    http_sd_configs:
      - url: https://10.0.1.1:5436/targets
        authorization: { type: Bearer, credentials_file: quorate.token }
        tls_config: { ca_file: quorate-ca.pem }
      - url: https://10.0.1.2:5436/targets
        authorization: { type: Bearer, credentials_file: quorate.token }
        tls_config: { ca_file: quorate-ca.pem }
    metric_relabel_configs:
      - action: labeldrop
        regex: exported_cluster
