# Tests the ways to install Checkback, and what docs/operate/upgrading.md promises to the users of each release in `versions`.
# `make test-releases` in the repository's root runs it. It needs the whole history of the repository.
#
#   target              programs        libraries                        mq
#   packages            today's         today's packages                 today's
#   git                 today's         HEAD's, from a git URL           HEAD's, from a git URL
#   programs-VERSION    the release's   today's packages                 today's
#   libraries-VERSION   the release's   the release's                    today's, with today's tables
#   servers-VERSION     none            none                             the release's beside today's

SHELL := bash
.SHELLFLAGS := -euo pipefail -c
.NOTPARALLEL:
.SECONDARY:
.PHONY: test packages git dist always

root := $(abspath ../../../..)
output := $(root)/target/releases
repository := $(output)/checkback.git
versions := $(shell awk '/^[0-9]/ { print $$1 }' versions)

# The command that runs ignored tests from the repository's root.
NEXTEST ?= cargo nextest run --run-ignored all
# $(call run,DIRECTORY,FILTER) runs tests on the services in DIRECTORY/contract-LANGUAGE.
run = cd $(root) && BUILT_SERVICES=$(1) $(NEXTEST) --ignore-default-filter --filterset '$(strip $(2))'
# $(call build,LANGUAGES,PROGRAMS,LIBRARIES,OUTPUT)
build = for language in $(1); do ./build-programs $$language $(2) $(3) $(4); done

first_programs = (package(conformance) & test(/^first_programs::($(1))_/))
sdk_examples := (package(txn-sdk) & test(/^examples::smoke::|^crash_test::.*(passes_after_each_crash|passes_each_round)/))
# A release's driver knows only the commands of its time, so these cases must need no later ones.
contract_cases := every_case_has_its_outcome|repeated_delivery_changes_the_database_once
contract_variants := spring_jdbc|go_sql|python_sqlalchemy
contract := (package(conformance) & test(/^node::|^examples::.*::(spring|go|python)|::($(contract_cases))::($(contract_variants))_on_/))

test: packages git $(addprefix programs-,$(versions)) $(addprefix libraries-,$(versions)) $(addprefix servers-,$(versions))

packages: dist
	$(call build,go python spring typescript,$(root),$(root),$(output)/$@)
	$(call run,$(output)/$@,$(call first_programs,go|python|spring|typescript))

git:
	git init --quiet --bare --initial-branch main $(repository)
	git push --quiet --force $(repository) HEAD:refs/heads/main
	$(call build,mq go python rust typescript,$(root),file://$(repository),$(output)/$@)
	export MQ_BIN=$(output)/$@/contract-mq/bin/mq; $(call run,$(output)/$@,$(call first_programs,go|python|rust_on_sqlite|typescript))

# No release has the library for TypeScript yet, so this target and the next one leave it out.
programs-%: $(output)/%/Cargo.toml dist always
	$(call build,go python spring rust,$(<D),$(root),$(output)/$@)
	$(call run,$(output)/$@,$(call first_programs,go|python|spring|rust) + $(sdk_examples))

# The programs for Node.js of 0.1.0 use no library of ours, so only the broker and the tables can break them.
libraries-%: $(output)/%/Cargo.toml always
	for language in go python spring; do $(MAKE) -C $(<D)/txn/clients/$$language example driver; done
	for language in go python; do $(MAKE) -C $(<D)/txn/clients/$$language dist; done
	$(MAKE) -C $(<D)/txn/clients/node example
	$(call build,go python rust,$(<D),$(<D),$(<D)/target)
	$(call run,$(<D)/target,$(call first_programs,go|python|rust) + $(sdk_examples) + $(contract))

servers-%: $(output)/%/Cargo.toml always
	cargo build --locked --manifest-path $< --package mq-server --bin mq --target-dir $(output)/$@
	export RELEASED_MQ_BIN=$(output)/$@/debug/mq; $(call run,$(output)/$@,package(mq-server) & test(/^upgrade::released_servers::/))

dist:
	for language in go python spring typescript; do $(MAKE) -C $(root)/txn/clients/$$language dist; done

# The tree of a release appears whole or not at all.
$(output)/%/Cargo.toml: commit = $(shell awk '$$1 == "$*" { print $$2 }' versions)
$(output)/%/Cargo.toml:
	@git cat-file -e '$(commit)' || { echo "The commit of $* is missing. Check the file versions, and run: git fetch --unshallow"; exit 1; }
	rm -rf $(@D) $(@D).part
	mkdir -p $(@D).part
	git -C $(root) archive $(commit) | tar --extract --directory $(@D).part
	mv $(@D).part $(@D)
