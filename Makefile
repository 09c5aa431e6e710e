# Each target installs what it needs. `make help` lists the main ones, and `make help ALL=1` lists all.

SHELL := bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
MAKEFLAGS += --no-print-directory

# Extra arguments of a target, e.g. make replay ARGS=--json.
ARGS ?=

clients := mq-core/testing/mq-lab/clients
java_jars := target/java-clients/java-clients.jar target/java-clients-4/java-clients.jar
mqadmin_jar := target/mqadmin/mqadmin.jar
bench_txn_jar := target/bench-txn/bench-txn.jar
bench_spring_jar := target/bench-spring/bench-spring.jar
go_program := target/go-clients/go-clients
spring_jar := target/spring-clients/spring-clients.jar
cpp_package := target/cpp-clients/installed
node_package := target/node-clients/installed
client_programs := $(java_jars) $(mqadmin_jar) $(go_program) $(spring_jar) $(cpp_package) $(node_package)
grpc_java_jar := target/grpc-java/grpc-java.jar
grpc_java_503 := target/grpc-java-5.0.3/rocketmq-client-java-5.0.3.jar
grpc_programs := $(grpc_java_jar) $(grpc_java_503) target/grpc-java-oldest/grpc-java.jar target/grpc-spring/grpc-spring.jar \
	target/grpc-go/scenarios target/grpc-python/installed target/grpc-node/installed target/grpc-rust/debug/scenarios
apache := mq-core/testing/mq-lab/clients/apache
shop_web := seckill-demo/web
console_web := mq-core/client/mq-console/web

# Installs the programs that are missing, or names them.
require := .ci/require
toolchain := cargo cc

# `make help` and CONTRIBUTING.md show these ten, in this order.
main_targets := demo replay mq check test lint test-all docs bench clean

.PHONY: help
help:
	@awk -F ':.*## ' -v main='$(main_targets)' -v all='$(ALL)' ' \
		/^[a-z-]+:.*## / { names[++count] = $$1; lines[$$1] = sprintf("make %-17s %s\n", $$1, $$2) } \
		END { \
			for (i = 1; i <= split(main, first, " "); i++) { printf "%s", lines[first[i]]; delete lines[first[i]] } \
			print "\nEvery change must pass the gate, .ci/run." (all ? "\n" : " `make help ALL=1` lists the other targets."); \
			if (all) for (i = 1; i <= count; i++) printf "%s", lines[names[i]] \
		}' $(MAKEFILE_LIST)

all_databases := order-service/mysql,order-service/postgres
release := cargo build --release --config .config/optimisation.toml
# Always with the features of the whole workspace, so that no target compiles a dependency that another one has compiled.
dist := cargo build --profile dist --workspace --features $(all_databases)
programs := mq txn-relay order-service flash-sale seckill-demo

.PHONY: mq
mq: rust ## Only the broker, optimised: target/release/mq
	@$(MAKE) pages-if-possible PAGES=$(console_web)/built/pages/index.html
	$(call announce_build,the optimised broker,15)
	$(release) --package mq-server
	@echo "The broker is target/release/mq."

.PHONY: build
build: rust pages-if-possible ## All programs, optimised: target/release/{mq,txn-relay,order-service,flash-sale,seckill-demo}
	$(call announce_build,all optimised programs,23)
	$(release) --workspace --features $(all_databases) $(addprefix --bin ,$(programs))

.PHONY: build-dist
build-dist: rust pages-if-possible ## All programs with link-time optimisation and debug info, for images and benchmarks: target/dist
	$(dist) $(addprefix --bin ,$(programs))

include .ci/parts.mk

# There are two unoptimised builds, which docs/design/build.md explains. Both have crash points, which do nothing until they are armed.
#
# The demo, the replay, the tutorial and `make test` share the small one. It has neither S3 nor drivers for database servers.
small_features := --no-default-features --features mq-testkit/faults \
	--config profile.dev.debug-assertions=false --config profile.dev.package.mq-store.opt-level=0
demo_packages := $(addprefix --package ,mq-server order-service flash-sale seckill-demo mq-testkit) $(small_features)
test_packages := $(addprefix --package ,$(sort $(subst /,,$(dir $(basic_tests))))) $(small_features)
demo_build := cargo build $(demo_packages) $(addprefix --bin ,mq order-service flash-sale seckill-demo)
# All other tests share the full one. Without make, tests build programs with these features: mq-testkit/src/process.rs.
with_faults := --workspace --features mq-testkit/faults
with_slow_tests := $(with_faults) --features txn-sdk/slow-tests,txn-relay/slow-tests
clippy := cargo clippy $(with_slow_tests) --all-targets -- -D warnings

# Tests keep their stores and databases in memory, if there are 4 GiB of room. On a disk that compilers and image builders write to,
# one sync can take longer than a client waits. A killed process keeps its page cache anyway, and power cuts are simulated.
# JVMs load native libraries from the directory of their test, so the mount must allow that.
in_memory = $(shell [ "$$(df --output=avail /dev/shm 2>/dev/null | tail -n 1)" -gt 4194304 ] 2>/dev/null && \
	! grep -qs ' /dev/shm .*noexec' /proc/mounts && echo TMPDIR=/dev/shm)

