// Finds vibration episodes. One begins with three consecutive readings over the limit within ten seconds, and is reported
// after a quiet time without such a reading, also if the machine has stopped sending.

#include "../../functions/c/edgeflow_process.h"

enum { ONSET_READINGS = 3, ONSET_MS = 10000 };
enum { MAX_MM_S_ARGUMENT, QUIET_ARGUMENT };

typedef struct {
	int64_t first_ms;
	int64_t last_ms;
	int64_t readings;
	double peak;
	double last_mm_s;
} episode;

// Before an episode has begun, forgets the readings that are too old to begin one.
static void drop_old_readings(episode *state, int64_t time) {
	while (state->readings > 0 && state->readings < ONSET_READINGS && time - state->first_ms > ONSET_MS) {
		state->readings--;
		state->first_ms = state->last_ms;
		state->peak = state->last_mm_s;
	}
}

static void shaking_on_row(episode *state, ef_text row, int64_t time) {
	if (!ef_value_at(row, 0).bytes) {
		return;
	}

	double mm_s = EF_GET(double, row, 0);
	if (mm_s <= EF_GET(double, ef_arguments, MAX_MM_S_ARGUMENT)) {
		if (state->readings < ONSET_READINGS) {
			ef_clear_all();
		}
		return;
	}

	drop_old_readings(state, time);
	if (state->readings == 0) {
		*state = (episode){.first_ms = time, .peak = mm_s};
	}

	state->readings++;
	state->last_ms = time;
	state->last_mm_s = mm_s;
	state->peak = mm_s > state->peak ? mm_s : state->peak;
	ef_set_timer(EF_TEXT("quiet"), time + EF_GET(int64_t, ef_arguments, QUIET_ARGUMENT));
}

static void shaking_on_timer(episode *state, ef_text timer, int64_t time) {
	if (state->readings >= ONSET_READINGS) {
		EF_EMIT(EF_NUMBER(int64_t, state->first_ms), EF_NUMBER(int64_t, state->last_ms),
			EF_NUMBER(int64_t, state->readings), EF_NUMBER(double, state->peak));
	}
	ef_clear_all();
}

EF_PROCESS(shaking,
	   "(input TABLE(mm_s DOUBLE), max_mm_s DOUBLE, quiet INTERVAL) "
	   "RETURNS (shook_from TIMESTAMP(3), shook_to TIMESTAMP(3), readings BIGINT, peak DOUBLE)",
	   episode, 1, ef_no_upgrade);
