# `make` builds functions.wasm and tests it with `efctl`. Debian: apt install clang lld.
EFCTL ?= efctl
CLANG ?= clang
# With the stack first, an overflow traps instead of overwriting the state.
STACK = -Wl,--stack-first -Wl,-z,stack-size=1048576

.PHONY: test
test: functions.wasm
	$(EFCTL) test episodes.test.yaml
	$(EFCTL) run test.sql | LC_ALL=C sort | diff - test.expected && echo "the functions give what test.expected lists"

functions.wasm: functions.c edgeflow.h edgeflow_process.h
	$(CLANG) --target=wasm32 -std=c2x -O2 -mbulk-memory -Wall -Wno-unused-parameter -nostdlib -Wl,--no-entry -Wl,--strip-debug \
		$(STACK) -o $@ functions.c
