# docs/operations/kubernetes.md explains the installation. All objects are named after the release.

image:
  # Where you have pushed the image of deploy/docker/Dockerfile. It is required.
  repository: ""
  # Defaults to the chart's version. A digest, such as sha256:…, takes precedence.
  tag: ""
  digest: ""
  pullSecrets: []

# An existing Secret with the key admin-token. Defaults to the name of the release.
secret: ""
# Whether the Secret's key encryption-keys has keys from `windlass store key`, which encrypt the store and its backups.
encryption: false

# Several servers on PostgreSQL instead of one with a volume. The Secret's key `store` has the database's URL.
postgres:
  enabled: false
  replicas: 3
  # Whether the Secret's key store-ca.pem has the authority of the database's certificate.
  ca: false
  # A Secret whose key `store` has a URL for migrations, so that the nodes' role need not own the tables.
  migrationSecret: ""
  # Nodes on one machine fail together. Turn this off only to try the chart on a small cluster.
  separateMachines: true
  # Regular full copies.
  backup:
    # An existing PersistentVolumeClaim with room for one copy more than `keep`. It turns the CronJob on.
    claim: ""
    schedule: "30 3 * * *"
    keep: 7

# The volume of a single server. To enlarge it later, edit its PersistentVolumeClaim instead.
volume:
  size: 20Gi
  storageClass: ""
  # The installation creates the store, and the server does not start without one. To begin without data after the
  # volume was lost or deleted, pass --set volume.createStore=true to one upgrade.
  createStore: false

# The continuous backup of a single server (docs/operations/backups.md). A bucket or a claim turns it on.
backup:
  # Such as s3://acme/windlass.
  bucket: ""
  # A Secret with the bucket's variables, such as AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_ENDPOINT_URL.
  secret: ""
  # Uses the role of pod.serviceAccountName instead of keys.
  role: false
  # An existing PersistentVolumeClaim on another disk, instead of a bucket.
  claim: ""
  # Stops the server, and restores the backup into its empty volume (docs/operations/kubernetes.md).
  restore: false

# The memory for the jobs of one namespace, and the number of namespaces. One node may have to run them all,
# so the limit of a pod is twice their product, plus 256 MiB for connections.
memoryMiB: 512
namespaces: 1
# There is no limit, because a throttled node can be mistaken for a dead one.
cpu: "1"

# Ports beside HTTP and the native protocol.
ports:
  faktory: false
  amqp: false

# Further keys of windlass.toml (docs/reference/configuration.md). The Secret is mounted at /etc/windlass/secret. Keep
# secrets there, as in `alert_url_file: /etc/windlass/secret/alert-url`.
settings: {}
# Host names that the HTTP port accepts, beside those of the Service and the Ingress.
hosts: []
clusterDomain: cluster.local
# Further fields of the servers' pod specification, such as nodeSelector and tolerations. Its containers, init
# containers, volumes and spread constraints are added to the chart's, except an entry with a name that the chart uses.
pod: {}
podLabels: {}
podAnnotations: {}
# Further variables and mounts of the server's container, and of the Job that restores a backup.
env: []
volumeMounts: []

tls:
  # A Secret with tls.crt, tls.key and ca.crt, for the name RELEASE.NAMESPACE.svc. It turns TLS on.
  secret: ""
  # Lets cert-manager fill that Secret, for example { kind: ClusterIssuer, name: internal }.
  issuerRef: {}
  # A ConfigMap whose key ca.crt has the authorities that workers trust, instead of the Secret's. It can have both the old
  # and the new authority during a change.
  bundle: ""

service:
  # For the Service of clients, such as the settings of an ingress controller.
  annotations: {}

ingress:
  # The host name of the dashboard and the HTTP API. It turns the Ingress on.
  host: ""
  className: ""
  tlsSecret: ""
  annotations: {}

serviceMonitor:
  # A Secret whose key `token` has a viewer's token for all namespaces. It turns the ServiceMonitor on.
  tokenSecret: ""
  labels: {}

networkPolicy:
  enabled: true
  # Admits every source to the TCP ports, and leaves outgoing connections unrestricted.
  open: false
  # The peers that may connect, beside the chart's workers.
  clients:
    - podSelector:
        matchLabels: { windlass/client: "true" }
  # These namespaces may reach the HTTP port, each only if its feature is on.
  ingressNamespace: ingress-nginx
  monitoringNamespace: monitoring
  kedaNamespace: keda
  # The rule for connections to PostgreSQL. Add `to` to name its addresses.
  postgres:
    ports: [{ port: 5432, protocol: TCP }]
  # The same for backup.bucket.
  bucket:
    ports: [{ port: 443, protocol: TCP }]
  # Further rules for outgoing connections, such as to an alert URL or an outbox.
  egress: []

# One Deployment for each key. Its values override those of workerDefaults.
workers: {}

workerDefaults:
  # Your application's image, and the command that starts its worker. The image is required.
  image: ""
  command: []
  # A Secret whose key `token` has a token with the role worker. It is required.
  tokenSecret: ""
  # A Job that stores the application's schedules, limits and subscriptions after each installation, upgrade and rollback.
  apply:
    # A Secret whose key `token` has a token with the role operator. It turns the Job on.
    tokenSecret: ""
    # Defaults to the worker's command with --apply, which suits Python.
    command: []
  replicas: 1
  env: []
  envFrom: []
  resources:
    requests: { cpu: 100m, memory: 512Mi }
    limits: { memory: 512Mi }
  # Turn this off for a worker that does not read WINDLASS_PROBE, such as Celery.
  probes: true
  # How long the event loop may be blocked before the container is restarted.
  blockedSeconds: 120
  # Keep it above the worker's stop timeout, which is 25 s by default.
  stopSeconds: 40
  runAsUser: 10001
  readOnlyRootFilesystem: true
  volumes: []
  volumeMounts: []
  # Further fields of the pod specification, such as serviceAccountName.
  pod: {}
  podLabels: {}
  podAnnotations: {}
  # Needs KEDA.
  autoscaling:
    enabled: false
    min: 1
    max: 10
    # The number of jobs that one pod runs at once.
    jobsPerPod: 16
    # The queues of this worker. Defaults to all that its token covers.
    queues: []
