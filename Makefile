# Each target installs what it needs. CONTRIBUTING.md explains the tests, and docs/internals/build.md the builds.

SHELL := bash
.SHELLFLAGS := -euo pipefail -c
MAKEFLAGS += --no-print-directory
.NOTPARALLEL:
.PHONY: help demo replay mq test lint test-crates test-smoke test-libraries \
	test-all test-slow test-browser test-pythons test-releases test-builds proof \
	demo-build pages servers docs bench bench-shop replay-apache soak audit dist clean

# Extra arguments of a target, for example `make replay ARGS=--json`.
ARGS ?=

# Installs the missing programs with apt-get, or lists them.
require := .ci/require
clients := mq-core/testing/mq-compatibility/clients
bench_programs := mq-core/testing/mq-benchmarks/programs
shop_web := seckill-demo/web
console_web := mq-core/client/mq-console/web

# $(call in_each_library,TARGETS) runs them side by side, because each library's first build waits for its downloads.
library_programs := cc go1.24 javac mvn npm python3-venv
in_each_library = printf '%s\n' go python spring typescript | xargs -P 4 -I LANGUAGE $(MAKE) -C txn/clients/LANGUAGE $(1)

nextest_tool := target/tools/cargo-nextest@0.9.132
deny_tool := target/tools/cargo-deny@0.19.0
mdbook_tool := target/tools/mdbook@0.5.2

help: ## Lists these targets
	@awk -F ':.*## ' '/^##/ { print "\n" substr($$0, 4) } /^[a-z-]+:.*## / { printf "  make %-15s %s\n", $$1, $$2 }' Makefile

## Try it

# The demo and `make test` share a small build, which has neither S3 nor the drivers of database servers.
small_build := --no-default-features --package mq-testkit --features mq-testkit/faults \
	--config profile.dev.debug-assertions=false --config profile.dev.package.mq-store.opt-level=0
demo_programs := cargo cc curl nginx redis-server

demo: ## Starts the shop; CHECK=1 tests its workflows and exits; NODES=3 gives it three replicas, BROKERS=2 two brokers
	@$(require) $(demo_programs)
	@$(MAKE) demo-build
	target/debug/seckill-demo up $(if $(CHECK),--check) $(if $(NODES),--nodes $(NODES)) $(if $(BROKERS),--brokers $(BROKERS)) $(ARGS)

# With ARGS only one scenario runs, because they have different options and --json prints one document.
SCENARIO := paid-no-red-packet $(if $(ARGS),,refunded-before-paid)

replay: ## Replays "paid but no red packet" and "refunded before paid" under kill -9; SCENARIO=NAME chooses one
	@$(require) cargo cc redis-server >&2
	@$(MAKE) demo-build
	@echo "Replaying the crashes. This takes about a minute." >&2
	@for scenario in $(SCENARIO); do target/debug/seckill-demo replay $$scenario $(ARGS); done

mq: ## Builds the optimised broker, target/release/mq
	@$(require) cargo cc
	@$(MAKE) pages || echo "The pages were not built. The broker works without its console."
	cargo build --release --config .config/optimisation.toml --package mq-server

## Test (the gate, .ci/run, has the first five)

# Tests take the programs from there, instead of asking cargo for each one.
built := BUILT_PROGRAMS=$(CURDIR)/target/debug
small_tests := $(small_build) $(addprefix --package ,mq-broker mq-server txn-coordinator txn-sdk seckill-demo) --test it

test: ## Tests the broker, transactions, the SDK on SQLite, the shop and the replay; needs only what the demo needs
	@$(require) $(demo_programs)
	@$(MAKE) demo-build
	$(built) cargo test $(small_tests) -- $(ARGS)
	$(built) cargo test $(small_tests) -- --ignored --test-threads 1 needs_redis::

shell_scripts := txn/clients/conformance/releases/build-programs \
	$(addprefix docker/,build-images build-packages chart-test/render list-dependencies start-demo test-packages deb/postinst deb/prerm deb/postrm)

