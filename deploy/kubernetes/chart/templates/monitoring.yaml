{{- /* An upgrade with --reuse-values has only the values of the earlier chart. */ -}}
{{- $monitoring := .Values.monitoring | default dict -}}
{{- $labels := $monitoring.labels | default dict -}}
{{- range $monitoring.clusters }}
{{- $name := required "each entry of monitoring.clusters needs a name" .name }}
{{- $namespace := required "each entry of monitoring.clusters needs a namespace" .namespace }}
---
# It must be in the cluster's namespace, because it reads the cluster's secret.
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ quote $name }}
  namespace: {{ quote $namespace }}
  labels: {{ toJson $labels }}
spec:
  selector:
    matchLabels:
      quorate.dev/cluster: {{ quote $name }}
    matchExpressions:
      - { key: quorate.dev/part, operator: In, values: [node, gateway] }
  podMetricsEndpoints:
    - port: http
      scheme: https
      interval: 15s
      authorization:
        credentials: { name: {{ $name }}-gateway, key: monitoring }
      tlsConfig:
        serverName: localhost
        ca:
          secret: { name: {{ $name }}-gateway, key: ca.crt }
      relabelings:
        # The alerts about unreachable nodes watch the jobs whose names begin with "quorate".
        - { targetLabel: job, replacement: quorate }
        - sourceLabels: [__meta_kubernetes_pod_label_quorate_dev_part]
          regex: gateway
          targetLabel: job
          replacement: gateways-of-quorate
        # Each shard needs a label of its own. The first one shares it with the gateways.
        - { targetLabel: cluster, replacement: {{ $namespace }}/{{ $name }} }
        - sourceLabels: [__meta_kubernetes_pod_label_quorate_dev_shard]
          regex: s([2-9]|[1-9][0-9]+)
          targetLabel: cluster
          replacement: {{ $namespace }}/{{ $name }}/s$1
      metricRelabelings:
        - { action: labeldrop, regex: exported_cluster }
{{- end }}
{{- if $monitoring.rules }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: quorate
  namespace: {{ .Release.Namespace }}
  labels: {{ toJson $labels }}
spec:
  {{- .Files.Get "files/alerts.yml" | nindent 2 }}
{{- end }}
{{- if $monitoring.dashboard }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: quorate-dashboard
  namespace: {{ .Release.Namespace }}
  labels: {{ toJson (merge (dict "grafana_dashboard" "1") $labels) }}
data:
  quorate.json: {{ .Files.Get "files/dashboard.json" | toJson }}
{{- end }}
