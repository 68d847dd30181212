# Recipes for users, developers and CI. docs/start/install.md describes the builds, and docs/internals/testing.md the tests.
CARGO ?= cargo
TARGET := $(abspath $(or $(CARGO_TARGET_DIR),target))
RELEASE := $(TARGET)/release
DEMO := $(TARGET)/demo
# The binaries that users run.
PRODUCT := --workspace --exclude ef-benches --exclude ef-tests --exclude ef-tiers
# What a first job needs: no RocksDB, Kafka, Redis, object stores or tract.
SMALL := --package ef-client --bin efctl --no-default-features --features small
# A runtime with the fewest libraries.
LEAN := --package ef-client --bin ef-runtime --no-default-features --features lean,mqtt
# On Linux, RocksDB is compiled by deploy/rocksdb.sh in a third of the time that its crate needs.
rocksdb_in = $(if $(filter Linux,$(shell uname)),ROCKSDB_LIB_DIR="$(1)/rocksdb" ROCKSDB_STATIC=1)
ROCKSDB := $(call rocksdb_in,$(TARGET))
# The compiler's allocator uses huge pages, which saves page faults.
export MALLOC_CONF ?= $(if $(wildcard /sys/kernel/mm/transparent_hugepage),thp:always)

.PHONY: demo small build rocksdb runtime package image page bench lint lint-builds deny check test test-full test-long \
	test-core test-binaries test-rocksdb chaos failover-test kubernetes-test fleet-test arm64-test soak sim upgrade-test \
	arm-functions-test

## builds the small efctl into target/demo, and runs the demo: simulated pumps, a model, an alarm, a kill and a resume
demo:
	@[ -e "$(DEMO)/efctl" ] || echo "Building efctl for a first job: about 300 crates, 10 to 15 minutes on two cores."
	$(CARGO) build --profile demo $(SMALL)
	@echo && "$(DEMO:$(CURDIR)/%=%)/efctl" demo --tour

## efctl with files, MQTT, HTTP, tree models and state in memory, built for size; and the runtimes
small: runtime
	sh deploy/dist.sh small

## efctl, ef-coordinator and ef-worker with all features
build: rocksdb
	$(ROCKSDB) $(CARGO) build --release $(PRODUCT) --bins

rocksdb:
	@sh deploy/setup.sh build
	@$(if $(ROCKSDB),sh deploy/rocksdb.sh "$(TARGET)/rocksdb")

## the small runtimes of `efctl build`; WITH=mqtt,tls builds one with these features, FOR=aarch64 or armv7 for that processor
runtime:
	for runtime in $(or $(WITH),core edge); do sh deploy/runtime.sh $$runtime $(FOR) || exit; done

## efctl under its three names, built for size, and the runtimes, as a tarball and a Debian package in target/package;
## FOR=aarch64 cross-compiles them
package: runtime $(if $(FOR),,rocksdb)
	@sh deploy/setup.sh build
	$(ROCKSDB) sh deploy/dist.sh full $(FOR)
	sh deploy/package.sh "$(RELEASE)" $(FOR)

## the container image IMAGE; with BINARY, an image of that standalone binary
IMAGE ?= edgeflow:latest
BUILDER ?= $(firstword $(foreach builder,docker podman buildah,$(shell command -v $(builder))))
image: $(if $(BINARY),,rocksdb)
	@[ -n "$(BUILDER)" ] || { echo "make image needs docker, podman or buildah" >&2; exit 2; }
	$(if $(BINARY),,$(ROCKSDB) sh deploy/dist.sh full)
	sh deploy/image/rootfs.sh "$(or $(BINARY),$(RELEASE)/efctl)" "$(TARGET)/image"
	$(BUILDER) build --file deploy/image/Containerfile --target $(if $(BINARY),standalone,edgeflow) --tag $(IMAGE) "$(TARGET)/image"

## the web UI, the OpenAPI file and the Grafana dashboards from their sources; the results are committed
page:
	@sh deploy/setup.sh lint
	cd coordinator/ui && npm run --silent build && npm run --silent check

