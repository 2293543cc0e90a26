{{- if .Values.proxy.replicas }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ .Release.Name }}-proxy
  labels:
    {{- include "allwrite.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.proxy.replicas }}
  strategy:
    rollingUpdate: { maxSurge: 1, maxUnavailable: 0 }
  selector:
    matchLabels:
      {{- include "allwrite.proxySelector" . | nindent 6 }}
  # A restart of a proxy ends its sessions, so the template depends on as few values as possible.
  template:
    metadata:
      labels:
        {{- include "allwrite.proxySelector" . | nindent 8 }}
      annotations:
        allwrite/options-checksum: {{ toYaml .Values.proxy.options | sha256sum }}
        {{- with .Values.proxy.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      terminationGracePeriodSeconds: {{ add .Values.proxy.drainSeconds 10 }}
      {{- include "allwrite.podBasics" . | nindent 6 }}
      {{- include "allwrite.placement" .Values.proxy | nindent 6 }}
      topologySpreadConstraints:
        {{- range list "topology.kubernetes.io/zone" "kubernetes.io/hostname" }}
        - topologyKey: {{ . }}
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "allwrite.proxySelector" $ | nindent 14 }}
        {{- end }}
      containers:
        - name: proxy
          image: {{ .Values.proxy.image | default (include "allwrite.image" .) | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - proxy
            - --config=/run/allwrite/config/proxy-options.yaml
            - --peers-file=/run/allwrite/config/peers
            - --secret-file=/run/allwrite/secret/peer-secret
            - {{ printf "--listen=%s" (.Values.listen | default "0.0.0.0") | quote }}
            - --drain-delay=5s
            - --drain-timeout={{ .Values.proxy.drainSeconds }}s
            {{- if .Values.tls.secretName }}
            - --tls-cert=/run/allwrite/tls/tls.crt
            - --tls-key=/run/allwrite/tls/tls.key
            {{- end }}
          ports:
            - { name: cluster, containerPort: 15432 }
            - { name: reader, containerPort: 15433 }
            - { name: pinned, containerPort: 15434 }
            - { name: http, containerPort: 15435 }
          readinessProbe:
            httpGet: { path: /readiness, port: http }
            periodSeconds: 2
            timeoutSeconds: 2
          livenessProbe:
            httpGet: { path: /liveness, port: http }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          resources: {{ include "allwrite.resources" .Values.proxy.resources }}
          securityContext:
            {{- include "allwrite.containerSecurityContext" . | nindent 12 }}
          volumeMounts:
            - { name: config, mountPath: /run/allwrite/config, readOnly: true }
            - { name: secret, mountPath: /run/allwrite/secret, readOnly: true }
            {{- if .Values.tls.secretName }}
            - { name: tls, mountPath: /run/allwrite/tls, readOnly: true }
            {{- end }}
            - { name: tmp, mountPath: /tmp }
      volumes:
        - name: config
          configMap: { name: {{ quote .Release.Name }} }
        - name: secret
          secret:
            secretName: {{ include "allwrite.secret" . | quote }}
            items: [{ key: peer-secret, path: peer-secret }]
            defaultMode: 0440
        {{- with .Values.tls.secretName }}
        - name: tls
          secret: { secretName: {{ quote . }}, defaultMode: 0440 }
        {{- end }}
        - name: tmp
          emptyDir: {}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}-proxy
  labels:
    {{- include "allwrite.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      {{- include "allwrite.proxySelector" . | nindent 6 }}
{{- end }}
