# docs/operations/kubernetes.md describes these values.

# The number of members.
replicas: 3

# Runs the pods without their agents, for commands such as `primacy rebuild-store`.
stopAgents: false

# RollingUpdate, StandbysFirst or OnDelete.
# With StandbysFirst, a Job replaces the pods, and stops none while another is down.
updateStrategy: StandbysFirst

# An image from agent/packaging/Containerfile. The chart of a release has that release's image here.
image:
  repository: ""
  # The default is the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# The volume of each member. Kubernetes does not allow changing this later.
storage:
  size: 10Gi
  # The default is the cluster's default storage class.
  className: ""

# Set no CPU limit: it can stop the agent for longer than its lease lasts.
resources:
  requests:
    cpu: 500m
    memory: 512Mi

# The size of /dev/shm, which parallel queries use.
sharedMemory: 1Gi

# The time for a switchover and PostgreSQL's shutdown checkpoint.
terminationGracePeriodSeconds: 300

# The agent's configuration file. `bootstrap` applies only to a new cluster; use `primacy edit-config` afterwards.
configuration:
  bootstrap:
    dcs:
      ttl: 7
      synchronous_mode: quorum
      postgresql:
        pg_hba:
          - local all all peer
          - hostssl all all all scram-sha-256
    initdb: [data-checksums, {encoding: UTF8}, {locale: C.UTF-8}]
  kubernetes:
    # With false, the Service selects the primary by its label, and a namespace's admin can install the chart.
    use_endpoints: true
  primacy:
    disk_reserve_mb: 256

# The database and its owner in a new cluster. The Secret RELEASE-connection has the connection strings.
application:
  enabled: true
  # The default is the release's name.
  database: ""
  # The default is the name of the database.
  owner: ""

# PgBouncer in transaction mode, behind the Service RELEASE-pooler. Its clients see no error in a switchover.
pooler:
  # A change of this value replaces the members' pods.
  enabled: false
  replicas: 2
  image:
    # The default is image.tag. With a tag here, an update of the members' image disconnects no client.
    tag: ""
  # PgBouncer's settings, such as default_pool_size.
  settings: {}
  # The proxy's configuration file, for keys such as proxy.pooler.drain_timeout.
  configuration: {}
  tls:
    # A Secret with the keys tls.crt and tls.key. The default is tls.existingSecret, or else a generated one.
    existingSecret: ""
  service:
    type: ClusterIP
    annotations: {}
  resources:
    requests:
      cpu: 100m
      memory: 64Mi
  podAnnotations: {}
  podLabels: {}

# Managed backups. All keys of primacy.backup are accepted, such as s3_region, encrypted, retention and check_every.
backup:
  # s3://BUCKET/PATH, or a directory on a shared volume.
  repository: ""
  s3_endpoint: ""
  # A Secret with the keys s3_key, s3_secret and optionally encryption_key. It is mounted at /etc/primacy-backup.
  existingSecret: ""

# Creates a new cluster from the backups in backup.repository.
recovery:
  stanza: ""
  # A time with its zone, an LSN, or latest.
  to: ""
  timeline: 0
  # The label of the only backup to restore.
  backup: ""

readiness:
  # The replay lag above which a standby leaves the Service RELEASE-replicas.
  maxLag: 1GB

# A PodMonitor and a PrometheusRule, for the Prometheus Operator.
monitoring:
  enabled: false
  # The labels by which your Prometheus selects such objects.
  labels: {}
  # A name in the pods' certificate. The default is RELEASE.NAMESPACE.svc.
  serverName: ""

# Lets OpenShift assign the user and group IDs, and grants the right that it requires for the EndpointSlice.
openshift: false

serviceAccount:
  annotations: {}

passwords:
  # A Secret with the keys superuser, replication, rewind, restapi and optionally application.
  # The pooler also needs the key pooler. By default the chart generates the Secret.
  existingSecret: ""

tls:
  # A Secret with the keys ca.crt, tls.crt and tls.key. By default the chart generates one.
  existingSecret: ""
  # Further DNS names for the generated certificate. They apply only at the first installation.
  names: []
  clusterDomain: cluster.local

# The Services RELEASE and RELEASE-replicas.
service:
  type: ClusterIP
  annotations: {}

antiAffinity:
  # With false, members may share a node if there are too few.
  required: true
  topologyKey: kubernetes.io/hostname

sites:
  # Spreads the members evenly over the zones, and makes each member's zone its site. A new cluster's commits then
  # reach another zone. The members read their nodes, for which the chart creates a ClusterRole.
  enabled: false
  topologyKey: topology.kubernetes.io/zone

# These have the meaning that they have in a pod.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 999
  runAsGroup: 999
  fsGroup: 999
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
podAnnotations: {}
podLabels: {}
nodeAffinity: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
env: []
volumes: []
volumeMounts: []
