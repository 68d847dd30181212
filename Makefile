# Recipes for developers and for CI. All but `small`, `runtime` and `package` share the release profile, so that each
# dependency is compiled once. docs/install.md describes them.
CARGO ?= cargo
TARGET := $(abspath $(or $(CARGO_TARGET_DIR),target))
RELEASE := $(TARGET)/release
# QUICK=1 compiles as CI does: see .ci/quick.toml.
PROFILE := --release$(if $(QUICK), --config .ci/quick.toml)
# The binaries that users run.
PRODUCT := --workspace --exclude ef-benches --exclude ef-tests
# Tests also need the hidden switches that plant bugs. The benchmarks have no tests.
TESTED := --workspace --exclude ef-benches --features ef-client/failpoints,ef-client/runtime-binary
# What a first job needs: no RocksDB, Kafka, Redis, object stores or tract.
SMALL := --package ef-client --bin efctl --no-default-features --features small
# A runtime with the fewest libraries.
LEAN := --package ef-client --bin ef-runtime --no-default-features --features lean,mqtt
# Tests marked `#[ignore]` need ../shared, except for these, which have recipes of their own.
SOAK := factories_with_a_fault_every_minute
UPGRADE := upgrade_from_the_last_release
KAFKA_BUGS := are_caught_over_kafka
LONG_KUBERNETES := kubernetes::long
ARM64 := arm64::
# These take minutes, and shorter tests cover their features.
LONG := cameras::sites::totals example::recommender example::traffic_lights example::quality_inspection
# These do less without EDGEFLOW_LONG.
SHORTENED := each_model_gives each_row_is_there_once_after_kills elasticsearch:: influxdb::
SHARED := $(if $(wildcard ../shared/compat),--include-ignored $(addprefix --skip ,$(SOAK) $(UPGRADE) $(KAFKA_BUGS) $(LONG_KUBERNETES) $(ARM64)))
# On Linux, RocksDB is compiled by deploy/rocksdb.sh in a third of the time that its crate needs.
ROCKSDB := $(if $(filter Linux,$(shell uname)),ROCKSDB_LIB_DIR="$(TARGET)/rocksdb" ROCKSDB_STATIC=1)

.PHONY: demo small build programs rocksdb runtime test test-binaries check package image page lint deny bench chaos long-test failover-test kubernetes-test fleet-test arm64-test soak sim upgrade-test

## the demo job: simulated pumps, windows, a model, alerts; builds the small efctl unless a full one exists
demo:
	@case "$$("$(RELEASE)/efctl" version 2>/dev/null)" in \
		*failpoints*) $(MAKE) --no-print-directory test-binaries ;; \
		*"full build"*) $(MAKE) --no-print-directory build ;; \
		"") echo "Building efctl for a first job: about 300 crates, about 15 minutes on two cores the first time."; \
			echo "Kafka, Redis, RocksDB, object stores and neural networks come with 'make build'."; \
			$(CARGO) build $(PROFILE) $(SMALL) ;; \
		*) $(CARGO) build $(PROFILE) $(SMALL) ;; \
	esac
	"$(RELEASE)/efctl" demo

## efctl with files, MQTT, HTTP, tree models and state in memory, built for size; and the runtimes
small: runtime
	sh deploy/dist.sh small

## efctl, ef-coordinator and ef-worker with all features
build programs: rocksdb
	$(ROCKSDB) $(CARGO) build $(PROFILE) $(PRODUCT) --bins

rocksdb:
	@sh deploy/setup.sh build
	@$(if $(ROCKSDB),sh deploy/rocksdb.sh "$(TARGET)/rocksdb" $(if $(QUICK),1))

## the small runtimes of `efctl build`; WITH=mqtt,tls builds one with these features, FOR=aarch64 or armv7 for that processor
runtime:
	for runtime in $(or $(WITH),core edge); do sh deploy/runtime.sh $$runtime $(FOR) || exit; done

