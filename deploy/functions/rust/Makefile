# `make` builds functions.wasm, and tests the functions alone and with `efctl`.
EFCTL ?= efctl
CARGO ?= cargo
TARGET ?= target

.PHONY: test
test: functions.wasm
	$(CARGO) test --quiet --target-dir $(TARGET)
	$(EFCTL) test episodes.test.yaml
	$(EFCTL) run test.sql | LC_ALL=C sort | diff - test.expected && echo "the functions give what test.expected says"

functions.wasm: Cargo.toml $(wildcard src/*.rs src/*/*.rs)
	@if command -v rustup >/dev/null; then rustup target add wasm32-unknown-unknown; fi
	$(CARGO) build --quiet --release --target wasm32-unknown-unknown --target-dir $(TARGET)
	cp $(TARGET)/wasm32-unknown-unknown/release/functions.wasm $@