lint: node_modules/.package-lock.json ## Runs the linter and the type checker of each language, and checks the API docs
	@$(require) cargo shellcheck $(library_programs)
	cargo fmt --all --check
	npm run --silent lint
	$(call in_each_library,lint)
	! "$$(go env GOROOT)/bin/gofmt" -l $(bench_programs)/go | grep .
	shellcheck $(shell_scripts)
	cargo clippy --workspace --all-targets --features txn-sdk/slow-tests -- -D warnings
	RUSTDOCFLAGS='-D warnings' cargo doc --no-deps --package txn-sdk --package mq-client \
		--features txn-sdk/mysql,txn-sdk/postgres,txn-sdk/prometheus,txn-sdk/sea-orm

# These tests keep their files in memory if it has 4 GiB of room, because a sync of a busy disk can take longer than a client waits.
# JVMs load native libraries from there, so the mount must allow that.
in_memory := $(shell [ "$$(df --output=avail /dev/shm 2>/dev/null | tail -n 1)" -gt 4194304 ] 2>/dev/null && \
	! grep -qs ' /dev/shm .*noexec' /proc/mounts && echo TMPDIR=/dev/shm)
nextest := $(in_memory) $(built) $(nextest_tool)/bin/cargo-nextest nextest run
playwright := $(in_memory) npm test --silent --workspace
databases := initdb mariadb-install-db my_print_defaults
system_servers := $(demo_programs) $(databases) ip nsenter
browser_programs := chromium chinese-font sqlite3

test-crates: pages $(nextest_tool)/installed ## Runs the tests of `cargo test` that `make test` lacks
	@$(require) cargo cc
	$(nextest) --profile crates $(ARGS)
	cargo test --doc

test-smoke: pages $(nextest_tool)/installed ## Runs the ignored tests in modules named `smoke`, and two browser tests; needs root
	@$(require) $(system_servers) $(browser_programs)
	$(MAKE) -C $(clients) java
	$(nextest) --profile smoke --run-ignored only $(ARGS)
	$(playwright) $(shop_web) -- purchase --grep 'order-service dies'
	$(playwright) $(console_web) -- checkback.spec --grep 'the overview leads'

test-libraries: pages $(nextest_tool)/installed ## Runs the tests of the libraries for Go, Python, Spring and TypeScript, and their contract on SQLite and PostgreSQL
	@$(require) cargo initdb $(library_programs)
	$(call in_each_library,test example driver)
	$(nextest) --profile contract --run-ignored all $(ARGS)

test-all: ## Runs the next five targets, which take hours; they need root, Debian, micromamba and the whole git history
	$(MAKE) --keep-going test-browser test-pythons test-releases test-builds test-slow

PROFILE := default
# Each run has a new seed, which the tests read from the environment. TEST_SEED=NUMBER repeats one.
seed := TEST_SEED=$(or $(TEST_SEED),$(shell echo $$RANDOM))
all_cases := PROOF_SHARE=all CHECKBACK_CRASHES=20
slow_tests := $(nextest) --features txn-sdk/slow-tests --run-ignored all

test-slow: pages servers $(nextest_tool)/installed ## Runs all Rust tests; PROFILE=NAME chooses an area, and ARGS=NAME a test
	$(MAKE) -C $(clients)
	for language in go python spring typescript; do $(MAKE) -C txn/clients/$$language example; done
	$(MAKE) -C order-service/tests/it/stripe
	$(MAKE) -C $(bench_programs) orders-python
	$(MAKE) -C docker image-tools
	$(seed) MODEL_SEEDS=0..2000 LONG_LIFE_SEEDS=0..12 $(slow_tests) --profile $(PROFILE) $(ARGS) || \
		{ echo "To repeat a test with the same cases: make test-slow $(strip $(seed) $(if $(PROOF_SHARE),$(all_cases))) ARGS=NAME"; exit 1; }

