apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}
  labels:
    {{- include "allwrite.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  # If the quorum needs an unready pod, its hook delays the stop.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      {{- include "allwrite.selector" . | nindent 6 }}
