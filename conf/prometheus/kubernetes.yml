# Prometheus for the nodes of the Helm chart, with the name minimq in the namespace mq. See docs/reference/kubernetes.md.
global:
  scrape_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: minimq-broker
    kubernetes_sd_configs:
      - role: pod
        namespaces: {names: [mq]}
    scheme: https
    tls_config: {ca_file: cluster.ca.pem, server_name: minimq}
    relabel_configs:
      # A pod has its address while it pulls the image.
      - source_labels: [__meta_kubernetes_pod_label_app, __meta_kubernetes_pod_phase, __meta_kubernetes_pod_container_port_name]
        regex: minimq;Running;metrics(-namesrv|-filter)?
        action: keep
      - {source_labels: [__meta_kubernetes_pod_container_port_name], regex: metrics-namesrv, target_label: job, replacement: minimq-namesrv}
      - {source_labels: [__meta_kubernetes_pod_container_port_name], regex: metrics-filter, target_label: job, replacement: minimq-filtersrv}
      - {source_labels: [__meta_kubernetes_pod_name], target_label: pod}