## all but the longest tests: integration tests against the optimized binaries, then unit tests with overflow checks and debug assertions
# Integration tests mostly wait for servers and timeouts, so the unit tests are compiled meanwhile, at low priority. That
# compilation starts late, because it holds cargo's lock, which the integration tests need in order to start.
INTEGRATION_TESTS = env $(ROCKSDB) $(CARGO) test $(PROFILE) $(TESTED) --test '*'
UNIT_TESTS = env $(ROCKSDB) RUSTC_WRAPPER="$(CURDIR)/.cargo/unit-test-rustc.sh" $(CARGO) test $(PROFILE) $(TESTED) --lib --bins
test:
	@sh deploy/setup.sh test
	@$(MAKE) --no-print-directory test-binaries
	@echo "skipped: $(SOAK) (make soak), $(UPGRADE) (make upgrade-test), *_$(KAFKA_BUGS) (make chaos), $(LONG_KUBERNETES) (make kubernetes-test), $(ARM64) (make arm64-test), $(LONG) (make long-test)$(if $(SHARED),,; tests that need ../shared)"
	$(INTEGRATION_TESTS) --no-run
	{ sleep 10; exec nice -n 19 $(UNIT_TESTS) --no-run --quiet; } & trap "kill $$! 2>/dev/null" EXIT INT TERM; \
		$(INTEGRATION_TESTS) -- $(SHARED) $(addprefix --skip ,$(LONG)) && wait
	$(UNIT_TESTS) -- $(SHARED)

test-binaries: rocksdb
	$(ROCKSDB) $(CARGO) build $(PROFILE) $(TESTED) --bins --examples

## the inner loop: clippy and the unit tests of one crate, such as CRATE=coordinator; TEST=word selects tests, LINT=0 skips clippy
# The default features of proto and client are the complete ones: `lean` removes code.
ONE = $(PROFILE) --config .cargo/incremental.toml --package ef-$(CRATE) --package ef-features \
	$(if $(filter proto client,$(CRATE)),,--all-features)
check: rocksdb
	@[ -n "$(CRATE)" ] || { echo "usage: make check CRATE=coordinator [TEST=word] [LINT=0]" >&2; exit 2; }
	$(if $(filter 0,$(LINT)),,$(ROCKSDB) $(CARGO) clippy $(ONE) --tests --no-deps -- -D warnings)
	$(ROCKSDB) $(CARGO) test $(ONE) --lib $(if $(filter client,$(CRATE)),--bins) -- $(SHARED) $(TEST)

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
	@sh deploy/setup.sh test
	cd coordinator/ui && npm run --silent build && npm run --silent check

