# docs/kubernetes.md explains how to install and operate a release.

image:
  # Required. Build the image from packaging/Containerfile.
  repository: ''
  # The default is the chart's appVersion.
  tag: ''
  pullPolicy: IfNotPresent
  pullSecrets: []

# Each pod is a machine with one node. Three tolerate the failure of one, and five the failure of two.
replicas: 3

# A Secret with the keys "password" (for the role postgres) and "peer-secret" (at least 32 characters).
# If empty, the chart generates one with the release's name.
existingSecret: ''

tls:
  # A Secret of type kubernetes.io/tls. If set, the endpoints accept TLS.
  secretName: ''

storage:
  # Must hold the data and the journal (--journal-cap).
  size: 50Gi
  className: ''

backup:
  # s3://bucket/prefix. If empty, the cluster takes no backups.
  to: ''
  every: 1d
  retain: 7d
  # A Secret with environment variables: AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION, AWS_ENDPOINT_URL.
  credentialsSecret: ''
  # A Secret with the key "key", from "allwrite backup key". If set, the backups are encrypted.
  encryptionSecret: ''

# Further options of "allwrite up", as in its --config file. Example: { backtrack-window: 24h }
options: {}

# Further environment variables, as in a container specification.
env: []

resources:
  requests:
    cpu: '1'
    memory: 2Gi

# The size of /dev/shm, which PostgreSQL uses for parallel queries. It counts as memory.
sharedMemory: 1Gi

service:
  type: ClusterIP
  annotations: {}
  # ClientIP sends all connections of a client to one pod, so that each sees the others' commits at once.
  sessionAffinity: ClientIP

# Set to false to allow several pods on one Kubernetes node. The failure of that node can then stop commits.
onePodPerNode: true
nodeSelector: {}
tolerations: []
priorityClassName: ''
podAnnotations: {}
serviceAccountName: ''

# On OpenShift, set runAsUser, runAsGroup and fsGroup to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 1000
  runAsGroup: 1000
  fsGroup: 1000
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault

clusterDomain: cluster.local

# These resources need the Prometheus operator.
prometheus:
  # Creates a PodMonitor.
  enabled: false
  # Creates a PrometheusRule. Pass the alerts with: --set-file prometheus.rules=monitoring/prometheus-rules.yml
  rules: ''
  # The labels by which your Prometheus selects both.
  labels: {}
