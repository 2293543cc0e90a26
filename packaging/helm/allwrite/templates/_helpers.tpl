{{- define "allwrite.selector" -}}
app.kubernetes.io/name: allwrite
app.kubernetes.io/instance: {{ .Release.Name }}
app.kubernetes.io/component: machine
{{- end }}

{{- define "allwrite.labels" -}}
app.kubernetes.io/name: allwrite
app.kubernetes.io/instance: {{ .Release.Name }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
{{- end }}

{{- define "allwrite.image" -}}
{{ required "set image.repository to an image built from packaging/Containerfile" .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion | toJson | trimAll "\"" }}
{{- end }}

{{- define "allwrite.secret" -}}
{{ .Values.existingSecret | default .Release.Name }}
{{- end }}

{{/* The domain of the pods' names, which stay the same when their IP addresses change. */}}
{{- define "allwrite.domain" -}}
{{ .Release.Name }}-peers.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "allwrite.containerSecurityContext" -}}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities:
  drop: [ALL]
{{- end }}

{{/*
Fails if this upgrade could stop a majority of the voting members at once. Kubernetes deletes all surplus pods together, and begins a
rolling update at the same time. The argument is a list of the root context and the checksum of the pod template.
*/}}
{{- define "allwrite.checkScaleDown" -}}
{{- $root := index . 0 }}
{{- $wanted := int $root.Values.replicas }}
{{- $live := lookup "apps/v1" "StatefulSet" $root.Release.Namespace $root.Release.Name }}
{{- $running := int (dig "spec" "replicas" 0 $live) }}
{{- if lt $wanted $running }}
{{- $lowest := max 3 (sub $running 2) }}
{{- if lt $wanted (int $lowest) }}
{{- fail (printf "cannot scale from %d to %d replicas without losing the quorum or the fault tolerance; the minimum for this step is %d" $running $wanted (min $running $lowest)) }}
{{- end }}
{{- if ne (int (dig "status" "readyReplicas" 0 $live)) $running }}
{{- fail "cannot scale down while a pod is not ready" }}
{{- end }}
{{- if ne (dig "metadata" "annotations" "allwrite/pod-checksum" "" $live) (index . 1) }}
{{- fail "cannot scale down and change the pods in one upgrade; change only replicas first" }}
{{- end }}
{{- end }}
{{- end }}
