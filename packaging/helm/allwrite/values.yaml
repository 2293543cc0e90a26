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
  # A cron schedule for "allwrite backup verify". If empty, the CronJob is suspended, and serves as a template.
  verifySchedule: ''
  # The size of that job's temporary volume. The default is storage.size.
  verifySize: ''

# Applies only if all volumes are empty, and may stay set. It uses the two Secrets of "backup".
restore:
  # s3://bucket/prefix. If it equals backup.to, the cluster continues those backups. Otherwise it is an independent copy.
  from: ''
  # The default is the newest state. Example: '2027-01-02T09:30:00Z'
  time: ''

# If true, the pods mount their volumes but do not run Allwrite, so that you can run "allwrite recover".
maintenance: false

# How long a deleted pod keeps running if the quorum needs it. After that, Kubernetes kills it.
terminationGracePeriodSeconds: 86400

# A tier of proxies, which keeps the clients' sessions when a machine stops.
proxy:
  # If this is not 0, the services select the proxies instead of the machines.
  replicas: 0
  # REPOSITORY:TAG. The default is the machines' image. Set it to upgrade the machines without restarting the proxies.
  image: ''
  # Further options of "allwrite proxy", as in its --config file.
  options: {}
  # How long a stopping proxy waits for open transactions.
  drainSeconds: 30
  resources:
    requests:
      cpu: 500m
      memory: 1Gi
  nodeSelector: {}
  tolerations: []
  priorityClassName: ''
  podAnnotations: {}

# Each list has the format of "from" in a NetworkPolicy.
networkPolicy:
  enabled: true
  # The sources that may connect to the endpoints. If empty, all may.
  clients: []
  # The sources that may connect to the metrics, the console and the APIs. If empty, all may.
  http: []
  # Machines and proxies outside this release that may connect to etcd and the link. If empty, none may.
  peers: []

# The address on which the pods listen. The default covers IPv4, or IPv6 if a pod has only that. If pods have both and IPv6 comes first, set "::".
listen: 0.0.0.0

# Further options of "allwrite up", as in its --config file. Example: { backtrack-window: 24h }
options: {}

# Further environment variables, as in a container specification.
env: []

# Unless you set limits.memory, it equals the request. shared_buffers is a quarter of the limit.
resources:
  requests:
    cpu: '1'
    memory: 4Gi

# The size of /dev/shm, which PostgreSQL uses for parallel queries. It counts as memory.
sharedMemory: 1Gi

service:
  type: ClusterIP
  annotations: {}
  sessionAffinity: None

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