test-browser: pages ## Drives Chromium through the shop and the console; PICTURES=/DIRECTORY keeps screenshots
	@$(require) $(demo_programs) $(browser_programs)
	$(MAKE) -C $(clients) apache
	$(MAKE) -C txn/clients/python example
	cargo build --bins --examples
	$(playwright) $(shop_web) -- --pass-with-no-tests $(ARGS)
	$(playwright) $(console_web) -- --pass-with-no-tests $(ARGS)

test-pythons: pages servers $(nextest_tool)/installed ## Tests the library for Python on the oldest and the newest Python
	$(MAKE) -C txn/clients/python example driver releases
	for release in oldest newest; do \
		DRIVER_PYTHON=$(CURDIR)/target/contract-python/release-$$release/bin/python \
			$(slow_tests) --profile languages python django alembic; \
	done

test-releases: pages servers $(nextest_tool)/installed ## Tests each way to install, and each release's programs and libraries; ARGS=TARGET chooses one
	$(MAKE) -C txn/clients/conformance/releases NEXTEST='$(slow_tests)' $(ARGS)

test-builds: servers ## Checks other sets of features, the alerts, the workflows, the chart and the packages
	cargo clippy --workspace --features $(all_databases) --lib --bins -- -D warnings
	cargo clippy $(small_tests) -- -D warnings
	cargo clippy --package mq-embedded --all-targets -- -D warnings
	cargo test --package mq-embedded
	cargo clippy --package mq-store --features portable,failpoints --all-targets -- -D warnings
	cargo test --package mq-store --features portable,failpoints -- --include-ignored
	promtool check rules docker/monitoring/alerts.yaml
	promtool test rules docker/monitoring/alerts_test.yaml
	target/servers/bin/actionlint -shellcheck target/servers/bin/shellcheck .github/workflows/*.yaml
	$(MAKE) -C docker test-chart test-packages

# Only the simulations of replica groups repay an optimised build.
proof: ## Runs the Rust tests with all their cases instead of a sample, which takes hours
	$(MAKE) test-slow $(seed) $(all_cases) ARGS='-- --skip group::faults::'
	$(seed) $(all_cases) MODEL_SEEDS=0..20000 LONG_LIFE_SEEDS=0..1000 $(nextest) --run-ignored all --release \
		--package mq-broker --package mq-replica --test it group::faults:: long_life:: model::

soak: pages ## Kills the shop's processes under load, then checks its tables; ARGS="--minutes 5 --seed 1"
	@$(require) $(system_servers)
	cargo build --bins --examples
	target/debug/shop-lab soak $(ARGS)

## Build and install

# It writes to standard error, because `make replay ARGS=--json` prints a document.
demo-build: ## Builds the demo's programs, unoptimised: mq, order-service, flash-sale and seckill-demo in target/debug
	@$(require) cargo cc >&2
	@$(MAKE) pages >&2 || echo "The pages were not built. The programs work without them." >&2
	@echo "Compiling the broker and the shop. The first time, this takes up to 8 minutes on two cores." >&2
	@cargo build $(small_build) $(addprefix --package ,mq-server order-service flash-sale seckill-demo)

pages: $(console_web)/built/pages/index.html $(shop_web)/built/pages/index.html ## Builds the web pages, which the next build embeds

page_sources = $(wildcard $(1)/*.html $(1)/package.json $(1)/vite*.ts) $(shell find $(1)/src -type f -not -path '*/generated*')
$(shop_web)/built/pages/index.html: $(call page_sources,$(shop_web))
$(console_web)/built/pages/index.html: $(call page_sources,$(console_web))
# Cargo tracks the files that a crate embeds, but not those that were missing when it was compiled.
%/built/pages/index.html: node_modules/.package-lock.json $(call page_sources,mq-core/common/web-ui)
	npm run --silent --workspace $* build
	@touch $(if $(filter $(shop_web),$*),seckill-demo/src/site/pages.rs,mq-core/client/mq-console/src/pages.rs)

