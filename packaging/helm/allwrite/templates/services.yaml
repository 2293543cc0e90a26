{{- range $suffix, $port := dict "" "cluster" "-reader" "reader" "-pinned" "pinned" }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $.Release.Name }}{{ $suffix }}
  labels:
    {{- include "allwrite.labels" $ | nindent 4 }}
  {{- with $.Values.service.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  type: {{ $.Values.service.type }}
  sessionAffinity: {{ $.Values.service.sessionAffinity }}
  selector:
    {{- include (empty $.Values.proxy.replicas | ternary "allwrite.selector" "allwrite.proxySelector") $ | nindent 4 }}
  ports:
    - { name: postgresql, port: 5432, targetPort: {{ $port }} }
{{- end }}
{{- if not .Values.maintenance }}
---
# Gives the pods their names. They need each other in order to become ready.
# While this service exists, their preStop hooks protect the quorum.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-peers
  labels:
    {{- include "allwrite.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "allwrite.selector" . | nindent 4 }}
  ports:
    - { name: link, port: 15441 }
    - { name: http, port: 15435 }
{{- end }}
