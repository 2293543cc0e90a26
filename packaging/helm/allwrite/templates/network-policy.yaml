{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ .Release.Name }}
  labels:
    {{- include "allwrite.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "allwrite.releaseSelector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    # etcd and the link.
    - ports: [{ port: 15439 }, { port: 15440 }, { port: 15441 }]
      from:
        - podSelector:
            matchLabels:
              {{- include "allwrite.selector" . | nindent 14 }}
        {{- with .Values.networkPolicy.peers }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    # The proxies use the link, and "helm test" the cluster endpoint.
    - ports: [{ port: 15432 }, { port: 15441 }]
      from:
        - podSelector:
            matchLabels:
              {{- include "allwrite.releaseSelector" . | nindent 14 }}
    # The range has the node ports, and the endpoints that the RDS API creates.
    - ports: [{ port: 15432 }, { port: 15433 }, { port: 15434 }, { port: 15443, endPort: 15531 }]
      {{- with .Values.networkPolicy.clients }}
      from: {{ toJson . }}
      {{- end }}
    - ports: [{ port: 15435 }]
      {{- with .Values.networkPolicy.http }}
      from: {{ toJson . }}
      {{- end }}
{{- end }}
