global:
  scrape_interval: 15s
rule_files: [alerts.yml]
scrape_configs:
  - job_name: edgeflow
    scheme: https
    authorization: {credentials_file: /access/viewer}
    tls_config: {ca_file: /access/roots.pem}
    static_configs:
      - targets: ["cloud:7071"]
