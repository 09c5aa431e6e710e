# The test cluster has one small node, and its client, its S3 server and its database are outside.
image: {repository: local/mq, pullPolicy: Never}
log: {format: text}
antiAffinity: {type: preferred}
broker:
  settings: {mappedFileSizeCommitLog: 16777216, maxHashSlotNum: 10000, maxIndexNum: 100000, tieredStoreGroupCommitTimeout: 5000}
  storage: {size: 1Gi, className: local}
  resources: {requests: null}
tier: {endpoint: "http://10.88.0.1:8333", credentialsSecret: s3, encryptionKeySecret: archive-keys}
relays:
  - {name: load, createTables: true, maxConnections: 3, databaseSecret: database, user: load}
relayDefaults:
  resources: {requests: null}
nameServer:
  storage: {className: local}
  resources: {requests: null}
grpc:
  service: {type: NodePort}
security:
  users:
    load:
      acl:
        - {actions: [Pub, Sub], resources: ["Topic:load", "Group:verify-*"]}
