# `example` and `driver` build the example and the conformance suite's driver. `test` runs the starter's unit tests.
# `lint` compiles the starter, its tests and its adapter. javac is their linter and type checker, and fails for a warning.
# `dist` puts the jars, sources and poms of the starter and its adapter into target/libraries/spring.

SHELL := bash
.SHELLFLAGS := -o pipefail -c

root := ../../..
output := $(root)/target/contract-spring
libraries := $(root)/target/libraries/spring
copy := $(root)/target/spring-starter
require := $(root)/.ci/require
driver := $(root)/txn/clients/conformance/drivers/spring
maven := mvn --quiet --batch-mode
starter := checkback-spring-boot-starter-0.1.0
adapter := checkback-spring-shardingsphere-0.1.0

.PHONY: example driver lint test dist

example: $(output)/example
driver: $(output)/driver

$(output)/example $(output)/driver: $(output)/built
	install -m 755 $(driver)/launch.sh $@

$(output)/built: $(copy)/pom.xml $(shell find $(driver) -type f)
	@$(require) javac mvn
	rm -rf $(@D)/*-build
	$(maven) --file $(driver)/reactor.xml -Dmaven.test.skip package
	$(maven) --file $(driver)/reactor.xml -Dmaven.test.skip --activate-profiles boot3 \
		--projects :contract-spring --also-make package
	$(maven) --file $(driver)/reactor.xml -Dmaven.test.skip --activate-profiles boot3,shardingsphere \
		--projects :contract-spring --also-make package
	install -D -m 644 $(copy)/example/target/loyalty-1.jar $(@D)/example-build/application.jar
	cp $(driver)/logback.xml $(@D)
	@touch $@

# Maven builds a copy, which proves that the starter needs nothing outside of its folder.
$(copy)/pom.xml: $(shell find -L $(root)/txn/clients/spring -name target -prune -o -not -name '*.md' -print)
	rm -rf $(@D)
	mkdir -p $(@D)
	tar --exclude target --dereference --create . | tar --directory $(@D) --extract --touch

lint: $(copy)/pom.xml
	@$(require) javac mvn
	$(maven) --file $(copy)/reactor.xml test-compile

test: $(copy)/pom.xml
	@$(require) javac mvn
	$(maven) --file $< test

dist: $(copy)/pom.xml
	@$(require) javac mvn
	$(maven) --file $(copy)/reactor.xml -Dmaven.test.skip package source:jar-no-fork
	rm -rf $(libraries)
	install -D -m 644 $(copy)/pom.xml $(libraries)/$(starter).pom
	cp $(copy)/target/$(starter){,-sources}.jar $(libraries)
	cp $(copy)/shardingsphere/pom.xml $(libraries)/$(adapter).pom
	cp $(copy)/shardingsphere/target/$(adapter){,-sources}.jar $(libraries)
