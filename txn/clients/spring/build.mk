# Builds and tests the Spring Boot starter, its example, and its driver for the crash table.

spring_starter := txn/clients/spring
spring_driver := mq-core/testing/mq-lab/clients/contract/spring
# The lock is the one that all Maven builds take, because they share the local repository.
spring_maven := flock mq-core/testing/mq-lab/clients/java mvn --quiet --batch-mode

target/contract-spring/built: $(shell find $(spring_starter) $(spring_driver) -type f -not -name '*.md')
	@$(require) javac mvn
	rm -rf $(@D)/driver-build/lib $(@D)/example-build/lib
	$(spring_maven) --file $(spring_driver)/reactor.xml -Dmaven.test.skip package
	cp $(spring_driver)/logback.xml $(@D)
	@touch $@

target/contract-spring/driver target/contract-spring/example: target/contract-spring/built
	install -m 755 $(spring_driver)/launch.sh $@

.PHONY: test-library-spring
test-library-spring: ## The Spring Boot starter's unit tests; compiler warnings are errors
	@$(require) javac mvn
	$(spring_maven) --file $(spring_starter)/pom.xml test