## ef-bench, and the criterion benchmarks
bench: rocksdb
	$(ROCKSDB) $(CARGO) build --release --workspace --bins
	$(ROCKSDB) $(CARGO) bench --workspace --bench '*'

# Tests and lints use the demo's profile and, through the package ef-tiers, its features, so no dependency is compiled twice.
SMALL_TESTS := --profile demo --no-default-features --package ef-tiers
FULL_TESTS := $(SMALL_TESTS) --features ef-tiers/full
TEST_CARGO := $(call rocksdb_in,$(DEMO)) RUSTC_WRAPPER="$(CURDIR)/.cargo/unit-test-rustc.sh" $(CARGO)
# The crates whose tests are the same in the small and the full build, and the others.
COMMON_CRATES := $(addprefix --package ef-,logs planner proto registry scan tls vision)
FEATURE_CRATES := $(addprefix --package ef-,client columns connectors coordinator formats models store tests worker)
# Tests that read public data sets are marked `#[ignore]`. TEST=word selects tests by name.
SELECTED = $(if $(wildcard ../shared/data),--include-ignored) $(TEST)
# End-to-end tests spend half of their time waiting, so two of them share a core.
THREADS ?= $(shell echo $$((2 * $$(getconf _NPROCESSORS_ONLN))))
PROMISES = $(TEST_CARGO) test $(FULL_TESTS) --test promises --
NEW_SEED = EDGEFLOW_SEED=$${EDGEFLOW_SEED:-$$(date +%s)}
export PROPTEST_RNG_SEED ?= 1

## the quick tier: unit tests, doctests, and tests/quick against the demo's efctl
test:
	$(TEST_CARGO) test $(SMALL_TESTS) $(COMMON_CRATES) --lib -- $(SELECTED)
	$(TEST_CARGO) test $(SMALL_TESTS) $(FEATURE_CRATES) --lib --bins -- $(SELECTED)
	$(TEST_CARGO) test $(SMALL_TESTS) $(COMMON_CRATES) $(FEATURE_CRATES) --doc -- $(TEST)
	$(TEST_CARGO) build $(SMALL_TESTS) $(FEATURE_CRATES) --bin efctl --example small-cloud --test '*'
	$(TEST_CARGO) test $(SMALL_TESTS) $(FEATURE_CRATES) --test '*' -- --test-threads $(THREADS) $(SELECTED)

## the full tier: the unit tests that depend on features, tests/full, and tests/quick again on RocksDB
# `make test` has run the other unit tests. Those of models and functions run again, as features add engines to them.
SKIP_REPEATED = $$($(TEST_CARGO) test --quiet $(SMALL_TESTS) $(addprefix --package ef-,columns connectors coordinator formats worker) --lib -- --list | \
	sed -n -E '/^expr::tests::functions::/d; s/(.*): test$$/--skip \1/p')
test-full: test-binaries
	$(TEST_CARGO) test $(FULL_TESTS) $(FEATURE_CRATES) --lib --bins -- $(SELECTED) $(if $(TEST),,--exact $(SKIP_REPEATED))
	$(PROMISES) --test-threads $(THREADS) --skip long:: --skip quick::tidy:: $(SELECTED)
	$(TEST_CARGO) test $(FULL_TESTS) --test job_sim -- $(TEST)

