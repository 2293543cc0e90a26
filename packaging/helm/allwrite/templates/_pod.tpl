{{/* The pod template. It does not depend on the number of replicas, so scaling restarts no pod. */}}
{{- define "allwrite.pod" -}}
metadata:
  labels:
    {{- include "allwrite.selector" . | nindent 4 }}
  annotations:
    allwrite/options-checksum: {{ toYaml .Values.options | sha256sum }}
    {{- with .Values.podAnnotations }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
  {{- include "allwrite.podBasics" . | nindent 2 }}
  {{- include "allwrite.placement" .Values | nindent 2 }}
  {{- with .Values.serviceAccountName }}
  serviceAccountName: {{ . }}
  {{- end }}
  topologySpreadConstraints:
    - topologyKey: topology.kubernetes.io/zone
      maxSkew: 1
      whenUnsatisfiable: ScheduleAnyway
      labelSelector:
        matchLabels:
          {{- include "allwrite.selector" . | nindent 10 }}
  {{- if .Values.onePodPerNode }}
  affinity:
    podAntiAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
        - topologyKey: kubernetes.io/hostname
          labelSelector:
            matchLabels:
              {{- include "allwrite.selector" . | nindent 14 }}
  {{- end }}
  containers:
    - name: allwrite
      image: {{ include "allwrite.image" . | quote }}
      imagePullPolicy: {{ .Values.image.pullPolicy }}
      {{- if .Values.maintenance }}
      command: [tini, --, sleep, infinity]
      {{- else }}
      args: [up, --config, /run/allwrite/config/options.yaml]
      {{- end }}
      {{- with .Values.backup.credentialsSecret }}
      envFrom:
        - secretRef: { name: {{ quote . }} }
      {{- end }}
      env:
        - name: POD_NAME
          valueFrom: { fieldRef: { fieldPath: metadata.name } }
        - name: ALLWRITE_ADDRESS
          value: $(POD_NAME).{{ include "allwrite.domain" . }}
        # Root owns the volume, so only a subdirectory can be closed to other users.
        - name: ALLWRITE_DATA
          value: /var/lib/allwrite/data
        - name: ALLWRITE_LISTEN
          value: {{ .Values.listen | default "0.0.0.0" | quote }}
        # The release's values are complete, so an option that they no longer have must not stay in effect.
        - name: ALLWRITE_FORGET
          value: all
        - name: ALLWRITE_PEERS_FILE
          value: /run/allwrite/config/peers
        - name: ALLWRITE_SECRET_FILE
          value: /run/allwrite/secret/peer-secret
        - name: ALLWRITE_PASSWORD_FILE
          value: /run/allwrite/secret/password
        {{- if .Values.tls.secretName }}
        - name: ALLWRITE_TLS_CERT
          value: /run/allwrite/tls/tls.crt
        - name: ALLWRITE_TLS_KEY
          value: /run/allwrite/tls/tls.key
        {{- end }}
        {{- if .Values.backup.to }}
        - name: ALLWRITE_BACKUP_TO
          value: {{ quote .Values.backup.to }}
        - name: ALLWRITE_BACKUP_EVERY
          value: {{ quote .Values.backup.every }}
        - name: ALLWRITE_BACKUP_RETAIN
          value: {{ quote .Values.backup.retain }}
        {{- end }}
        {{- with .Values.restore.from }}
        - name: ALLWRITE_RESTORE_FROM
          value: {{ quote . }}
        {{- end }}
        {{- with .Values.restore.time }}
        - name: ALLWRITE_RESTORE_TIME
          value: {{ quote . }}
        {{- end }}
        {{- if .Values.backup.encryptionSecret }}
        - name: ALLWRITE_BACKUP_KEY_FILE
          value: /run/allwrite/backup/key
        {{- end }}
        {{- with .Values.env }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- if not .Values.maintenance }}
      ports:
        - { name: cluster, containerPort: 15432 }
        - { name: reader, containerPort: 15433 }
        - { name: pinned, containerPort: 15434 }
        - { name: http, containerPort: 15435 }
        - { name: etcd-peers, containerPort: 15439 }
        - { name: etcd-clients, containerPort: 15440 }
        - { name: link, containerPort: 15441 }
      readinessProbe:
        httpGet: { path: /machine/readiness, port: http }
        periodSeconds: 2
        timeoutSeconds: 2
      # The port is closed while the first pod runs initdb.
      livenessProbe:
        httpGet: { path: /machine/liveness, port: http }
        periodSeconds: 10
        timeoutSeconds: 5
        failureThreshold: 18
        # The drain and the server's last checkpoint take at most a minute.
        terminationGracePeriodSeconds: 90
      lifecycle:
        preStop:
          exec:
            command:
              - node
              - -e
              - |
                {{- .Files.Get "pre-stop.cjs" | trim | nindent 16 }}
              - {{ include "allwrite.domain" . }}.
      {{- end }}
      resources: {{ include "allwrite.resources" .Values.resources }}
      securityContext:
        {{- include "allwrite.containerSecurityContext" . | nindent 8 }}
      volumeMounts:
        - { name: data, mountPath: /var/lib/allwrite }
        - { name: config, mountPath: /run/allwrite/config, readOnly: true }
        - { name: secret, mountPath: /run/allwrite/secret, readOnly: true }
        {{- if .Values.tls.secretName }}
        - { name: tls, mountPath: /run/allwrite/tls, readOnly: true }
        {{- end }}
        {{- if .Values.backup.encryptionSecret }}
        - { name: backup, mountPath: /run/allwrite/backup, readOnly: true }
        {{- end }}
        - { name: shm, mountPath: /dev/shm }
        - { name: tmp, mountPath: /tmp }
  volumes:
    - name: config
      configMap: { name: {{ quote .Release.Name }} }
    - name: secret
      secret: { secretName: {{ include "allwrite.secret" . | quote }}, defaultMode: 0440 }
    {{- with .Values.tls.secretName }}
    - name: tls
      secret: { secretName: {{ quote . }}, defaultMode: 0440 }
    {{- end }}
    {{- with .Values.backup.encryptionSecret }}
    - name: backup
      secret: { secretName: {{ quote . }}, defaultMode: 0440 }
    {{- end }}
    - name: shm
      emptyDir: { medium: Memory, sizeLimit: {{ .Values.sharedMemory }} }
    - name: tmp
      emptyDir: {}
{{- end }}
