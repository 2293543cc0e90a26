{{- if .Values.prometheus.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ .Release.Name }}
  labels:
    {{- merge (dict) .Values.prometheus.labels (include "allwrite.labels" . | fromYaml) | toYaml | nindent 4 }}
spec:
  selector:
    matchLabels:
      {{- include "allwrite.releaseSelector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: http
      path: /metrics
      # The alerts and the dashboard use these two labels.
      relabelings:
        - { action: replace, targetLabel: job, replacement: allwrite }
        - action: replace
          sourceLabels: [__meta_kubernetes_pod_label_app_kubernetes_io_component]
          regex: proxy
          targetLabel: job
          replacement: allwrite-proxy
        - { action: replace, targetLabel: cluster, replacement: {{ printf "%s/%s" .Release.Namespace .Release.Name }} }
{{- end }}
{{- with .Values.prometheus.rules }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $.Release.Name }}
  labels:
    {{- merge (dict) $.Values.prometheus.labels (include "allwrite.labels" $ | fromYaml) | toYaml | nindent 4 }}
spec:
  groups: {{ required "prometheus.rules must be a Prometheus rule file" (fromYaml .).groups | toJson }}
{{- end }}
