apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}
  labels:
    {{- include "allwrite.labels" . | nindent 4 }}
data:
  peers: |
    {{- range until (int .Values.replicas) }}
    {{ $.Release.Name }}-{{ . }}.{{ include "allwrite.domain" $ }}
    {{- end }}
  options.yaml: |
    {{- toYaml .Values.options | nindent 4 }}
  proxy-options.yaml: |
    {{- toYaml .Values.proxy.options | nindent 4 }}
