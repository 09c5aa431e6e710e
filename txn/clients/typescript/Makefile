# `example` and `driver` write launchers for the example and the conformance suite's programs. `lint` runs the type checker and
# biome. `test` runs the unit tests. `dist` packs the tarball into target/libraries/typescript.

root := $(abspath ../../..)
output := $(root)/target/contract-typescript
tarballs := $(root)/target/libraries/typescript
driver := $(root)/txn/clients/conformance/drivers/typescript
benchmark := $(root)/mq-core/testing/mq-benchmarks/programs/typescript
installed := node_modules/.installed
embedded := $(shell find $(addprefix $(root)/,txn/txn-sdk/statements txn/txn-sdk/migrations mq-core/common/mq-grpc-api/proto) -type f)
prisma_clients := $(foreach provider,postgresql mysql sqlite,$(driver)/generated/$(provider)/client.ts)

.DELETE_ON_ERROR:
.PHONY: example driver lint test dist

example: $(output)/example
driver: $(output)/driver $(output)/crash-test-shop

$(output)/example: program := example/loyalty.js
$(output)/driver: program := test/driver/main.js
$(output)/crash-test-shop: program := test/driver/crash-test-shop.js
$(output)/example $(output)/driver $(output)/crash-test-shop: build/built
	mkdir -p $(@D)
	printf '#!/bin/sh\nexec node "%s" "$$@"\n' '$(CURDIR)/build/$(program)' >$@
	chmod +x $@

# better-sqlite3 compiles SQLite unless it can download it. Optimising that would take minutes.
$(installed): package-lock.json
	@$(root)/.ci/require npm cc
	npm ci --ignore-scripts --no-audit --no-fund --loglevel error >/dev/null
	CFLAGS=-O0 CXXFLAGS=-O0 npm rebuild --loglevel error better-sqlite3 >/dev/null
	@touch $@

# Only migrations need Prisma's schema engine, so any program can stand in for it, and nothing is downloaded.
$(driver)/generated/%/client.ts: $(driver)/schema.prisma $(installed)
	mkdir -p $(driver)/generated
	sed 's/"PROVIDER"/"$*"/' $< >$(driver)/generated/$*.prisma
	CHECKPOINT_DISABLE=1 PRISMA_SCHEMA_ENGINE_BINARY=/bin/false npx prisma generate --schema $(driver)/generated/$*.prisma >/dev/null

# Both builds check the types. The tests import the package by its name, so they also check its exports and its declarations.
build/built: $(shell find src test example $(driver) -name '*.ts' -not -path '*/generated/*') $(embedded) $(prisma_clients) \
		embed.js package.json tsconfig.json test/tsconfig.json
	rm -rf build
	node embed.js
	npx tsc
	npx tsc --project test
	@touch $@

# The benchmark's types are checked when it is built, because they need its peers.
lint: build/built
	$(MAKE) -C $(root) node_modules/.package-lock.json
	cd $(root) && npx biome ci --error-on-warnings $(CURDIR) $(driver) $(benchmark)

test: build/built
	node --test --test-reporter=dot build/test/*.test.js

# The Helm chart of a release has the name that npm would choose.
dist:
	@$(root)/.ci/require npm
	rm -rf $(tarballs)
	mkdir -p $(tarballs)
	name=$$(npm pack --silent --pack-destination $(tarballs)) && mv $(tarballs)/$$name $(tarballs)/checkback-typescript-$${name#checkback-}