## formatting, lints of all languages and rustdoc; and the committed output of `make page` matches its sources
BUILT := coordinator/ui/dist/* coordinator/ui/src/api/types.ts deploy/grafana/*
lint: rocksdb
	@before=$$(cksum $(BUILT)) && $(MAKE) --no-print-directory page && [ "$$before" = "$$(cksum $(BUILT))" ] || \
		{ echo "The web UI has errors, or its built files were out of date: commit what 'make page' writes." >&2; exit 1; }
	sh .ci/lint-scripts.sh
	$(CARGO) fmt --all --check
	$(ROCKSDB) $(CARGO) clippy $(PROFILE) --workspace --all-targets -- -D warnings
	$(ROCKSDB) RUSTDOCFLAGS="-D warnings" $(CARGO) doc $(PROFILE) --workspace --lib --no-deps
	$(CARGO) clippy $(PROFILE) $(SMALL) -- -D warnings
	$(CARGO) clippy $(PROFILE) $(LEAN) -- -D warnings

## licenses, sources, banned crates and advisories of all dependencies; advisories only if their database is reachable
deny:
	$(CARGO) deny check bans licenses sources
	@if timeout 60 $(CARGO) deny fetch db; then $(CARGO) deny check --disable-fetch advisories; \
	else echo "advisories were not checked: their database is unreachable" >&2; fi

## the benchmark binaries (ef-bench and others), and the criterion benchmarks
bench: rocksdb
	$(ROCKSDB) $(CARGO) build $(PROFILE) --workspace --bins
	$(ROCKSDB) $(CARGO) bench --workspace --bench '*'

## 200 seeded faults (EDGEFLOW_SEED) each against a cluster and against a fleet of sites, all real processes; and bugs
## planted in the Kafka sink, which the checker must detect
PROMISES = $(ROCKSDB) $(CARGO) test $(PROFILE) $(TESTED) --test promises -- --nocapture --include-ignored
chaos: test-binaries
	EDGEFLOW_CHAOS_FAULTS=200 $(PROMISES) whatever_fails_every_row_counts_once $(KAFKA_BUGS)

## the slowest examples and camera tests, and the long versions of tests that `make test` shortens
long-test: test-binaries
	@sh deploy/setup.sh test
	EDGEFLOW_LONG=1 $(PROMISES) --test-threads 1 $(LONG) $(SHORTENED)

## three coordinators, all real processes: the leader killed 50 times and cut off 10 times, and 2,000 histories under partitions
failover-test: test-binaries
	EDGEFLOW_LEADER_KILLS=50 EDGEFLOW_HISTORIES=2000 $(PROMISES) coordinators::

## the Helm chart with real pods: upgrades, lost pods and volumes, a killed operator, and autoscaling under eightfold load
kubernetes-test: test-binaries
	$(PROMISES) --test-threads 1 kubernetes::

## twenty sites upgraded from their cloud, with faults
fleet-test: test-binaries
	EDGEFLOW_UPGRADED_SITES=20 $(PROMISES) site_management::

## the arm64 package of `make package FOR=aarch64` under QEMU, beside this machine's build
arm64-test: test-binaries
	EDGEFLOW_ARM64_PACKAGE="$(or $(PACKAGE),$(wildcard $(TARGET)/package/*-arm64.tar.gz))" $(PROMISES) $(ARM64)

## three factories and a cloud for an hour, all real processes, with a fault every minute: memory, open files and disk stay flat
SECONDS ?= 3600
soak: test-binaries
	EDGEFLOW_SOAK=$(SECONDS) $(PROMISES) $(SOAK)

## upgrades a cloud and a site from the release FROM to this build, and back; that release is built without optimization
FROM ?= 1729d1c9
PREVIOUS := $(TARGET)/release-$(FROM)
upgrade-test: test-binaries
	[ -d "$(PREVIOUS)" ] || { mkdir -p "$(PREVIOUS)" && git archive $(FROM) | tar -x -C "$(PREVIOUS)"; }
	cd "$(PREVIOUS)" && $(ROCKSDB) CARGO_INCREMENTAL=0 $(CARGO) build --locked --release --target-dir target \
		--config profile.release.opt-level=0 --config profile.release.debug=false \
		--config profile.release.package.ef-coordinator.opt-level=0 --package ef-client --bin efctl
	EDGEFLOW_RELEASED="$(PREVIOUS)/target/release/efctl" $(PROMISES) $(UPGRADE)

## simulated clusters, raft groups and years of a fleet, with new seeds every time; EDGEFLOW_SEED or EDGEFLOW_YEAR repeats one
SEEDS ?= 100000
YEARS ?= 1000
sim: rocksdb
	EDGEFLOW_SIM_SEEDS=$(SEEDS) EDGEFLOW_SIM_HISTORIES=$(SEEDS) EDGEFLOW_SIM_YEARS=$(YEARS) EDGEFLOW_SIM_FROM=$$(date +%s)000 \
	$(ROCKSDB) $(CARGO) test $(PROFILE) $(TESTED) --test sim -- --nocapture every_seed fleet_that_is_left_alone replicated_register