nextest_version := 0.9.132
own_nextest := target/nextest-$(nextest_version)
nextest_program := $(or $(shell command -v cargo-nextest),$(own_nextest)/bin/cargo-nextest)
# A job in the background ignores SIGINT, and so would the programs that a test interrupts.
test_environment = env --default-signal=INT $(in_memory) BUILT_PROGRAMS=$(CURDIR)/target/debug
nextest = $(test_environment) $(nextest_program) nextest

# $(call install_tool,DIRECTORY,VERSION): installs the program that the target names. conda-forge has it compiled, which saves minutes.
define install_tool
	@echo "Installing $(@F) $(2). This takes seconds with micromamba, and otherwise compiles for many minutes."
	@rm -rf $(1)
	@command -v micromamba >/dev/null && micromamba create --yes --quiet --prefix $(CURDIR)/$(1) \
		--override-channels --channel conda-forge $(@F)=$(2) || \
		cargo install --quiet --locked --root $(1) --version $(2) $(@F)
endef

$(own_nextest)/bin/cargo-nextest:
	$(call install_tool,$(own_nextest),$(nextest_version))

deny_version := 0.19.0
own_deny := target/deny-$(deny_version)
deny_program := $(or $(shell command -v cargo-deny),$(own_deny)/bin/cargo-deny)

$(own_deny)/bin/cargo-deny: | rust
	$(call install_tool,$(own_deny),$(deny_version))

# It is not in the gate: it needs GitHub, and a new advisory would fail a commit that has not changed.
.PHONY: audit
audit: rust $(deny_program) ## Checks the Rust dependencies for advisories, licences and sources, by deny.toml
	$(deny_program) --locked check $(ARGS) advisories licenses sources

mdbook_version := 0.5.2
own_mdbook := target/mdbook-$(mdbook_version)

$(own_mdbook)/bin/mdbook:
	$(call install_tool,$(own_mdbook),$(mdbook_version))

# Mermaid draws the site's diagrams. It is not in package.json, because only `make docs` needs it.
mermaid_version := 12.4.0
own_mermaid := target/mermaid-$(mermaid_version)
mermaid_script := $(own_mermaid)/node_modules/@mermaid-js/tiny/dist/mermaid.tiny.js

$(mermaid_script): | node
	npm install --prefix $(own_mermaid) --ignore-scripts --no-audit --no-fund --loglevel error @mermaid-js/tiny@$(mermaid_version) >/dev/null

.PHONY: docs
docs: node $(own_mdbook)/bin/mdbook $(mermaid_script) ## The documentation as a searchable site: target/docs/index.html
	$(own_mdbook)/bin/mdbook build docs
	cp $(mermaid_script) target/docs/mermaid.js

server_programs := ip nsenter redis-server nginx initdb mariadb-install-db my_print_defaults
# The tests of the pages run the commands that these show, lock a database, and read Chinese.
browser_programs := chromium curl sqlite3 chinese-font
gate_programs := $(toolchain) npm javac mvn $(server_programs) $(browser_programs)
is_debian := $(shell grep -sx ID=debian /etc/os-release)

# $(call announce_build,WHAT,MINUTES). It writes to standard error, because `make replay ARGS=--json` prints a document.
announce_build = @echo "Compiling $(1). If nothing is compiled yet, this takes about $(2) minutes on two cores." >&2

# $(call compile_beside,COMMAND,TARGET): the first build runs while TARGET installs packages and builds the pages. The command then
# runs again, in case it was faster than the pages that it embeds. --jobs has no number, because cargo would obey it.
define compile_beside
	@$(MAKE) $(2) $(if $(wildcard target/debug/mq),,--jobs first-build COMMAND='$(1)') >&2
	@$(1)
endef

.PHONY: first-build
first-build:
	@$(COMMAND)

# What a target needs at run time is installed during its build.
demo test: export DEMO_TOOLS := curl nginx redis-server
replay: export DEMO_TOOLS := redis-server

.PHONY: demo-build
demo-build: rust ## Only builds the demo's programs, unoptimised: target/debug/{mq,order-service,flash-sale,seckill-demo}
	@$(require) --announce $(DEMO_TOOLS) >&2
	@$(require) --announce npm >&2 || true
	$(call announce_build,the broker and the shop,8)
	$(call compile_beside,$(demo_build),demo-tools)

.PHONY: demo-tools
demo-tools:
	@$(require) $(DEMO_TOOLS)
	@$(require) npm || true
	@$(MAKE) pages-if-possible

# It does not use nextest, which takes longer to compile than these tests take to run.
.PHONY: test
test: $(if $(FULL),gate-build,demo-build) ## The broker, transactions, the SDK on SQLite, kill -9, a failover and the shop; needs only what the demo needs
	@$(require) $(DEMO_TOOLS)
	@echo "Compiling and running the tests. The first time, this takes about 4 minutes on two cores."
	@INCLUDED_TESTS='$(basic_tests)' EXCLUDED_TESTS='$(non_basic_tests)' $(test_environment) \
		cargo test $(if $(FULL),$(with_faults),$(test_packages)) --test it \
		--config 'target."cfg(unix)".runner=["$(CURDIR)/.ci/select-tests"]' -- $(ARGS)

