{{- if not .Values.existingSecret }}
{{- $stored := lookup "v1" "Secret" .Release.Namespace .Release.Name }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ .Release.Name }}
  labels:
    {{- include "allwrite.labels" . | nindent 4 }}
  annotations:
    # The volumes outlive the release, and their password must too.
    helm.sh/resource-policy: keep
data:
  password: {{ dig "data" "password" (randAlphaNum 32 | b64enc) $stored }}
  peer-secret: {{ dig "data" "peer-secret" (randAlphaNum 48 | b64enc) $stored }}
{{- end }}
