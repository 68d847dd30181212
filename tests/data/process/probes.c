// Process table functions that show the order of their events, or fail on purpose.

#include "../../../deploy/functions/c/edgeflow_process.h"

// Hashes a key's values in their order, and reports the hash and the count after a silence.
typedef struct {
	int32_t hash;
	int32_t count;
} digest;

static void fold_on_row(digest *state, ef_text row, int64_t time) {
	state->hash = (state->hash * 31 + EF_GET(int32_t, row, 0)) % 1000003;
	state->count++;
	ef_set_timer(EF_TEXT("quiet"), time + EF_GET(int64_t, ef_arguments, 0));
}

static void fold_on_timer(digest *state, ef_text timer, int64_t time) {
	EF_EMIT(EF_NUMBER(int32_t, state->hash), EF_NUMBER(int32_t, state->count));
	ef_clear_all();
}

EF_PROCESS(fold, "(input TABLE(v INT), quiet INTERVAL) RETURNS (hash INT, n INT)", digest, 1, ef_no_upgrade);

// The next version has another layout of its state, and a further result.
typedef struct {
	int64_t old_version;
	digest digest;
} wide_digest;

static void fold2_on_row(wide_digest *state, ef_text row, int64_t time) {
	fold_on_row(&state->digest, row, time);
}

static void fold2_on_timer(wide_digest *state, ef_text timer, int64_t time) {
	EF_EMIT(EF_NUMBER(int64_t, state->old_version), EF_NUMBER(int32_t, state->digest.hash),
		EF_NUMBER(int32_t, state->digest.count));
	ef_clear_all();
}

static void widen(wide_digest *state, ef_text stored, uint32_t version) {
	state->old_version = version;
	ef_load_state(&state->digest, sizeof(digest), stored);
}

EF_PROCESS(fold2, "(input TABLE(v INT), quiet INTERVAL) RETURNS (was BIGINT, hash INT, n INT)", wide_digest, 2, widen);

// Like `fold`, but a negative value selects a fault.
static void faulty_on_row(digest *state, ef_text row, int64_t time) {
	int32_t value = EF_GET(int32_t, row, 0);
	if (value == -1) {
		__builtin_trap();
	} else if (value == -2) {
		for (volatile uint32_t turns = 0;; turns++) {
		}
	} else if (value == -3) {
		for (int32_t name = 0; name <= 1000; name++) {
			ef_set_timer(EF_NUMBER(int32_t, name), time);
		}
	} else if (value == -4) {
		EF_EMIT(EF_NUMBER(int64_t, 1), EF_NULL);
	} else if (value == -5) {
		ef_set_timer(EF_TEXT("again"), time);
	} else if (value == -6) {
		ef_alloc(100 << 20);
	} else if (value == -7) {
		for (void *megabyte = ef_alloc(1 << 20);;) {
			ef_act(EF_ACT_EMIT, megabyte, 1 << 20, 0);
		}
	} else if (value == -8) {
		ef_act(EF_ACT_EMIT, (void *)-16, 8, 0);
	}
	fold_on_row(state, row, time);
}

static void faulty_on_timer(digest *state, ef_text timer, int64_t time) {
	if (ef_text_equals(timer, EF_TEXT("again"))) {
		ef_set_timer(timer, time);
	}
	fold_on_timer(state, timer, time);
}

EF_PROCESS(faulty, "(input TABLE(v INT), quiet INTERVAL) RETURNS (hash INT, n INT)", digest, 1, ef_no_upgrade);

typedef struct {
	uint8_t bytes[(1 << 20) + 1];
} oversized;

static void large_on_row(oversized *state, ef_text row, int64_t time) {}
static void large_on_timer(oversized *state, ef_text timer, int64_t time) {}

EF_PROCESS(large, "(input TABLE(), quiet INTERVAL) RETURNS (n INT)", oversized, 1, ef_no_upgrade);

// Reports the number of a key's rows periodically, from its first row on.
static void beat_on_row(int32_t *count, ef_text row, int64_t time) {
	if (++*count == 1) {
		ef_set_timer(EF_TEXT("beat"), time + EF_GET(int64_t, ef_arguments, 0));
	}
}

static void beat_on_timer(int32_t *count, ef_text timer, int64_t time) {
	EF_EMIT(EF_NUMBER(int32_t, *count));
	ef_set_timer(timer, time + EF_GET(int64_t, ef_arguments, 0));
}

EF_PROCESS(beat, "(input TABLE(), pace INTERVAL) RETURNS (n INT)", int32_t, 1, ef_no_upgrade);

// Numbers a key's rows.
static void tally_on_row(int32_t *count, ef_text row, int64_t time) {
	++*count;
	EF_EMIT(EF_NUMBER(int32_t, *count));
}

static void tally_on_timer(int32_t *count, ef_text timer, int64_t time) {}

EF_PROCESS(tally, "(input TABLE()) RETURNS (n INT)", int32_t, 1, ef_no_upgrade);