# The first step that fails ends the run, so that the last lines of the output name the failure.
.PHONY: test-integration
test-integration: gate-build ## The rest of the gate: all other fast tests, database servers, the Java client and the pages
	@echo "Running the rest of the gate. This takes about 7 minutes on two cores."
	@$(MAKE) check-patterns check-small-build
	@$(nextest) run $(with_faults) --filterset '$(gate_filter) and not $(basic_filter)' $(ARGS)
	cargo test --quiet $(with_faults) --doc
	@$(MAKE) browser-tests ARGS="purchase --grep 'order-service dies'"
	@$(MAKE) browser-tests ARGS="checkback.spec --grep 'the overview leads'" OF=$(console_web)

.PHONY: gate-build
gate-build: rust
	@$(require) --announce $(gate_programs) $(if $(is_debian),,mysqld)
	$(call announce_build,all programs and tests,16)
	$(call compile_beside,cargo test --quiet $(with_faults) --no-run,gate-tools)

# One job after the other, because each needs the packages.
.PHONY: gate-tools
gate-tools:
	@$(require) $(gate_programs)
	@$(MAKE) pages databases target/java-clients/java-clients.jar $(nextest_program)

.PHONY: test-build
test-build: rust node pages $(nextest_program)
	$(call announce_build,all programs and tests,16)
	cargo test --quiet $(with_faults) --no-run

# A feature that only the demo or only `make test` enables would compile its package, and all that use it, a second time.
# Without --target, the result depends on whether cargo tree first reaches a crate through a macro.
.PHONY: check-small-build
check-small-build:
	@features() { cargo tree "$$@" --target host-tuple --prefix none --format '{p} {f}' | sed 's/ (\*)//' | sort -u; }; \
	demo=$$(features $(demo_packages) --edges no-dev); tests=$$(features $(test_packages)); \
	differing=$$(comm -23 <(echo "$$demo") <(echo "$$tests")); \
	[ -z "$$differing" ] || { echo "make test compiles these with other features; see faults in mq-testkit/Cargo.toml:"; echo "$$differing"; exit 1; }

.PHONY: lint-sources
lint-sources: rust node node_modules/.package-lock.json
	cargo fmt --all --check
	npm run --silent lint

.PHONY: lint
lint: lint-sources ## Format, page lints, clippy and the API docs
	$(call announce_build,for clippy and the API docs,10)
	$(clippy)
	RUSTDOCFLAGS='-D warnings' cargo doc --quiet --no-deps --package txn-sdk --package mq-client \
		--features txn-sdk/mysql,txn-sdk/postgres,txn-sdk/prometheus,txn-sdk/sea-orm

# A renamed test would otherwise move to another part unnoticed.
.PHONY: check-patterns
check-patterns:
	@$(nextest) list $(with_faults) --cargo-quiet --run-ignored all --color never --message-format oneline | \
		sed -n 's,::it ,/,p' >target/test-names.txt
	@status=0; for pattern in $(foreach pattern,$(all_patterns),'$(pattern)'); do \
		grep -Eq "^$$pattern" target/test-names.txt || { echo ".ci/parts.mk: $$pattern names no test"; status=1; }; \
	done; exit $$status

.PHONY: check
check: rust $(nextest_program) ## Format, clippy and the fast tests that need no other program; use it after each change
	cargo fmt --all --check
	$(clippy)
	@$(nextest) run $(with_faults) --filterset '$(check_filter)' $(ARGS)

PARTS := lint test $(addprefix test-,integration lints portable clients grpc-clients names languages python-releases apache stripe tier monitoring images packages pages console databases shop soaks ledger scaling proof mutants) \
	proof-cluster proof-long-life test-rest
# The parts use new seeds each time. SEED=NUMBER repeats a run.
SEED := $(shell echo $$RANDOM)
# The large parts run a sample of their cases. LONG=1 runs them in full.
case_share := PROOF_SHARE=$(if $(LONG),all)
part_command = make $(if $(findstring command,$(origin with_faults)),test-all PARTS=)$@ SEED=$(SEED)$(if $(LONG), LONG=1)

# All parts get the features that only two of them need, so that they share one build.
.PHONY: test-all
test-all: ## The gate and all slower tests, in parts; PARTS="test-shop test-rest" chooses some; LONG=1 runs them in full
	@echo "Running the parts one after the other. All of them together take hours on two cores."
	@failed=; summary=; for part in $(PARTS); do \
		SECONDS=0; result=passed; $(MAKE) $$part SEED=$(SEED) FULL=1 with_faults='$(with_slow_tests)' || { result=FAILED; failed=1; }; \
		summary+=$$(printf '%-17s %s in %d s' $$part $$result $$SECONDS)$$'\n'; \
	done; echo "$${summary}SEED=$(SEED)"; [ -z "$$failed" ]

