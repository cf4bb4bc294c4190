# Required: an image built from packaging/Containerfile, with its tag.
image: ""
imagePullSecrets: []

# Raise it to add nodes. Before lowering it, run `highwater cluster drain` for the last pods.
replicas: 3

# An existing Secret with the keys `cluster-secret` and `admin-key`. Its keys are files in /run/highwater/secrets.
secret: highwater
# An existing Secret of the type kubernetes.io/tls.
tlsSecret: highwater-tls

# Further flags of `highwater serve`, such as --cluster-id=ID or --offsite=s3://bucket/prefix.
extraArgs: []
extraEnv: []

pds:
  # The PDS's domain. The PDS is disabled without one.
  zone: ""

storage:
  size: 20Gi
  # Empty for the default class.
  className: ""

resources:
  requests: {cpu: 500m, memory: 1Gi}
  limits: {memory: 2Gi}

service:
  type: ClusterIP
  port: 443
  annotations: {}

# Set it to false only for a test cluster with fewer machines than pods.
onePodPerMachine: true
nodeSelector: {}
tolerations: []
podAnnotations: {}
clusterDomain: cluster.local

metrics:
  # Needs the Prometheus Operator.
  podMonitor: false
  labels: {}
  # An existing Secret whose `key` is an API key with the scope `metrics`.
  keySecret: highwater-metrics
  # How Prometheus verifies the certificate. `serverName` defaults to the Service's name.
  tlsConfig: {}
