# Builds the programs in other languages that a benchmark runs, below the repository's target/. Each target is a benchmark's name.

root := ../../../..
target := $(root)/target
require := $(root)/.ci/require
maven := mvn --quiet --batch-mode
clients := $(root)/mq-core/testing/mq-compatibility/clients

.PHONY: apache cluster languages multi-broker txn drivers

apache:
	$(MAKE) -C $(clients) apache
cluster: apache
	$(MAKE) -C $(clients) java
languages: apache $(target)/bench-spring/bench-spring.jar
multi-broker: apache
txn: apache $(target)/bench-txn/bench-txn.jar

drivers:
	$(MAKE) -C $(clients) drivers

$(target)/bench-txn/bench-txn.jar: txn/pom.xml $(shell find txn/src -type f)
	@$(require) javac mvn
	$(maven) --file $< package
	@touch $@

# The reactor includes the copy of the starter that `drivers` makes.
$(target)/bench-spring/bench-spring.jar: $(shell find -L spring $(root)/txn/clients/spring -type f -not -name '*.md') | drivers
	@$(require) javac mvn
	rm -rf $(@D)/lib
	$(maven) --file spring/reactor.xml -Dmaven.test.skip package
	@touch $@
