// Example user-defined functions. Replace them with your own; leave the headers unchanged.

#include "edgeflow.h"
#include "edgeflow_process.h"

// The checksum at the end of a Modbus RTU frame.
static uint16_t crc(ef_text frame) {
	uint16_t crc = 0xffff;
	for (uint32_t i = 0; i < frame.length; i++) {
		crc ^= frame.bytes[i];
		for (int bit = 0; bit < 8; bit++) {
			crc = crc & 1 ? crc >> 1 ^ 0xa001 : crc >> 1;
		}
	}
	return crc;
}

EF_DECLARE("scalar modbus_crc(BYTES) RETURNS INT");
EF_EXPORT("modbus_crc") ef_column *modbus_crc(const ef_list *list, const ef_list *none) {
	ef_column *result = ef_result(list->rows, sizeof(int32_t));
	int32_t *values = (int32_t *)(uintptr_t)result->values;
	for (uint32_t row = 0; row < list->rows; row++) {
		if (ef_is_null(list, 0, row)) {
			ef_set_null(result, list->rows, row);
		} else {
			values[row] = crc(ef_text_at(list, 0, row));
		}
	}
	return result;
}

// The sum of the squares of a waveform's samples.
EF_DECLARE("scalar energy(ARRAY<DOUBLE>) RETURNS DOUBLE");
EF_EXPORT("energy") ef_column *energy(const ef_list *list, const ef_list *none) {
	ef_column *result = ef_result(list->rows, sizeof(double));
	double *sums = (double *)(uintptr_t)result->values;
	for (uint32_t row = 0; row < list->rows; row++) {
		if (ef_is_null(list, 0, row)) {
			ef_set_null(result, list->rows, row);
			continue;
		}

		ef_text array = ef_text_at(list, 0, row);
		const double *samples = (const double *)array.bytes;
		for (uint32_t i = 0; i < array.length / sizeof(double); i++) {
			sums[row] += samples[i] * samples[i];
		}
	}
	return result;
}

// Emits one row for each bit that is set in an alarm word.
EF_DECLARE("table alarms(INT) RETURNS (bit INT)");
EF_EXPORT("alarms") ef_list *alarms(const ef_list *list, const ef_list *none) {
	const int32_t *words = EF_VALUES(int32_t, list, 0);
	// The first column holds offsets that map output rows to input rows.
	uint32_t *ends = ef_alloc((list->rows + 1) * sizeof(uint32_t));
	for (uint32_t row = 0; row < list->rows; row++) {
		uint32_t count = ef_is_null(list, 0, row) ? 0 : (uint32_t)__builtin_popcount((uint32_t)words[row]);
		ends[row + 1] = ends[row] + count;
	}
	int32_t *bits = ef_alloc(ends[list->rows] * sizeof(int32_t)), *next = bits;
	for (uint32_t row = 0; row < list->rows; row++) {
		for (int32_t bit = 0; bit < 32 && ends[row + 1] > ends[row]; bit++) {
			if ((uint32_t)words[row] >> bit & 1) {
				*next++ = bit;
			}
		}
	}
	ef_list *result = ef_alloc(sizeof(ef_list) + 2 * sizeof(ef_column));
	result->rows = ends[list->rows];
	result->columns = 2;
	result->column[0].ends = (uint32_t)(uintptr_t)ends;
	result->column[1].values = (uint32_t)(uintptr_t)bits;
	return result;
}

// State of `spread`, the difference between the maximum and the minimum.
typedef struct {
	double least, greatest;
} span;

static ef_column *kept(const span *spans, const bool *there, uint32_t groups) {
	ef_column *result = ef_alloc(sizeof(ef_column));
	uint32_t *ends = ef_alloc((groups + 1) * sizeof(uint32_t));
	for (uint32_t group = 0; group < groups; group++) {
		ends[group + 1] = ends[group] + sizeof(span);
	}
	result->values = (uint32_t)(uintptr_t)spans;
	result->ends = (uint32_t)(uintptr_t)ends;
	for (uint32_t group = 0; group < groups; group++) {
		if (!there[group]) {
			ef_set_null(result, groups, group);
		}
	}
	return result;
}

static void widen(span *into, bool *there, span by) {
	into->least = *there && into->least < by.least ? into->least : by.least;
	into->greatest = *there && into->greatest > by.greatest ? into->greatest : by.greatest;
	*there = true;
}

// Merges the states in a column into `spans`.
static void load(const ef_list *groups, uint32_t index, span *spans, bool *there) {
	for (uint32_t group = 0; group < groups->rows; group++) {
		if (!ef_is_null(groups, index, group)) {
			span state;
			__builtin_memcpy(&state, ef_text_at(groups, index, group).bytes, sizeof(span));
			widen(&spans[group], &there[group], state);
		}
	}
}

EF_DECLARE("aggregate spread(DOUBLE) RETURNS DOUBLE");
EF_EXPORT("spread_add") ef_column *spread_add(const ef_list *groups, const ef_list *list) {
	span *spans = ef_alloc(groups->rows * sizeof(span));
	bool *there = ef_alloc(groups->rows);
	load(groups, 0, spans, there);
	// The first column holds each row's group index.
	const uint32_t *group = EF_VALUES(uint32_t, list, 0);
	const double *values = EF_VALUES(double, list, 1);
	for (uint32_t row = 0; row < list->rows; row++) {
		if (!ef_is_null(list, 1, row)) {
			widen(&spans[group[row]], &there[group[row]], (span){values[row], values[row]});
		}
	}
	return kept(spans, there, groups->rows);
}

EF_EXPORT("spread_merge") ef_column *spread_merge(const ef_list *groups, const ef_list *none) {
	span *spans = ef_alloc(groups->rows * sizeof(span));
	bool *there = ef_alloc(groups->rows);
	load(groups, 0, spans, there);
	load(groups, 1, spans, there);
	return kept(spans, there, groups->rows);
}

EF_EXPORT("spread_result") ef_column *spread_result(const ef_list *groups, const ef_list *none) {
	ef_column *result = ef_result(groups->rows, sizeof(double));
	double *values = (double *)(uintptr_t)result->values;
	span *spans = ef_alloc(groups->rows * sizeof(span));
	bool *there = ef_alloc(groups->rows);
	load(groups, 0, spans, there);
	for (uint32_t group = 0; group < groups->rows; group++) {
		values[group] = spans[group].greatest - spans[group].least;
		if (!there[group]) {
			ef_set_null(result, groups->rows, group);
		}
	}
	return result;
}

// The state of a process table function, which reports a machine's peak once the machine has been silent for `quiet`.
typedef struct {
	double peak;
} episode;

static void episodes_on_row(episode *state, ef_text row, int64_t time) {
	if (!ef_value_at(row, 0).bytes) {
		return;
	}

	double mm_s = EF_GET(double, row, 0);
	state->peak = mm_s > state->peak ? mm_s : state->peak;
	ef_set_timer(EF_TEXT("quiet"), time + EF_GET(int64_t, ef_arguments, 0));
}

static void episodes_on_timer(episode *state, ef_text timer, int64_t time) {
	EF_EMIT(EF_NUMBER(double, state->peak));
	ef_clear_all();
}

EF_PROCESS(episodes, "(input TABLE(mm_s DOUBLE), quiet INTERVAL) RETURNS (peak DOUBLE)", episode, 1, ef_no_upgrade);
