# The test cluster has one small node, and its client is outside.
image: {repository: local/mq, pullPolicy: Never}
log: {format: text}
broker:
  settings: {mappedFileSizeCommitLog: 16777216, maxHashSlotNum: 10000, maxIndexNum: 100000}
  storage: {size: 1Gi, className: local}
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
