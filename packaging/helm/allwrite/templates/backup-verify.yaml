{{- if .Values.backup.to }}
# Restores the newest backup in a pod of its own, so that it uses neither the volume nor the memory of a machine.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ .Release.Name | trunc 45 }}-verify
  labels:
    {{- include "allwrite.labels" . | nindent 4 }}
spec:
  schedule: {{ .Values.backup.verifySchedule | default "@weekly" | quote }}
  suspend: {{ not .Values.backup.verifySchedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 0
      # The volume exists as long as the pod does.
      ttlSecondsAfterFinished: 86400
      template:
        metadata:
          labels:
            {{- include "allwrite.releaseSelector" . | nindent 12 }}
            app.kubernetes.io/component: verify
        spec:
          restartPolicy: Never
          {{- include "allwrite.podBasics" . | nindent 10 }}
          {{- include "allwrite.placement" (omit .Values "priorityClassName") | nindent 10 }}
          {{- with .Values.serviceAccountName }}
          serviceAccountName: {{ . }}
          {{- end }}
          containers:
            - name: verify
              image: {{ include "allwrite.image" . | quote }}
              imagePullPolicy: {{ .Values.image.pullPolicy }}
              args: [backup, verify, {{ quote .Values.backup.to }}, --work, /var/lib/allwrite]
              {{- with .Values.backup.credentialsSecret }}
              envFrom:
                - secretRef: { name: {{ quote . }} }
              {{- end }}
              env:
                {{- if .Values.backup.encryptionSecret }}
                - name: ALLWRITE_BACKUP_KEY_FILE
                  value: /run/allwrite/backup/key
                {{- end }}
                {{- with .Values.env }}
                {{- toYaml . | nindent 16 }}
                {{- end }}
              resources: {{ include "allwrite.resources" .Values.resources }}
              securityContext:
                {{- include "allwrite.containerSecurityContext" . | nindent 16 }}
              volumeMounts:
                - { name: work, mountPath: /var/lib/allwrite }
                {{- if .Values.backup.encryptionSecret }}
                - { name: backup, mountPath: /run/allwrite/backup, readOnly: true }
                {{- end }}
                - { name: shm, mountPath: /dev/shm }
                - { name: tmp, mountPath: /tmp }
          volumes:
            - name: work
              ephemeral:
                volumeClaimTemplate:
                  spec:
                    accessModes: [ReadWriteOnce]
                    {{- with .Values.storage.className }}
                    storageClassName: {{ . }}
                    {{- end }}
                    resources:
                      requests:
                        storage: {{ .Values.backup.verifySize | default .Values.storage.size }}
            {{- with .Values.backup.encryptionSecret }}
            - name: backup
              secret: { secretName: {{ quote . }}, defaultMode: 0440 }
            {{- end }}
            - name: shm
              emptyDir: { medium: Memory, sizeLimit: {{ .Values.sharedMemory }} }
            - name: tmp
              emptyDir: {}
{{- end }}