# $(call run_part,FILTERSET,VARIABLES,OPTIONS): runs these tests, ignored ones included. A failure ends with the seed.
define run_part
	@echo "$(part_command)"
	@TEST_SEED=$(SEED) $(2) $(nextest) run --profile long --run-ignored all --filterset '$(1)' $(3) $(ARGS) || \
		{ echo "REPLAY: $(part_command)"; exit 1; }
endef

.PHONY: test-lints
test-lints: test-build ## Clippy on the programs as they ship and as `make test` builds them, and on mq-embedded alone; the SDK with each database alone
	cargo clippy --workspace --features $(all_databases) --lib --bins -- -D warnings
	cargo clippy $(test_packages) --lib --bins --test it -- -D warnings
	cargo clippy --package mq-embedded --all-targets -- -D warnings
ifdef LONG
	$(call run_part,all(),,--package mq-embedded)
endif
	$(call run_part,$(call filterset,$(lints_tests)),$(case_share),$(with_faults))

.PHONY: test-portable
test-portable: rust $(nextest_program) ## The store's tests on the file operations that it uses on macOS
	cargo clippy --package mq-store --features portable,failpoints --all-targets -- -D warnings
	$(call run_part,all(),,--package mq-store --features 'portable failpoints')

.PHONY: test-clients
test-clients: servers clients test-build ## All scenarios of all official clients, mqadmin and the dashboard's calls, also through failovers
	$(call run_part,$(call filterset,$(clients_tests)),,$(with_faults))

.PHONY: test-grpc-clients
test-grpc-clients: grpc-clients target/java-clients/java-clients.jar hosts test-build ## All scenarios of the official gRPC clients, and transactions through failovers; needs root
	$(call run_part,$(call filterset,$(grpc_clients_tests)) and not $(call filterset,$(names_tests) $(skipped_tests)),,$(with_faults))

.PHONY: test-names
test-names: servers grpc-clients test-build ## Several brokers: an operator's commands, and the official gRPC clients, also behind nginx
	$(call run_part,$(call filterset,$(names_tests)),,$(with_faults))

.PHONY: test-apache
test-apache: servers apache target/java-clients/java-clients.jar $(mqadmin_jar) test-build ## Stores, replication and the SDK with Apache's broker
	$(call run_part,$(call filterset,$(apache_tests)),,$(with_faults))

.PHONY: test-stripe
test-stripe: target/stripe-mock/stripe-mock target/stripe-python/installed test-build ## The shop's payment client on stripe-mock and localstripe, and Stripe's Python SDK on our simulator
	$(call run_part,$(call filterset,$(stripe_tests)),,$(with_faults))

target/stripe-mock/stripe-mock:
	@$(require) go1.24
	GOBIN=$(abspath $(@D)) go install github.com/stripe/stripe-mock@v0.208.0

.PHONY: test-tier
test-tier: servers seaweedfs $(java_jars) $(grpc_java_jar) test-build ## The archive on a real S3 server: official clients, failovers, damage and restores; needs micromamba
	$(call run_part,$(call filterset,$(tier_tests)),,$(with_faults))

.PHONY: test-images
test-images: servers image-tools test-build ## Builds the images, and runs the demo and the shop of the compose files from them
	$(call run_part,$(call filterset,$(images_tests)),,$(with_faults))

.PHONY: test-alerts
test-alerts:
	@$(require) promtool
	promtool check rules docker/monitoring/alerts.yaml
	promtool test rules docker/monitoring/alerts_test.yaml

.PHONY: test-monitoring
test-monitoring: test-alerts test-build ## The alerts with promtool, and the dashboard's queries on a replica group; MQ=/path/to/mq tests that program
	@$(require) prometheus
	$(call run_part,$(call filterset,$(monitoring_tests)),$(if $(MQ),MQ_BIN=$(MQ)),$(with_faults))

.PHONY: test-databases
test-databases: with_faults := $(with_slow_tests)
test-databases: databases galera pgbouncer target/seekdb/installed test-build ## All suites of the SDK and the order service on MariaDB, MySQL and PostgreSQL
	$(call run_part,$(call filterset,$(databases_tests)),,$(with_faults))

.PHONY: test-shop
test-shop: servers test-build ## The shop under each fault switch, a failover and many concurrent buyers
	$(call run_part,$(call filterset,$(shop_tests)),,$(with_faults))

.PHONY: test-soaks
test-soaks: servers test-build ## Short soaks of the shop and of a replica group, as root
	$(call run_part,$(call filterset,$(soaks_tests)),,$(with_faults))

.PHONY: test-ledger
test-ledger: patroni mysql contract-drivers target/java-clients/java-clients.jar test-build ## A ledger's rows against its consumers' effects, through kills and failovers of brokers and of Patroni; needs root
	$(call run_part,$(call filterset,$(ledger_tests)),$(case_share),$(with_faults))

.PHONY: test-scaling
test-scaling: servers seaweedfs contract-drivers target/java-clients/java-clients.jar test-build ## The ledger and the shop's soak with users, TLS and the tier, while groups are added and removed; needs micromamba
	$(call run_part,$(call filterset,$(scaling_tests)),$(case_share),$(with_faults))

