# The programs of the test's Kubernetes. docker/Makefile installs them in target/kubernetes.
channels: [conda-forge]
dependencies:
  - coredns=1.8.4
  - etcd=3.4.16
  - kubernetes-client=1.34.3
  - kubernetes-helm=4.2.0
  - kubernetes-node=1.34.3
  - kubernetes-server=1.34.3
