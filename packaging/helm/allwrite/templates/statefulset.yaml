{{- if and .Values.restore.time (not .Values.restore.from) }}
{{- fail "restore.time needs restore.from" }}
{{- end }}
{{- include "allwrite.checkUpgrade" . }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels:
    {{- include "allwrite.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ .Release.Name }}-peers
  # No pod becomes ready before the others have started. With this policy, only the preStop hook protects the quorum.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "allwrite.selector" . | nindent 6 }}
  template:
    {{- include "allwrite.pod" . | nindent 4 }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
