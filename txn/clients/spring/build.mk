# Builds and tests the Spring Boot starter, its example, and its driver for the crash table.

spring_starter := txn/clients/spring
# Maven builds a copy, which proves that the starter needs nothing outside of its folder.
spring_copy := target/spring-starter
spring_artifact := checkback-spring-boot-starter-0.1.0
spring_adapter := checkback-spring-shardingsphere-0.1.0
spring_driver := mq-core/testing/mq-lab/clients/contract/spring
# The lock is the one that all Maven builds take, because they share the local repository.
spring_maven := flock mq-core/testing/mq-lab/clients/java mvn --quiet --batch-mode

$(spring_copy)/pom.xml: $(shell find $(spring_starter) -name target -prune -o -not -name '*.md' -print) $(wildcard txn/txn-sdk/statements/* $(spring_starter)/src/main/proto/*/*/*/*)
	rm -rf $(@D)
	mkdir -p $(@D)
	tar --directory $(spring_starter) --exclude target --dereference --create . | tar --directory $(@D) --extract --touch

target/bench-spring/bench-spring.jar: $(spring_copy)/pom.xml

target/contract-spring/built: $(spring_copy)/pom.xml $(shell find $(spring_driver) -type f)
	@$(require) javac mvn
	rm -rf $(@D)/*-build
	$(spring_maven) --file $(spring_driver)/reactor.xml -Dmaven.test.skip package
	$(spring_maven) --file $(spring_driver)/reactor.xml -Dmaven.test.skip --activate-profiles boot3 \
		--projects :contract-spring --also-make package
	$(spring_maven) --file $(spring_driver)/reactor.xml -Dmaven.test.skip --activate-profiles boot3,shardingsphere \
		--projects :contract-spring --also-make package
	install -D -m 644 $(spring_copy)/example/target/loyalty-1.jar $(@D)/example-build/application.jar
	cp $(spring_driver)/logback.xml $(@D)
	@touch $@

target/contract-spring/driver target/contract-spring/example: target/contract-spring/built
	install -m 755 $(spring_driver)/launch.sh $@

.PHONY: test-library-spring
test-library-spring: $(spring_copy)/pom.xml ## The Spring Boot starter's unit tests; compiler warnings are errors
	@$(require) javac mvn
	$(spring_maven) --file $< test

.PHONY: dist-library-spring
dist-library-spring: $(spring_copy)/pom.xml ## The Spring Boot starter's and its adapter's jars, sources and poms, in target/libraries/spring
	@$(require) javac mvn
	$(spring_maven) --file $(<D)/reactor.xml -Dmaven.test.skip package source:jar-no-fork
	rm -rf target/libraries/spring
	install -D -m 644 $< target/libraries/spring/$(spring_artifact).pom
	cp $(spring_copy)/target/$(spring_artifact){,-sources}.jar target/libraries/spring
	cp $(<D)/shardingsphere/pom.xml target/libraries/spring/$(spring_adapter).pom
	cp $(<D)/shardingsphere/target/$(spring_adapter){,-sources}.jar target/libraries/spring
