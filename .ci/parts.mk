# Which Rust tests run in `make test`, which in the gate (.ci/run), and which in each part of `make test-all`.
#
# A pattern is PACKAGE/REGEX. It names the tests in the package's `tests/it` whose names start with the regular expression.
# The gate fails if a pattern names no test. A test that no pattern names runs in the gate and in `make test-rest`.

# The part of the gate that `make test` runs. It needs neither root, nor a JVM, a browser or a database server.
basic_tests := mq-broker/. txn-coordinator/. txn-sdk/. \
	$(addprefix mq-server/,explain:: grpc:: messages:: nodes:: transactions:: up::) \
	$(addprefix seckill-demo/,explain:: readiness:: replay:: walk::)

lints_tests := txn-sdk/features::each_database_compiles

clients_tests := $(addprefix mq-lab/,clients:: dashboard:: group::clients:: group_tools:: mqadmin::)

grpc_clients_tests := mq-lab/grpc_clients::

# `make test-grpc-clients` leaves these out.
names_tests := $(addprefix mq-lab/,grpc_clients::names:: names::)

languages_tests := txn-relay/languages::

apache_tests := $(addprefix mq-lab/,apache:: replication:: replay::half_message_that_no_replica) \
	mq-console/apache:: txn-sdk/apache:: order-service/workflows::.*apache

stripe_tests := order-service/stripe::

tier_tests := mq-lab/tier:: seckill-demo/tier::

monitoring_tests := mq-lab/monitoring::prometheus

images_tests := seckill-demo/images::

databases_tests := txn-sdk/mysql_servers:: \
	$(addprefix txn-sdk/,.*::mariadb:: .*::mysql:: .*::postgres:: .*::on_sea_orm:: connection_reuse:: markers::strict standbys::) \
	txn-sdk/poolers:: txn-relay/languages::database_faults::.*::rust \
	$(addprefix order-service/,.*_on_mariadb .*_on_mysql .*_on_postgres .*_on_every_database databases:: disconnects:: startup::) \
	$(addprefix order-service/,feeds::.*::mariadb feeds::.*::mysql feeds::.*::postgres) \
	$(addprefix order-service/,stock::a_hundred_buyers)

shop_tests := seckill-demo/faults:: seckill-demo/replay::.*master $(addprefix flash-sale/,load:: production_redis:: sale::a_crowd)

soaks_tests := shop-lab/soak::thirty_seconds mq-lab/group::random_kills mq-lab/group::operations_guide::

ledger_tests := mq-lab/ledger::long::

scaling_tests := mq-lab/ledger::scaling:: shop-lab/soak::scaling::

proof_tests := $(addprefix mq-lab/,proof::simulation:: proof::real::rows kill:: power::) \
	$(addprefix mq-store/,crash:: damage:: replication::what_a_slave) mq-grpc/fuzz::

mutants_tests := mq-lab/proof::mutants::.*_is_caught mq-lab/mutants::proof:: shop-lab/soak::mutants::proof::

part_tests := $(foreach part,lints clients grpc_clients names languages apache stripe tier monitoring images databases shop soaks ledger scaling proof mutants,$($(part)_tests))

# With LONG=1 these two parts use an optimised build, and `make test-rest` runs a few of their seeds with debug assertions.
cluster_tests := mq-broker/group::faults:: mq-replica/model::
long_life_tests := mq-broker/long_life::

# Further combinations of a case with a framework, a database or a client. Only LONG=1 runs them.
long_tests := \
	$(addprefix txn-relay/languages::.*::,spring_3_(jdbc|mybatis|jooq)_on spring_(jpa|mybatis|jooq)_on_mysql go_gorm_prepared_on_mysql) \
	mq-lab/grpc_clients::operations_guide::the_(go|python|node)_client
skipped_tests := $(if $(LONG),,$(long_tests))

# Tests of the parts that also run in the gate: the SDK on every database, kill -9, power cuts, a share of the simulation, and
# the official Java client, also with a user and TLS.
smoke_tests := \
	$(addprefix txn-sdk/,end_to_end:: producer::.*::commit_publishes producer::.*::error_rolls_back producer::.*::a_lost_end) \
	$(addprefix txn-sdk/,inbox::.*::parallel_duplicates crashes::on_sqlx::.*::rows_and_message_agree) \
	$(addprefix mq-lab/,kill:: power::no_guarantee proof::simulation::every_single_fault) \
	$(addprefix mq-lab/clients::,the_official_java_client_5_works_with_json secured::a_checkback_commits) \
	mq-store/crash:: mq-store/damage:: mq-grpc/fuzz::

# Tests that are too slow for the gate, whatever the lists above say.
slow_tests := mq-server/nodes::several_names:: mq-broker/group::faults:: mq-broker/long_life:: $(addprefix mq-lab/,bench:: group::state:: replay::) \
	mq-store/crash::what_was_acknowledged mq-store/damage::after_a_clean_restart

# Those that `make test` leaves out of `basic_tests`. The examples are more programs to compile, and one test needs a network
# namespace.
non_basic_tests := $(strip $(part_tests) $(slow_tests) txn-sdk/examples:: txn-sdk/crash_test:: $(addprefix mq-broker/,access_matrix:: group::) \
	mq-server/up::broker_advertises_its_routable)

# The tests of other languages exist only with the feature `slow-tests`.
all_patterns := $(filter-out txn-relay/languages::%, \
	$(basic_tests) $(non_basic_tests) $(long_tests) $(cluster_tests) $(long_life_tests) $(smoke_tests))

# $(call filterset,PATTERNS): the same tests in the language of nextest.
filterset = (none() $(foreach pattern,$(1),or (binary_id(=$(subst /,,$(dir $(pattern)))::it) and test(/^$(notdir $(pattern))/))))

basic_filter := ($(call filterset,$(basic_tests)) and not $(call filterset,$(non_basic_tests)))
gate_filter := (not $(call filterset,$(part_tests)) or $(call filterset,$(smoke_tests))) and not $(call filterset,$(slow_tests))
rest_filter := not $(call filterset,$(part_tests) $(if $(LONG),,$(cluster_tests) $(long_life_tests)))

# `make check` leaves out the crates whose tests start other programs.
check_filter := $(gate_filter) \
	$(foreach crate,mq-console mq-lab mq-server txn-sdk txn-relay order-service flash-sale seckill-demo shop-lab,and not package(=$(crate)))
