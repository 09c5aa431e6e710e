# Restores the first replica of broker-a from its archive, for a release named mq. See docs/operate/backups.md#in-kubernetes.
# Set the size of the claim, the image, and the names of the two Secrets.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data-mq-broker-a-0}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 200Gi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: restore}
spec:
  restartPolicy: Never
  enableServiceLinks: false
  securityContext: {runAsNonRoot: true, runAsUser: 10001, fsGroup: 10001, seccompProfile: {type: RuntimeDefault}}
  initContainers:
    - &restore
      name: restore
      image: registry.example.com/checkback/mq:0.1.0
      args: [store, restore, --config=/etc/checkback/config/broker.conf]
      envFrom: [{secretRef: {name: TIER_CREDENTIALS_SECRET}}]
      securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
      volumeMounts:
        - {name: data, mountPath: /var/lib/checkback}
        - {name: config, mountPath: /etc/checkback/config}
        - {name: keys, mountPath: /etc/checkback/tier}
  containers:
    - {<<: *restore, name: init, args: [cluster, init, --config=/etc/checkback/config/broker.conf]}
  volumes:
    - {name: data, persistentVolumeClaim: {claimName: data-mq-broker-a-0}}
    - {name: config, configMap: {name: mq-broker-a}}
    - {name: keys, secret: {secretName: TIER_ENCRYPTION_KEY_SECRET}}
