// The interface between process table functions and EdgeFlow. Do not edit.
//
// EdgeFlow orders each key's rows and timers, and calls the export `name(event, bytes, length, number)` for each. The
// function responds through the import `act(action, bytes, length, number)`. A row is its values in order: the length
// (uint32_t, or UINT32_MAX for NULL), then the bytes. Times and intervals are int64_t milliseconds.
#pragma once

#include "edgeflow.h"

enum {
	EF_EVENT_OPEN,	// The first event. Bytes: the arguments, as a row.
	EF_EVENT_LOAD,	// Begins the events of a key. Bytes: its state. Number: the state's version, or 0 without state.
	EF_EVENT_ROW,	// Number: the time, or INT64_MIN if the call has none.
	EF_EVENT_TIMER, // Bytes: the name. Number: the time.
	EF_EVENT_SAVE,	// Requests EF_ACT_SAVE with the state.
};
enum { EF_ACT_EMIT, EF_ACT_SET_TIMER, EF_ACT_CLEAR_TIMER, EF_ACT_CLEAR_ALL_TIMERS, EF_ACT_CLEAR_STATE, EF_ACT_SAVE };

__attribute__((import_module("edgeflow"), import_name("act"))) void ef_act(uint32_t action, const void *bytes,
									   size_t length, int64_t number);

#define EF_FAIL(message) ef_fail(message, sizeof(message) - 1)

// The constant arguments of the call, as a row.
static ef_text ef_arguments;

// Returns the value at `index` of a row. Its bytes are not aligned, and are NULL for a NULL.
static inline ef_text ef_value_at(ef_text row, uint32_t index) {
	for (uint32_t offset = 0; offset < row.length; index--) {
		uint32_t length;
		__builtin_memcpy(&length, row.bytes + offset, sizeof length);
		offset += sizeof length;

		ef_text value = length == UINT32_MAX ? (ef_text){NULL, 0} : (ef_text){row.bytes + offset, length};
		if (index == 0) {
			return value;
		}
		offset += value.length;
	}
	EF_FAIL("the function reads more values than it declares");
	__builtin_unreachable();
}

static inline void *ef_copy_value(void *target, size_t size, ef_text value) {
	if (value.length != size) {
		EF_FAIL("the function reads a value that is NULL or has another type");
	}
	return __builtin_memcpy(target, value.bytes, size);
}

// The number at `index` of a row, which must not be NULL.
#define EF_GET(type, row, index) (*(type *)ef_copy_value(&(type){0}, sizeof(type), ef_value_at(row, index)))

// Values for EF_EMIT. A string or an array is an ef_text.
#define EF_NUMBER(type, number) ((ef_text){(const uint8_t *)&(type){number}, sizeof(type)})
#define EF_NULL ((ef_text){NULL, 0})

static inline void ef_emit(const ef_text *values, size_t count) {
	size_t size = 0;
	for (size_t i = 0; i < count; i++) {
		size += sizeof(uint32_t) + values[i].length;
	}

	uint8_t *row = ef_alloc(size);
	uint8_t *end = row;
	for (size_t i = 0; i < count; i++) {
		uint32_t length = values[i].bytes ? values[i].length : UINT32_MAX;
		__builtin_memcpy(end, &length, sizeof length);
		if (values[i].bytes) {
			__builtin_memcpy(end + sizeof length, values[i].bytes, length);
		}
		end += sizeof length + values[i].length;
	}

	ef_act(EF_ACT_EMIT, row, size, 0);
	ef_next = (uintptr_t)row;
}

// Emits a row, as in EF_EMIT(EF_NUMBER(double, peak), EF_NULL).
#define EF_EMIT(...) ef_emit((ef_text[]){__VA_ARGS__}, sizeof((ef_text[]){__VA_ARGS__}) / sizeof(ef_text))

// A string literal, such as the name of a timer.
#define EF_TEXT(literal) ((ef_text){(const uint8_t *)"" literal, sizeof(literal) - 1})

static inline bool ef_text_equals(ef_text left, ef_text right) {
	bool is_equal = left.length == right.length;
	for (uint32_t i = 0; is_equal && i < left.length; i++) {
		is_equal = left.bytes[i] == right.bytes[i];
	}
	return is_equal;
}

// Replaces any timer of the same name. In on_timer, the time must be later than the current one.
static inline void ef_set_timer(ef_text name, int64_t time) {
	ef_act(EF_ACT_SET_TIMER, name.bytes, name.length, time);
}

static inline void ef_clear_timer(ef_text name) {
	ef_act(EF_ACT_CLEAR_TIMER, name.bytes, name.length, 0);
}

static inline void ef_clear_all_timers(void) {
	ef_act(EF_ACT_CLEAR_ALL_TIMERS, NULL, 0, 0);
}

// Deletes the key's state when the current callback returns.
static inline void ef_clear_state(void) {
	ef_act(EF_ACT_CLEAR_STATE, NULL, 0, 0);
}

static inline void ef_clear_all(void) {
	ef_clear_all_timers();
	ef_clear_state();
}

// The `upgrade` of a function that reads no earlier version of its state.
static inline void ef_no_upgrade(void *state, ef_text stored, uint32_t version) {
	EF_FAIL("the function has state of an earlier version, but does not implement `upgrade`");
}

static inline void ef_keep_arguments(ef_text row) {
	static uint8_t copy[1 << 16];
	if (row.length > sizeof copy) {
		EF_FAIL("the arguments have more than 64 KiB");
	}
	ef_arguments = (ef_text){__builtin_memcpy(copy, row.bytes, row.length), row.length};
}

static inline void ef_load_state(void *state, size_t size, ef_text stored) {
	if (stored.length != size) {
		EF_FAIL("the stored state has another size; raise the state version and implement `upgrade`");
	}
	__builtin_memcpy(state, stored.bytes, size);
}

// Lets the state version be a macro.
#define EF_STRINGIFY(value) #value

// Declares and exports a function. A key's state is a `type` without pointers, which starts as zeros. Memory from
// ef_alloc is valid until the callback returns. The callbacks are:
//
//   void name_on_row(type *state, ef_text row, int64_t time);
//   void name_on_timer(type *state, ef_text timer, int64_t time);
//   void upgrade(type *state, ef_text stored, uint32_t version);
#define EF_PROCESS(name, signature, type, version, upgrade) \
	EF_EXPORT(#name) void name##_handle_event(uint32_t event, const uint8_t *bytes, uint32_t length, int64_t number) { \
		static type state; \
		ef_text input = {bytes, length}; \
		uintptr_t heap_end = ef_next; \
		if (event == EF_EVENT_ROW) { \
			name##_on_row(&state, input, number); \
		} else if (event == EF_EVENT_TIMER) { \
			name##_on_timer(&state, input, number); \
		} else if (event == EF_EVENT_SAVE) { \
			ef_act(EF_ACT_SAVE, &state, sizeof state, 0); \
		} else if (event == EF_EVENT_OPEN) { \
			ef_keep_arguments(input); \
		} else if (number == version) { \
			ef_load_state(&state, sizeof state, input); \
		} else { \
			__builtin_memset(&state, 0, sizeof state); \
			if (number != 0) { \
				upgrade(&state, input, (uint32_t)number); \
			} \
		} \
		ef_next = heap_end; \
	} \
	EF_DECLARE("process " #name signature " STATE " EF_STRINGIFY(version))
