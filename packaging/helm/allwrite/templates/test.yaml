# "helm test" runs this pod. It connects and writes as an application does.
apiVersion: v1
kind: Pod
metadata:
  name: {{ .Release.Name }}-test
  labels:
    {{- include "allwrite.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  restartPolicy: Never
  {{- include "allwrite.podBasics" . | nindent 2 }}
  containers:
    - name: psql
      image: {{ include "allwrite.image" . | quote }}
      imagePullPolicy: {{ .Values.image.pullPolicy }}
      command: [sh, -c, 'psql "$DATABASE_URL" -X -v ON_ERROR_STOP=1 -c "NOTIFY helm_test"']
      env:
        - name: PGPASSWORD
          valueFrom: { secretKeyRef: { name: {{ include "allwrite.secret" . | quote }}, key: password } }
        - name: DATABASE_URL
          value: postgresql://postgres@{{ .Release.Name }}:5432/postgres
      securityContext:
        {{- include "allwrite.containerSecurityContext" . | nindent 8 }}
