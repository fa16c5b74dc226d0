# An example for Prometheus. docs/operations/metrics.md explains it.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  # The rules and the dashboard expect this name.
  - job_name: tidelog
    static_configs:
      # Every node, with the address of its `listen.metrics`. These are the admin addresses of
      # `tidelog up --base-port 7400`, which work on the same machine.
      - targets: ["127.0.0.1:7403", "127.0.0.1:7413", "127.0.0.1:7423"]
        labels:
          cluster: local
