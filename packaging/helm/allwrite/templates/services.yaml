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
    {{- include "allwrite.selector" $ | nindent 4 }}
  ports:
    - { name: postgresql, port: 5432, targetPort: {{ $port }} }
{{- end }}
---
# Gives the pods their names. They need each other in order to become ready.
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
