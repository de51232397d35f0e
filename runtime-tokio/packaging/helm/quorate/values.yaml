image:
  # Required, unless the chart was packaged with `make.py --image`.
  repository: ""
  # Defaults to the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# The number of voters: 1, 3, 5 or 7. An upgrade can raise it. To lower it, see the manual.
replicas: 3

# A Secret with the cluster's shared secret under the key `secret`. By default the chart generates one.
# Set this if you use `helm template` or Argo CD, which would generate a new one each time.
existingSecret: ""

# The contents of quorate.toml, such as `prune: 30d`. The chart sets the addresses and the settings for joining.
settings:
  log: json

persistence:
  size: 10Gi
  # Defaults to the cluster's default class.
  storageClass: ""

resources:
  requests:
    cpu: 100m
    memory: 256Mi
  # The registry and its history may take 6 GiB, and the indexes of the stores a quarter of the limit.
  # Before you lower it, lower the registry's limits with `quorate reg limits`.
  limits:
    memory: 12Gi

# The Service for HTTP clients.
service:
  type: ClusterIP
  port: 4480
  annotations: {}

# How long a deleted pod keeps serving, so that the Service and load balancers drop it first. Needs Kubernetes 1.30.
shutdownDelaySeconds: 5

clusterDomain: cluster.local

# `required` never puts two pods on one machine. `preferred` does if there are too few. `affinity` replaces both.
antiAffinity: required
affinity: {}
topologySpreadConstraints: []
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}
podLabels: {}

# For example, S3 credentials, or a certificate for `http_certificate`.
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  # Otherwise every mount would make the node's key readable by the group.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
