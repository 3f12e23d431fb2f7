# docs/operations/kubernetes.md describes these values.

# The number of members.
replicas: 3

# Runs the pods without their agents, for commands such as `primacy rebuild-store`.
stopAgents: false

# An image from agent/packaging/Containerfile. None is published.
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
  primacy:
    disk_reserve_mb: 256

passwords:
  # A Secret with the keys superuser, replication, rewind and restapi. By default the chart generates one.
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
nodeSelector: {}
tolerations: []
priorityClassName: ""
env: []
volumes: []
volumeMounts: []