# The simulations never wait, so more threads than cores would only starve the tests with real processes.
.PHONY: test-proof
test-proof: postgres test-build ## Crash points and pairs of them, power cuts and damaged files
	$(call run_part,$(call filterset,$(proof_tests)),$(case_share) $(if $(LONG),CHECKBACK_CRASHES=20),$(with_faults) --test-threads num-cpus)

# The seed is fixed, because only some cases catch a mutant.
.PHONY: test-mutants
test-mutants: override SEED := 0
test-mutants: servers test-build ## Builds copies of the sources with mutants, and checks that the tests catch each one
	$(call run_part,$(call filterset,$(mutants_tests)),,$(with_faults))

.PHONY: test-rest
test-rest: servers databases target/java-clients/java-clients.jar test-build ## Every test that no other part names, with a new seed
	$(call run_part,$(rest_filter),,$(with_faults))

.PHONY: proof
proof: ## Both parts of the proof in full; notes date and commit in docs/design/proof.md
	@$(MAKE) test-proof test-mutants LONG=1 SEED=$(SEED)
	@sed --in-place "s/^Last full run: .*/Last full run: $$(date --iso-8601), commit $$(git describe --always --dirty)./" \
		docs/design/proof.md

# Only the long runs repay an optimised build, which both parts share.
seed_build = $(if $(LONG),--release --package mq-broker --package mq-replica --test it,$(with_faults))
seed_prerequisites := $(if $(LONG),rust $(nextest_program),test-build)

.PHONY: proof-cluster
proof-cluster: $(seed_prerequisites) ## A replica group under faults: its model, and real brokers
	$(call run_part,$(call filterset,$(cluster_tests)),$(case_share) MODEL_SEEDS=0..$(if $(LONG),20000,2000),$(seed_build))

.PHONY: proof-long-life
proof-long-life: $(seed_prerequisites) ## Seeds that age a broker, a pair or a group by weeks; LONG_LIFE_SEEDS=FIRST..END runs others
	$(call run_part,$(call filterset,$(long_life_tests)),LONG_LIFE_SEEDS=$${LONG_LIFE_SEEDS:-0..$(if $(LONG),1000,12)},$(seed_build))

.PHONY: demo
demo: demo-build ## Starts a shop and prints the address of its pages; CHECK=1 tries all its workflows and stops; NODES=3 gives it three replicas, or BROKERS=2 two brokers
	@$(require) $(DEMO_TOOLS)
	$(if $(CHECK),@echo "Running all workflows and faults. This takes about 2 minutes.")
	target/debug/seckill-demo up $(if $(CHECK),--check) $(if $(NODES),--nodes $(NODES)) $(if $(BROKERS),--brokers $(BROKERS)) $(ARGS)

.PHONY: pages
pages: $(addsuffix /built/pages/index.html,$(console_web) $(shop_web)) ## The pages of the console and the shop, which the next build embeds in mq and seckill-demo

# Vite needs a Node that can `require` an ES module: 20.19, 22.12 or newer.
has_node := command -v npm >/dev/null && node --eval 'process.exit(process.features.require_module ? 0 : 1)'
needs_node := The pages need Node.js 20.19 or newer, with npm.

.PHONY: pages-if-possible
pages-if-possible:
	@$(MAKE) --silent $(or $(PAGES),pages) || echo "The pages were not built. The programs work without them."

node_modules/.package-lock.json: package-lock.json
	@$(has_node) || { echo "$(needs_node)"; exit 1; }
	npm ci --ignore-scripts --no-audit --no-fund >/dev/null

# $(call page_sources,DIRECTORY)
page_sources = $(wildcard $(addprefix $(1)/,*.html package.json vite*.ts)) $(shell find $(1)/src -type f -not -path '*/generated*')

$(shop_web)/built/pages/index.html: $(call page_sources,$(shop_web))
$(console_web)/built/pages/index.html: $(call page_sources,$(console_web))

# Cargo tracks the files that a crate embeds, but not those that were missing when it was compiled.
$(shop_web)/built/pages/index.html: embedding_source := seckill-demo/src/site/pages.rs
$(console_web)/built/pages/index.html: embedding_source := mq-core/client/mq-console/src/pages.rs

%/built/pages/index.html: node_modules/.package-lock.json $(call page_sources,mq-core/common/web-ui)
	@echo "Building the pages in $*."
	cd $* && npm run --silent build
	@touch $(embedding_source)

.PHONY: test-pages
test-pages: redis nginx browser test-build ## Drives Chromium through the shop's pages; PICTURES=/DIRECTORY keeps a picture of each
	@$(MAKE) browser-tests

.PHONY: test-console
test-console: browser apache test-build ## Drives Chromium through the console, on our broker and on Apache's; PICTURES=/DIRECTORY as above
	@$(MAKE) browser-tests OF=$(console_web)

.PHONY: browser-tests
browser-tests:
	cd $(or $(OF),$(shop_web)) && $(in_memory) BUILT_PROGRAMS=$(CURDIR)/target/debug npm test --silent -- $(ARGS)

