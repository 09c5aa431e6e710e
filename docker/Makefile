# Builds and tests the files of a release: make -C docker TARGET. The targets that make or run a Debian system need root, on Debian.

SHELL := bash
.SHELLFLAGS := -euo pipefail -c
.PHONY: static images dist crates image-tools test-packages test-chart test-kubernetes package-tools

target := $(abspath ../target)
require := ../.ci/require
features := --features order-service/mysql,order-service/postgres
service_images := order-service flash-sale seckill-demo

# With --target, the flags leave out build scripts and macros, which cannot be static.
# By default, getrandom 0.4.3 looks for its function with dlsym. That fails in a static program, which would then need /dev/urandom.
host = $(shell rustc --print host-tuple)
static_flags := -C target-feature=+crt-static --cfg getrandom_backend="linux_getrandom"
static_build = RUSTFLAGS='$(RUSTFLAGS) $(static_flags)' cargo build --target $(host)

# The program mq without shared libraries, as it is released, in target/static.
static:
	$(MAKE) -C .. pages
	$(static_build) --profile dist --workspace $(features) --bin mq
	install -D --target-directory=$(target)/static $(target)/$(host)/dist/mq

# All images, for podman and without a registry.
images: static image-tools
	cargo build --profile dist --workspace $(features) $(addprefix --bin ,$(service_images))
	$(MAKE) -C .. demo-build
	./build-images $(target)/static mq
	./build-images $(target)/dist $(service_images)
	./build-images $(target)/debug demo

# The tarball, the .deb, the libraries, the image archives, the licences and the checksums, in target/artifacts.
dist: package-tools images
	for language in spring python go typescript; do $(MAKE) -C ../txn/clients/$$language dist; done
	rm -rf $(target)/artifacts
	./list-dependencies $(target)/artifacts $(features)
	install --mode=644 --target-directory=$(target)/artifacts $(target)/libraries/*/*
	./build-packages $(target)/static $(target)/artifacts mq demo $(service_images)

# The crates for crates.io, in target/package. `cargo package --workspace` would include the crates that are never published.
crates:
	@$(require) jq
	cargo package --locked $(ARGS) \
		$$(cargo metadata --no-deps --format-version 1 | jq --raw-output '.packages[] | select(.publish != []) | "--package=" + .name')

# What build-images needs. The two tarballs replace the official image `debian` and the Dockerfile's stage `demo-servers`.
image-tools: $(target)/images/debian.tar $(target)/images/demo-servers.tar
	@$(require) buildah

package-tools:
	@$(require) jq
	cargo install --locked --debug --root $(target)/tools --version 3.8.0 cargo-deb

# Tests the tarball and the .deb, with an unoptimised mq. MQ=/path/to/mq packs that static program instead.
test-packages: $(target)/images/systemd.tar package-tools
	@$(require) ip sqlite3
	$(if $(MQ),,$(static_build) --package mq-server)
	rm -rf $(target)/test-packages
	./list-dependencies $(target)/test-packages $(features)
	./build-packages $(if $(MQ),$(dir $(MQ)),$(target)/$(host)/debug) $(target)/test-packages
	./test-packages $(target)/test-packages $<

# Checks what the Helm chart renders, without a cluster. It needs micromamba.
test-chart: $(target)/helm/installed
	PATH=$(target)/helm/bin:$$PATH chart-test/render

$(target)/helm/installed: chart-test/environment.yaml
	@$(require) micromamba
	rm -rf $(@D)
	micromamba create --yes --quiet --prefix $(@D) --override-channels --channel conda-forge $$(grep -o 'kubernetes-helm=.*' $<)
	touch $@

# Tests the Helm chart in a real Kubernetes. It needs micromamba, and takes MQ=/path/to/mq and ARGS="--keep STEP...".
# With its one node, it covers no drain, resource limits, real load balancer, Prometheus Operator or enforced NetworkPolicy.
test-kubernetes: $(target)/kubernetes/installed $(if $(MQ),,static)
	@$(require) containerd runc cni-plugins curl initdb nft ip nsenter jq openssl pgrep strip
	$(MAKE) -C .. servers
	$(MAKE) -C ../mq-core/testing/mq-compatibility/clients grpc-java
	chart-test/run $(or $(MQ),$(target)/static/mq) $(ARGS)

$(target)/kubernetes/installed: chart-test/environment.yaml
	@$(require) micromamba
	rm -rf $(@D)
	micromamba create --yes --quiet --prefix $(@D) --override-channels --channel conda-forge --file $<
	touch $@

# Each tarball is a root of this machine's release of Debian, from the mirror that apt uses.
base_packages := base-files,coreutils,dash,libc-bin,libgcc-s1
$(target)/images/debian.tar: contents := --variant=extract --include=$(base_packages)
$(target)/images/demo-servers.tar: contents := --variant=extract --include=$(base_packages),curl,nginx,redis-server,util-linux
$(target)/images/systemd.tar: contents := --variant=apt --include=systemd
$(target)/images/%.tar:
	@$(require) mmdebstrap
	mkdir -p $(@D)
	. /etc/os-release; mmdebstrap --quiet --format=tar $(contents) $$VERSION_CODENAME $@.part \
		$$(apt-get indextargets --format '$$(SITE)' 'Created-By: Packages' "Release: $$VERSION_CODENAME" 'Component: main' | head -n 1)
	mv $@.part $@