# Vite needs a Node that can `require` an ES module.
node_modules/.package-lock.json: package-lock.json
	@$(require) npm
	@node --eval 'process.exit(process.features.require_module ? 0 : 1)' || { echo "The pages need Node.js 20.19 or newer."; exit 1; }
	npm ci --ignore-scripts --no-audit --no-fund >/dev/null

servers: target/servers/installed ## Installs all servers that tests start; needs root, Debian and micromamba
	@$(require) $(system_servers) galera pgbouncer prometheus promtool

# The packages of Debian 13 are only unpacked. So they start no service, and Debian 12 gets the same versions.
target/servers/installed: mq-core/testing/environment.yaml
	@$(require) micromamba mmdebstrap
	rm -rf target/servers target/servers-debian
	micromamba create --yes --quiet --prefix $(CURDIR)/target/servers --override-channels --channel conda-forge --file $<
	mmdebstrap --quiet --variant=extract --include=etcd-server,haproxy,pgbouncer,pgpool2 trixie target/servers-debian
	@touch $@

# conda-forge has these tools compiled, which saves minutes.
target/tools/%/installed:
	rm -rf $(@D)
	command -v micromamba >/dev/null && \
		micromamba create --yes --quiet --prefix $(CURDIR)/$(@D) --override-channels --channel conda-forge $(subst @,=,$*) || \
		cargo install --locked --root $(@D) $*
	@touch $@

docs: $(mdbook_tool)/installed ## Builds the documentation as a searchable site, target/docs/index.html
	@$(require) npm
	npm install --prefix target/mermaid --ignore-scripts --no-audit --no-fund --loglevel error @mermaid-js/tiny@12.4.0 >/dev/null
	$(mdbook_tool)/bin/mdbook build docs
	cp target/mermaid/node_modules/@mermaid-js/tiny/dist/mermaid.tiny.js target/docs/mermaid.js

dist: ## Builds the files of a release in target/artifacts, as root on Debian; docker/Makefile has its steps
	$(MAKE) -C docker dist

# It is not in the gate, because a new advisory would fail a commit that has not changed.
audit: $(deny_tool)/installed ## Checks the Rust dependencies for advisories, licences and sources, by deny.toml
	$(deny_tool)/bin/cargo-deny --locked check $(ARGS) advisories licenses sources

clean: ## Removes everything that was built
	rm -rf target node_modules {$(shop_web),$(console_web)}/{built/pages,src/api/generated}
	rm -rf txn/clients/typescript/{build,dist,node_modules,src/generated} txn/clients/conformance/drivers/typescript/generated

## Measure (the first build has link-time optimisation, and takes up to 50 minutes on two cores)

all_databases := order-service/mysql,order-service/postgres
dist_build := cargo build --profile dist --workspace --features $(all_databases)

# The first word of ARGS names the benchmark. Only one of them runs MySQL, which needs `servers`.
benchmark := $(firstword $(ARGS))

bench: $(if $(filter inbox,$(benchmark)),servers) ## Measures the broker; ARGS chooses another benchmark of docs/reference/performance.md
	@$(require) cargo cc $(if $(filter expiry languages multi-broker orders txn,$(benchmark)),$(databases))
	$(if $(filter apache cluster languages multi-broker orders txn,$(benchmark)),$(MAKE) -C $(bench_programs) $(benchmark))
	$(dist_build) --bin mq --bin mq-benchmarks
	BUILT_PROGRAMS=$(CURDIR)/target/dist target/dist/mq-benchmarks $(or $(ARGS),apache --ours-only --runs 1 --warmup 1)

bench-shop: ## Measures the whole shop on PostgreSQL
	@$(require) $(demo_programs) initdb
	$(dist_build) $(addprefix --bin ,mq order-service flash-sale seckill-demo shop-lab)
	target/dist/shop-lab bench $(ARGS)

replay-apache: ## Replays public bug reports about transactions against Apache RocketMQ and this broker
	$(MAKE) -C $(clients) apache java
	$(dist_build) --bin mq --bin mq-lab
	BUILT_PROGRAMS=$(CURDIR)/target/dist target/dist/mq-lab replay-apache $(ARGS)
