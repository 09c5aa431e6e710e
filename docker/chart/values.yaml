# docs/operate/containers.md explains the chart, and values.schema.json checks these values.

# `group` is three name servers and replica groups that fail over by themselves. `single` is one name server and one broker.
# A single broker is down during each restart. An upgrade cannot change the mode.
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
# A rolling update needs no spare node. Without one, the pods of a drained node wait until it is back. A disruption budget allows
# one unavailable name server, and one unavailable replica of each group.
# `helm upgrade` fails if two such pods share a node already. `helm template` cannot check that, so look at the pods first.
antiAffinity:
  type: required
  # With topology.kubernetes.io/zone, the pods never share a zone.
  topologyKey: kubernetes.io/hostname

broker:
  # The broker names are PREFIX-a, PREFIX-b and so on. An upgrade cannot change the prefix.
  # Releases that share a bucket or a Prometheus need different prefixes.
  namePrefix: broker
  # The size of a group. The mode `single` has one broker.
  replicas: 3
  # The keys of broker.conf: docs/reference/settings.md. What `mq admin broker set` or the console has changed overrides them.
  # An upgrade can raise the retention of a group, but only that command lowers it.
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

# The archive in object storage: docs/operate/backups.md. A bucket turns it on. Restart the brokers after you change its Secrets.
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
# That opens the port to everybody, unless loadBalancerSourceRanges limits it. A load balancer must pass TCP through, and its name
# belongs in security.tls.dnsNames. Brokers may see a node's address instead of the client's, so do not rely on sourceIps then.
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

# One entry for each service that has an outbox or an inbox: docs/operate/relay.md.
relays: []
  # - name: orders
  #   # A Secret with the URL of the service's database under `url`, without a final newline.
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
    # It must be valid for servers and clients, and have the DNS names node.checkback.internal, those that gRPC clients dial,
    # *.RELEASE-broker.NAMESPACE.svc.cluster.local and *.RELEASE-namesrv.NAMESPACE.svc.cluster.local. Use a CA that signs nothing
    # for others, because every certificate with the first name has all rights.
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
  # It scrapes all servers, and the relays with a job for each entry.
  podMonitor:
    enabled: false
    labels: {}
    interval: 30s
    # With security, a Secret with `accessKey` and `secretKey` for the user `prometheus`. The default is a generated one.
    existingSecret: ""
  prometheusRule:
    enabled: false
    labels: {}