## the long tier: tests/long with a new seed, and the unit tests and simulators with all their seeds
test-long: test-binaries
	@sh deploy/setup.sh test
	@echo "Not run: tests/long/other_builds (make upgrade-test, make arm64-test, make arm-functions-test)"
	$(NEW_SEED) $(PROMISES) --test-threads $(THREADS) --skip quick:: --skip full:: --skip long::other_builds:: \
		$(if $(TEST),,--skip long::kubernetes:: --skip long::job_tests::) $(SELECTED)
	@# This one runs alone, because it overloads the cores on purpose, and other tests would miss their timeouts.
	$(if $(TEST),,$(PROMISES) long::job_tests:: $(SELECTED))
	@# These run alone, because an autoscaled job cannot become faster on cores that are busy.
	$(if $(TEST),,$(NEW_SEED) $(PROMISES) long::kubernetes:: $(SELECTED))
	EDGEFLOW_LONG=1 PROPTEST_RNG_SEED=$$(date +%s) $(TEST_CARGO) test $(FULL_TESTS) $(FEATURE_CRATES) --lib -- $(SELECTED)
	env -u EDGEFLOW_SEED EDGEFLOW_SIM_SEEDS=1500 $(TEST_CARGO) test $(FULL_TESTS) --test sim -- $(TEST)
	EDGEFLOW_SIM_SEEDS=400 $(TEST_CARGO) test $(FULL_TESTS) --test job_sim -- $(TEST)

## builds the runtime `core` as it ships, checks its size, and runs the tests of standalone binaries on it
CORE := $(RELEASE)/ef-runtime-core-$(shell uname -m)
CORE_BYTES_MAX := 7340032
test-core: test-binaries
	sh deploy/runtime.sh core
	@bytes=$$(wc -c <"$(CORE)") && echo "core has $$bytes bytes; the limit is $(CORE_BYTES_MAX)" && [ $$bytes -le $(CORE_BYTES_MAX) ]
	EDGEFLOW_RUNTIME="$(CORE)" $(PROMISES) full::shipping::standalone_binaries::

test-binaries: test-rocksdb
	@sh deploy/setup.sh test-full
	$(TEST_CARGO) build $(FULL_TESTS) $(FEATURE_CRATES) --bins --examples --test promises --test job_sim

test-rocksdb:
	@sh deploy/setup.sh build
	@$(if $(ROCKSDB),sh deploy/rocksdb.sh "$(DEMO)/rocksdb" 1)

## the inner loop: the unit tests of one crate, such as CRATE=worker; FULL=1 enables all features, LINT=1 adds clippy
ONE = $(if $(FULL),$(FULL_TESTS),$(SMALL_TESTS)) --package ef-$(CRATE) --lib $(if $(filter client,$(CRATE)),--bins)
check: $(if $(FULL),test-rocksdb)
	@[ -n "$(CRATE)" ] || { echo "usage: make check CRATE=worker [TEST=word] [FULL=1] [LINT=1]" >&2; exit 2; }
	$(if $(filter 1,$(LINT)),$(TEST_CARGO) clippy $(ONE) --tests --no-deps -- -D warnings)
	$(TEST_CARGO) test $(ONE) -- $(SELECTED)