.PHONY: pictures
pictures: ## Regenerates the screenshots in docs/pictures with the browser tests
	@$(MAKE) test-pages PICTURES=$(CURDIR)/target/pictures ARGS=--workers=1
	cp target/pictures/{home,order,break,explain,load,replay}.png docs/pictures
	@$(MAKE) test-console PICTURES=$(CURDIR)/target/pictures ARGS='--workers=1 incidents'
	cp target/pictures/console-{overview,skip,dead-letters,transaction,full-disk}.png docs/pictures

.PHONY: soak
soak: redis nginx mariadb test-build ## Load on the whole shop while its processes are killed, then a check of all tables; ARGS="--minutes 5 --seed 1"
	target/debug/shop-lab soak $(ARGS)

.PHONY: bench-shop
bench-shop: redis nginx postgres ## The whole shop on PostgreSQL, with its goals; OTHER=/directory has an older shop for the ratios
	@$(dist) $(addprefix --bin ,mq order-service flash-sale seckill-demo shop-lab)
	@target/dist/shop-lab bench $(if $(OTHER),--other $(OTHER)) $(ARGS)

.PHONY: soak-cluster
soak-cluster: hosts test-build ## Random kills, pauses and network partitions on a replica group, as root; ARGS="--rounds 10 --seconds 120 --seed 1"
	MQ_BIN=$(CURDIR)/target/debug/mq target/debug/mq-lab soak-cluster $(ARGS)

# With ARGS only one scenario runs, because they have different options and --json prints one document.
SCENARIO := paid-no-red-packet $(if $(ARGS),,refunded-before-paid)

.PHONY: replay
replay: demo-build ## "Paid but no red packet" and "refunded before paid", replayed under kill -9; SCENARIO=refunded-before-paid chooses one
	@$(require) $(DEMO_TOOLS)
	@echo "Replaying the crashes. This takes about a minute." >&2
	@for scenario in $(SCENARIO); do target/debug/seckill-demo replay $$scenario $(ARGS); done

build-dist static-mq replay-apache bench $(addprefix bench-,apache builds cluster languages names order peak shop txn): announce-dist

.PHONY: announce-dist
announce-dist:
	$(call announce_build,with link-time optimisation,50)

laboratory := $(dist) --bin mq --bin mq-lab && MQ_BIN=$(CURDIR)/target/dist/mq target/dist/mq-lab bench
laboratory_with_relay := $(dist) --bin mq --bin mq-lab --bin txn-relay && \
	MQ_BIN=$(CURDIR)/target/dist/mq TXN_RELAY_BIN=$(CURDIR)/target/dist/txn-relay target/dist/mq-lab bench

.PHONY: bench
bench: ## Throughput and latency of `mq up`
	@$(laboratory) apache --ours-only --runs 1 --warmup 1 $(ARGS)

.PHONY: bench-apache
bench-apache: apache apache-proxy ## Throughput of Apache RocketMQ 5.5 and of this broker, measured in turn; ARGS="--only grpc" for gRPC alone
	@$(laboratory) apache $(ARGS)

