# docs/how-to/kubernetes.md explains the chart, and values.schema.json checks these values.

# `group` is three name servers and replica groups that fail over by themselves. `single` is one name server and one broker.
# An upgrade cannot change the mode.
mode: group
# The number of replica groups, including removed ones. An upgrade can only raise it.
groups: 1
# The brokers that no longer run, such as [broker-a]. Drain a broker before you add it here.
removedGroups: []

image:
  repository: checkback/mq
  # The default is the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

clusterDomain: cluster.local

log:
  format: json
  level: info

# With `required`, two replicas of a group or two name servers never share a node, so the mode `group` needs a node for each
# replica. `preferred` lets them share one, whose loss can then stop the group and lose messages.
antiAffinity:
  type: required
  topologyKey: kubernetes.io/hostname

broker:
  # The broker names are PREFIX-a, PREFIX-b and so on. An upgrade cannot change the prefix.
  namePrefix: broker
  # The size of a group. The mode `single` has one broker.
  replicas: 3
  # The keys of broker.conf: docs/reference/settings.md.
  settings: {}
  storage:
    size: 50Gi
    # The default is the cluster's default class.
    className: ""
  resources:
    requests: {cpu: 500m, memory: 1Gi}
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""

# The archive in object storage: docs/how-to/tiering.md. A bucket turns it on.
tier:
  bucket: ""
  # The default is AWS.
  endpoint: ""
  region: us-east-1
  # A Secret with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. All its keys become variables of the brokers.
  credentialsSecret: ""
  # With these, the brokers get a ServiceAccount of their own, such as one with eks.amazonaws.com/role-arn.
  serviceAccountAnnotations: {}
  # A Secret with the key file under `keys`. Security needs it. The chart generates none, because the key must outlive the cluster.
  encryptionKeySecret: ""
  # A Secret with the CA of a private endpoint under `ca.crt`.
  caSecret: ""

nameServer:
  storage:
    size: 1Gi
    className: ""
  resources:
    requests: {cpu: 100m, memory: 128Mi}
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""

# The one address of gRPC clients. LoadBalancer or NodePort opens it to clients outside the cluster.
grpc:
  service:
    type: ClusterIP
    port: 8081
    # 0 lets Kubernetes choose.
    nodePort: 0
    annotations: {}
    loadBalancerSourceRanges: []

console:
  enabled: true
  resources:
    requests: {cpu: 50m, memory: 64Mi}
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""

# One entry for each service that has an outbox or an inbox: docs/how-to/relay.md.
relays: []
  # - name: orders
  #   # A Secret with the URL of the service's database under `url`.
  #   databaseSecret: orders-database
  #   # With security, one of security.users that has Pub on the service's topics.
  #   user: shop
  #   # Optional, like the flags --group, --consumer-groups, --create-tables and --max-connections. The limit is for each pod.
  #   group: orders
  #   consumerGroups: []
  #   createTables: false
  #   maxConnections: 3
  # - name: all-services
  #   # A Secret with the file of --config under `relay.toml`.
  #   configSecret: relay-databases
  #   user: shop

# What all relays share. An entry of `relays` can override each key.
relayDefaults:
  replicas: 2
  resources:
    requests: {cpu: 100m, memory: 64Mi}
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""

# The Jobs that add and remove groups, and apply the users.
jobs:
  resources:
    requests: {cpu: 50m, memory: 64Mi}
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""

security:
  # Without users and TLS, whoever reaches a port has all rights.
  enabled: true
  tls:
    # Further DNS names and IP addresses for the generated certificates, such as those of a load balancer.
    dnsNames: []
    ipAddresses: []
    # The lifetime of the generated certificates. Their CA lasts ten years.
    days: 1095
    # A Secret with a node certificate in tls.crt and tls.key, and its CA in ca.crt. The chart then generates no certificate.
    existingSecret: ""
    # With existingSecret, a Secret with the console's tls.crt and tls.key.
    existingConsoleSecret: ""
  # Each user has the fields of `mq user apply`, without secretFile. The chart generates its secret key, unless `existingSecret`
  # names a Secret that has one under `secretKey`.
  users:
    admin: {super: true}
    # shop:
    #   acl:
    #     - {actions: [Pub, Sub], resources: ["Topic:orders*", "Group:shop-*"]}
  # How long a replaced secret key stays valid.
  keepOldSecret: 1h

# Each list has peers of a NetworkPolicy. An empty list admits nobody.
networkPolicy:
  enabled: true
  # These reach the name servers, the brokers and the console. The default is the release's namespace.
  clients:
    - podSelector: {}
  # These reach the metrics. The default is every namespace.
  monitoring:
    - namespaceSelector: {}

# Both need the Prometheus Operator.
monitoring:
  podMonitor:
    enabled: false
    labels: {}
    interval: 30s
    # With security, a Secret with `accessKey` and `secretKey` for the user `prometheus`. The default is a generated one.
    existingSecret: ""
  prometheusRule:
    enabled: false
    labels: {}
