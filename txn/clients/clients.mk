# The libraries for other languages. Each one's build.mk builds its driver and its example, and runs its own tests.

languages := spring go python

include $(wildcard txn/clients/*/build.mk)

.PHONY: contract-drivers contract-services
contract-drivers: $(languages:%=target/contract-%/driver)
contract-services: contract-drivers $(languages:%=target/contract-%/example)

.PHONY: test-languages
test-languages: with_faults := $(with_slow_tests)
test-languages: databases pgpool nginx apache contract-services target/contract-node/installed $(addprefix test-library-,$(languages)) test-build ## The libraries for Spring, Go and Python: their own tests, the table of cases in every framework and in Rust, and the Node example
	$(call run_part,$(call filterset,$(languages_tests)) and not $(call filterset,$(skipped_tests)),,$(with_faults))
