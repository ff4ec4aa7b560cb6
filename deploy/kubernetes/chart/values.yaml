# The image of Dockerfile.postgres, in your registry. The operator runs it, and so do clusters that name no other.
image: ""
# Of the operator's pod. A cluster has its own spec.imagePullSecrets.
imagePullSecrets: []
resources:
  requests:
    cpu: 50m
    memory: 256Mi
nodeSelector: {}
tolerations: []
priorityClassName: ""
# For the Prometheus Operator and Grafana: see "Monitoring and security" in docs/kubernetes.md.
monitoring:
  # The Clusters that get a PodMonitor, each as { name: shop, namespace: default }.
  clusters: []
  # Installs the alerts as a PrometheusRule.
  rules: false
  # Installs the dashboard as a ConfigMap with the label grafana_dashboard.
  dashboard: false
  # Labels by which your Prometheus selects these objects, such as { release: kube-prometheus-stack }.
  labels: {}
