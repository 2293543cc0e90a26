{{- if lt (int .Values.replicas) 3 }}
# Fails if this revision would remove pods, because the only voting member of one or two machines can be among them.
# It repeats a check of allwrite.checkUpgrade for a rollback and for Argo CD, where "lookup" has no effect.
apiVersion: v1
kind: Pod
metadata:
  name: {{ .Release.Name }}-no-scale-down-below-3
  labels:
    {{- include "allwrite.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded,hook-failed
spec:
  restartPolicy: Never
  {{- include "allwrite.podBasics" . | nindent 2 }}
  {{- include "allwrite.placement" .Values | nindent 2 }}
  containers:
    - name: check
      image: {{ include "allwrite.image" . | quote }}
      imagePullPolicy: {{ .Values.image.pullPolicy }}
      command:
        - node
        - -e
        - "dns.lookup(process.argv[1], (error) => process.exit(error?.code === 'ENOTFOUND' ? 0 : 1))"
        - {{ .Release.Name }}-{{ .Values.replicas }}.{{ include "allwrite.domain" . }}.
      resources: { requests: { cpu: 10m }, limits: { memory: 128Mi } }
      securityContext:
        {{- include "allwrite.containerSecurityContext" . | nindent 8 }}
{{- end }}
