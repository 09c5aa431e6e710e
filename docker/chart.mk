# The test of the Helm chart. docker/chart-test/run has its steps.

target/kubernetes/installed:
	@command -v micromamba >/dev/null || { echo "this needs micromamba, to install Kubernetes from conda-forge: https://mamba.readthedocs.io"; exit 1; }
	@rm -rf $(@D)
	micromamba create --yes --quiet --prefix $(CURDIR)/$(@D) --override-channels --channel conda-forge \
		kubernetes-{server,node,client}=1.34.3 kubernetes-helm=4.2.0 etcd coredns
	@touch $@

.PHONY: test-kubernetes
test-kubernetes: BINS += txn-relay
test-kubernetes: target/kubernetes/installed seaweedfs postgres $(grpc_java_jar) $(if $(MQ),,static-mq) ## The Helm chart in a real Kubernetes, under load; needs root, Debian and micromamba; ARGS="--keep STEP..."
	@$(require) containerd runc cni-plugins nft ip nsenter jq openssl pgrep strip
	docker/chart-test/run $(or $(MQ),target/static/mq) $(ARGS)