.PHONY: bench-builds
bench-builds: ## CPU of sends, reads and transactions on both protocols, alternating with OTHER=/path/to/mq, a build with the same profile
	@$(laboratory) builds --dir target $(or $(OTHER),$(error OTHER must name the other build's mq)) $(ARGS)

.PHONY: bench-cluster
bench-cluster: apache target/java-clients/java-clients.jar ## Sends and failover of a replica group, beside Apache's
	@$(laboratory) cluster --dir target $(ARGS)

.PHONY: bench-names
bench-names: apache apache-proxy postgres ## Several brokers with their goals, and the inputs of the capacity page; ARGS="--only forwarding"
	@$(laboratory) names $(ARGS)

.PHONY: replay-apache
replay-apache: apache target/java-clients/java-clients.jar ## Public bug reports about transactions, replayed against Apache RocketMQ 5.5 and ours side by side
	@$(dist) --bin mq --bin mq-lab
	@MQ_BIN=$(CURDIR)/target/dist/mq target/dist/mq-lab replay-apache $(ARGS)

.PHONY: bench-txn
bench-txn: apache postgres mariadb $(bench_txn_jar) ## Transactions of the SDK end to end, beside outbox tables and the Java client; ARGS="--only outbox"
	@$(laboratory_with_relay) txn --dir target $(ARGS)

.PHONY: bench-order
bench-order: postgres ## Transactions in commit order and the ordered consumer on PostgreSQL, with their goals; about 90 s
	@$(laboratory) txn --dir target --only commit-order --seconds 2.5 --warmup 1.5 $(ARGS)

# A missed goal fails the target only after all benchmarks have run.
.PHONY: bench-peak
bench-peak: postgres mariadb mysql ## The inbox, its expiry and cold reads, with their goals
	@$(dist) --bin mq --bin mq-lab --bin txn-relay
	@status=0; export TXN_RELAY_BIN=$(CURDIR)/target/dist/txn-relay; \
	for name in inbox expiry cold; do MQ_BIN=$(CURDIR)/target/dist/mq target/dist/mq-lab bench $$name --dir target || status=1; done; \
	echo 'make bench-shop measures the whole shop.'; \
	exit $$status

.PHONY: bench-languages
bench-languages: apache postgres $(bench_spring_jar) contract-drivers ## A Python service, a Spring service, the relay and the consumers of all libraries, with their goals; ARGS="--only spring --no-apache"; OTHER=/directory has an older build
	@$(laboratory_with_relay) languages --dir target $(if $(OTHER),--other $(OTHER)) $(ARGS)

.PHONY: clients
clients: $(client_programs) ## The programs that run official clients and mqadmin against our broker

# $(call jar,POM,MORE): builds one with Maven.
define jar
	@$(require) javac mvn
	flock $(clients)/java mvn --quiet --batch-mode --file $(1) $(2) package
	@touch $@
endef

java_sources := $(clients)/java/pom.xml $(shell find $(clients)/java/src -name '*.java')

target/java-clients/java-clients.jar: $(java_sources)
	$(call jar,$<)

target/java-clients-4/java-clients.jar: $(java_sources)
	$(call jar,$<,--activate-profiles client-4)

$(mqadmin_jar): $(clients)/mqadmin/pom.xml $(shell find $(clients)/mqadmin/src -name '*.java')
	$(call jar,$<)

$(bench_txn_jar): $(clients)/bench-txn/pom.xml $(shell find $(clients)/bench-txn/src -name '*.java')
	$(call jar,$<)

$(bench_spring_jar): $(clients)/bench-spring/reactor.xml $(shell find $(clients)/bench-spring txn/clients/spring -type f -not -name '*.md')
	rm -rf $(@D)/lib
	$(call jar,$<,-Dmaven.test.skip)

$(go_program): $(wildcard $(clients)/go/*)
	@$(require) go
	cd $(clients)/go && go build -buildvcs=false -o $(abspath $@) .

$(spring_jar): $(clients)/spring/pom.xml $(shell find $(clients)/spring/src -name '*.java')
	$(call jar,$<)

$(cpp_package): $(clients)/cpp/requirements.txt
target/grpc-python/installed: $(clients)/grpc/python/requirements.txt
target/patroni/installed: $(clients)/databases/patroni.txt
target/seekdb/installed: $(clients)/databases/seekdb.txt
target/stripe-python/installed: order-service/tests/it/stripe/requirements.txt
$(cpp_package) $(foreach name,grpc-python patroni seekdb stripe-python,target/$(name)/installed):
	@$(require) python3-venv
	python3 -m venv --clear $(@D)
	$(@D)/bin/pip install --quiet --disable-pip-version-check --require-hashes --requirement $^
	@touch $@

$(node_package): $(clients)/node/package.json $(clients)/node/package-lock.json
target/grpc-node/installed: $(clients)/grpc/node/package.json $(clients)/grpc/node/package-lock.json
$(node_package) target/grpc-node/installed: | node
	mkdir -p $(@D) && cp $^ $(@D)
	cd $(@D) && npm ci --no-audit --no-fund >/dev/null
	@touch $@

.PHONY: grpc-clients
grpc-clients: $(grpc_programs) ## The programs that run the official gRPC clients against our broker

grpc_java_sources := $(clients)/grpc/java/pom.xml $(shell find $(clients)/grpc/java/src -name '*.java')

$(grpc_java_jar): $(grpc_java_sources)
	$(call jar,$<)

target/grpc-java-oldest/grpc-java.jar: $(grpc_java_sources)
	$(call jar,$<,--activate-profiles oldest)

$(grpc_java_503):
	@$(require) mvn
	mvn --quiet --batch-mode org.apache.maven.plugins:maven-dependency-plugin:3.6.1:copy \
		-Dartifact=org.apache.rocketmq:rocketmq-client-java:5.0.3 -DoutputDirectory=$(CURDIR)/$(@D)

target/grpc-spring/grpc-spring.jar: $(clients)/grpc/spring/pom.xml $(shell find $(clients)/grpc/{java,spring}/src -name '*.java')
	$(call jar,$<)

target/grpc-go/scenarios: $(shell find $(clients)/grpc/go -type f)
	@$(require) go1.24
	cd $(clients)/grpc/go && go build -buildvcs=false -o $(abspath $(@D))/quickstart ./quickstart
	cd $(clients)/grpc/go && go build -buildvcs=false -o $(abspath $@) .

target/grpc-rust/debug/scenarios: $(wildcard $(addprefix $(clients)/grpc/rust/,Cargo.* */*.rs)) | rust
	cargo build --quiet --locked --manifest-path $(clients)/grpc/rust/Cargo.toml --target-dir target/grpc-rust
	@touch $@

.PHONY: apache
apache: target/apache/fetched ## Apache RocketMQ's own broker, to compare with

target/apache/fetched: $(apache)/pom.xml
	@$(require) javac mvn
	flock $(clients)/java mvn --quiet --batch-mode --file $(apache)/pom.xml package
	@touch $@

.PHONY: apache-proxy
apache-proxy: target/apache-proxy/fetched ## Apache RocketMQ's gRPC proxy, to compare with

target/apache-proxy/fetched: $(apache)-proxy/pom.xml
	@$(require) javac mvn
	flock $(clients)/java mvn --quiet --batch-mode --file $< package
	@touch $@

seaweedfs_version := 4.18

.PHONY: seaweedfs
seaweedfs: target/seaweedfs/installed-$(seaweedfs_version) ## SeaweedFS, the S3 server of tests; needs micromamba
	@$(require) curl

target/seaweedfs/installed-$(seaweedfs_version):
	@command -v micromamba >/dev/null || { echo "this needs micromamba, to install SeaweedFS from conda-forge: https://mamba.readthedocs.io"; exit 1; }
	@rm -rf $(@D)
	micromamba create --yes --quiet --prefix $(CURDIR)/$(@D) --override-channels --channel conda-forge seaweedfs=$(seaweedfs_version)
	@touch $@

.PHONY: spellings
spellings: apache ## Regenerates the tables of mq-protocol's tests: how Apache parses unusual spellings of each field
	java -cp 'target/apache/lib/*' $(clients)/spellings/Spellings.java mq-core/common/mq-protocol/tests/spellings

.PHONY: rust
rust:
	@$(require) $(toolchain)

.PHONY: servers
servers:
	@$(require) $(server_programs)

# Tests that need another host simulate it with a network namespace.
.PHONY: hosts
hosts:
	@$(require) ip nsenter

.PHONY: node
node:
	@$(require) npm

.PHONY: browser
browser:
	@$(require) $(browser_programs)

.PHONY: redis
redis:
	@$(require) redis-server

.PHONY: nginx
nginx:
	@$(require) nginx

# These targets install the servers and start nothing.
.PHONY: databases
databases: mariadb postgres mysql

.PHONY: postgres
postgres:
	@$(require) initdb

.PHONY: mariadb
mariadb:
	@$(require) mariadb-install-db my_print_defaults

.PHONY: galera
galera: mariadb
	@$(require) galera

.PHONY: mysql
mysql: $(if $(is_debian),target/mysql/unpacked)
	$(if $(is_debian),,@$(require) mysqld)

.PHONY: pgbouncer
pgbouncer: $(if $(is_debian),target/pgbouncer/unpacked)
	@$(require) pgbouncer

# Debian's packages of these two targets are only unpacked, because installing them would start services.
.PHONY: pgpool
pgpool: $(if $(is_debian),target/pgpool/unpacked)
	$(if $(is_debian),,@$(require) pgpool)

.PHONY: patroni
patroni: postgres hosts target/patroni/installed $(if $(is_debian),target/etcd/unpacked target/haproxy/unpacked)
	@$(require) curl $(if $(is_debian),,etcd haproxy)

# Debian stable has no MySQL, and Debian 12 has no PgBouncer that tracks prepared statements. So the packages of Debian unstable are
# unpacked here with their libraries, and not installed. They come from apt's configured mirror, which apt reports only if it has
# package lists. The mirror's Release file may have expired.
mirror = $(shell . /etc/os-release; apt-get indextargets --format '$$(SITE) $$(RELEASE) $$(COMPONENT)' 'Created-By: Packages' | \
	awk -v release="$$VERSION_CODENAME" '$$2 == release && $$3 == "main" { print $$1; exit }')
next_debian = deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $(or $(mirror),http://deb.debian.org/debian) sid main
apt_next = apt-get -qq -o Dir::State=$(CURDIR)/$(@D)/apt -o Dir::Cache=$(CURDIR)/$(@D)/apt -o Dir::Etc::sourceparts=- \
	-o Dir::Etc::sourcelist=$(CURDIR)/$(@D)/apt/sources -o Dir::State::status=$(CURDIR)/$(@D)/apt/installed \
	-o Acquire::Check-Valid-Until=false -o Acquire::Retries=3 -o APT::Sandbox::User= -o Debug::NoLocking=true

target/mysql/unpacked: debian_package := mysql-server-core
target/pgbouncer/unpacked: debian_package := pgbouncer
target/pgpool/unpacked: debian_package := pgpool2
target/etcd/unpacked: debian_package := etcd-server
target/haproxy/unpacked: debian_package := haproxy
$(foreach server,mysql pgbouncer pgpool etcd haproxy,target/$(server)/unpacked): | mariadb
	@rm -rf $(@D) && mkdir -p $(@D)/apt/{lists,archives}/partial
	@echo '$(next_debian)' >$(@D)/apt/sources && touch $(@D)/apt/installed
	@echo "fetching $(debian_package)"
	@$(apt_next) update
	@$(apt_next) install --yes --no-install-recommends --download-only $(debian_package)
	@for package in $(@D)/apt/archives/*.deb; do dpkg-deb --extract $$package $(@D); done
	@rm -rf $(@D)/apt
	@touch $@

.PHONY: clean
clean: ## Removes everything that was built
	rm -rf target node_modules {$(shop_web),$(console_web)}/{built/pages,src/api/generated}
