# `make` builds the function and tests the gateway's job. Debian: apt install clang lld.
EFCTL ?= efctl
CLANG ?= clang
MODULE ?= shaking.wasm
# With the stack first, an overflow traps instead of overwriting the state.
STACK = -Wl,--stack-first -Wl,-z,stack-size=1048576

.PHONY: test
test: $(MODULE)
	$(EFCTL) test gateway.test.yaml

$(MODULE): shaking.c $(wildcard ../../functions/c/*.h)
	$(CLANG) --target=wasm32 -std=c2x -O2 -mbulk-memory -Wall -nostdlib -Wl,--no-entry -Wl,--strip-debug \
		$(STACK) -o $@ shaking.c
