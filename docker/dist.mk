# What a release consists of, and its tests. The scripts take built programs, so they also run on programs from elsewhere.

artifacts := target/artifacts
shop_images := order-service flash-sale seckill-demo

# $(call static_build,COMMAND). With --target, the flag leaves out build scripts and macros, which cannot be static.
# By default, getrandom looks for its function with dlsym. That fails in a static program, which would then need /dev/urandom.
host = $(shell rustc --print host-tuple)
static_flags := -C target-feature=+crt-static --cfg getrandom_backend="linux_getrandom"
static_build = RUSTFLAGS="$${RUSTFLAGS:-} "'$(static_flags)' $(1) --target $(host)

.PHONY: static-mq
static-mq: rust ## The broker without shared libraries, as it is released: target/static/mq; BINS=mq-lab adds programs
	@$(MAKE) pages-if-possible PAGES=$(console_web)/built/pages/index.html
	$(call static_build,$(dist)) $(addprefix --bin ,mq $(BINS))
	install -D --target-directory=target/static $(addprefix target/$(host)/dist/,mq $(BINS))

# $(call debian_root,VARIANT,PACKAGES): packs this machine's release of Debian into the target.
define debian_root
	@$(require) mmdebstrap
	@mkdir -p $(@D)
	mmdebstrap --quiet --format=tar --variant=$(1) --include='$(2)' $$(. /etc/os-release; echo $$VERSION_CODENAME) $@.part $(mirror)
	@mv $@.part $@
endef

# Replaces the official image `debian`: the C library, and the commands that the Dockerfile needs.
base_packages := base-files coreutils dash libc-bin libgcc-s1
target/images/debian.tar:
	$(call debian_root,extract,$(base_packages))

# Replaces the Dockerfile's stage `demo-servers`.
target/images/demo-servers.tar:
	$(call debian_root,extract,$(base_packages) curl nginx redis-server util-linux)

# The system in which `make test-packages` installs the .deb.
target/images/systemd.tar:
	$(call debian_root,apt,systemd)

.PHONY: image-tools
image-tools: target/images/debian.tar target/images/demo-servers.tar
	@$(require) buildah

.PHONY: demo-programs
demo-programs: rust pages
	$(demo_build)

# The packages contain both static programs. `make dist` builds them through `images`.
images test-packages: BINS += txn-relay

.PHONY: images
images: pages static-mq build-dist demo-programs image-tools ## All images for podman, without a registry; see docs/how-to/images.md
	docker/build-images target/static mq
	docker/build-images target/dist txn-relay $(shop_images)
	docker/build-images target/debug demo

.PHONY: dist
dist: images $(addprefix dist-library-,spring python go) ## The files of a release, in target/artifacts: tarball, .deb, libraries, image archives, dependencies and checksums; as root on Debian
	@$(require) jq
	rm -rf $(artifacts)
	docker/list-dependencies $(artifacts) --features $(all_databases)
	install --mode=644 --target-directory=$(artifacts) target/libraries/*/*
	docker/build-packages target/static $(artifacts) mq txn-relay demo $(shop_images)

# `cargo package --workspace` would include the crates that are never published.
.PHONY: crates
crates: rust ## Packs and builds the crates for crates.io, in target/package; ARGS=--no-verify only packs
	@$(require) jq
	cargo package --locked $(ARGS) \
		$$(cargo metadata --no-deps --format-version 1 | jq --raw-output '.packages[] | select(.publish != []) | "--package=" + .name')

.PHONY: static-unoptimised
static-unoptimised: rust
	$(call announce_build,static programs for the packages,6)
	$(call static_build,cargo build) --package mq-server --package txn-relay

# The programs of a release take most of an hour to compile, so only LONG=1 and the release workflow pack those.
packed_mq = $(or $(MQ),$(if $(LONG),target/static/mq,target/$(host)/debug/mq))

.PHONY: test-packages
test-packages: $(if $(MQ),,$(if $(LONG),static-mq,static-unoptimised)) target/images/systemd.tar ## Installs the .deb in a fresh Debian, and runs mq in an empty root, as root; MQ=/path/to/static/mq, with txn-relay beside it
	@$(require) ip jq sqlite3
	rm -rf target/test-packages
	install -D $(packed_mq) target/test-packages/programs/mq
	install $(dir $(packed_mq))txn-relay target/test-packages/programs
	docker/list-dependencies target/test-packages/artifacts --features $(all_databases)
	docker/build-packages target/test-packages/programs target/test-packages/artifacts
	docker/test-packages target/test-packages/artifacts target/images/systemd.tar

# actionlint checks the workflows' scripts only if it finds shellcheck.
target/actionlint/bin/actionlint:
	micromamba create --yes --quiet --prefix $(CURDIR)/target/actionlint --override-channels --channel conda-forge actionlint shellcheck

.PHONY: lint-release
lint-release: export PATH := $(CURDIR)/target/actionlint/bin:$(PATH)
lint-release: $(if $(shell command -v actionlint),,target/actionlint/bin/actionlint) ## Checks the GitHub workflows and the packaging scripts
	actionlint .github/workflows/*.yaml
	shellcheck $(addprefix docker/,build-images build-packages list-dependencies test-packages deb/postinst deb/prerm deb/postrm)