## formatting, lints of all languages and rustdoc; and the committed output of `make page` matches its sources
BUILT := coordinator/ui/dist/* coordinator/ui/src/api/types.ts deploy/grafana/*
lint: test-rocksdb
	@# Unchanged files get their times back, or cargo would compile the coordinator again.
	@saved=$$(mktemp) && trap 'rm "$$saved"' EXIT && tar --format=posix -cf "$$saved" $(BUILT) && before=$$(cksum $(BUILT)) && \
		$(MAKE) --no-print-directory page && [ "$$before" = "$$(cksum $(BUILT))" ] && tar -xf "$$saved" || \
		{ echo "The web UI has errors, or its built files were out of date: commit what 'make page' writes." >&2; exit 1; }
	sh .ci/lint-scripts.sh
	$(CARGO) fmt --all --check
	RUSTC_WORKSPACE_WRAPPER="$(CURDIR)/.cargo/lint-rustc.sh" \
		$(TEST_CARGO) build --profile demo --workspace --features ef-tiers/full --all-targets

## clippy on the small build and on a runtime, which leave out code of the full build
lint-builds:
	$(TEST_CARGO) clippy --profile demo $(SMALL) -- -D warnings
	$(TEST_CARGO) clippy --profile demo $(LEAN) -- -D warnings

## licenses, sources, banned crates and advisories of all dependencies; advisories only if their database is reachable
deny:
	$(CARGO) deny check bans licenses sources
	@if timeout 60 $(CARGO) deny fetch db; then $(CARGO) deny check --disable-fetch advisories; \
	else echo "advisories were not checked: their database is unreachable" >&2; fi

# The recipes below run one subject at a larger size than its tier does, or with a second build.
ALONE = $(NEW_SEED) $(PROMISES) --nocapture --include-ignored

## 200 faults each against a cluster and against a fleet of sites, all real processes
chaos: test-binaries
	EDGEFLOW_CHAOS_FAULTS=200 $(ALONE) whatever_fails

## three coordinators, all real processes: the leader killed 50 times and cut off 10 times, and 2,000 histories under partitions
failover-test: test-binaries
	EDGEFLOW_LEADER_KILLS=50 EDGEFLOW_HISTORIES=2000 $(ALONE) ::coordinator

## the Helm chart with real pods: upgrades, lost pods and volumes, a killed operator, and autoscaling under eightfold load
kubernetes-test:
	$(MAKE) test-long TEST=kubernetes::

## twenty sites upgraded from their cloud, with faults
fleet-test: test-binaries
	EDGEFLOW_UPGRADED_SITES=20 $(ALONE) site_management::

## the arm64 package of `make package FOR=aarch64` under QEMU, beside this machine's build
arm64-test: test-binaries
	EDGEFLOW_ARM64_PACKAGE="$(or $(PACKAGE),$(wildcard $(TARGET)/package/*-arm64.tar.gz))" $(ALONE) arm64::

## builds the runtimes with WebAssembly for aarch64 and armv7, and runs a process table function in them under QEMU
arm-functions-test: test-binaries
	sh deploy/runtime.sh wasm aarch64
	sh deploy/runtime.sh wasm armv7
	EDGEFLOW_ARM_RUNTIMES="$(TARGET)/release" $(ALONE) arm_functions::

## three factories and a cloud for an hour, all real processes, with a fault every minute: memory, open files and disk stay flat
SECONDS ?= 3600
soak: test-binaries
	EDGEFLOW_SOAK=$(SECONDS) $(ALONE) soak::factories::

## upgrades a cloud and a site from the release FROM to this build, and back; that release is built with little optimization
FROM ?= 11afbfd2
PREVIOUS := $(TARGET)/release-$(FROM)
upgrade-test: test-binaries
	[ -d "$(PREVIOUS)" ] || { mkdir -p "$(PREVIOUS)" && git archive $(FROM) | tar -x -C "$(PREVIOUS)"; }
	cd "$(PREVIOUS)" && $(call rocksdb_in,$(DEMO)) CARGO_INCREMENTAL=0 $(CARGO) build --locked --release --target-dir target \
		--config profile.release.opt-level=0 --config profile.release.debug=false \
		--config profile.release.package.ef-coordinator.opt-level=0 --package ef-client --bin efctl
	EDGEFLOW_RELEASED="$(PREVIOUS)/target/release/efctl" $(ALONE) last_release::

## simulated jobs, clusters, raft groups and years of a fleet, with new seeds every time; EDGEFLOW_SEED or EDGEFLOW_YEAR repeats one
SEEDS ?= 100000
YEARS ?= 1000
sim: rocksdb
	EDGEFLOW_SIM_SEEDS=$(SEEDS) EDGEFLOW_SIM_FROM=$$(date +%s)000 \
	$(CARGO) test --release --package ef-tiers --features vision --test job_sim -- --nocapture every_seed
	EDGEFLOW_SIM_SEEDS=$(SEEDS) EDGEFLOW_SIM_HISTORIES=$(SEEDS) EDGEFLOW_SIM_YEARS=$(YEARS) EDGEFLOW_SIM_FROM=$$(date +%s)000 \
	$(ROCKSDB) $(CARGO) test --release --package ef-tiers --features full --test sim --test promises -- --nocapture every_seed
