// The interface between user-defined functions and EdgeFlow: a call receives columns and returns columns. Do not edit.
//
// Value widths by type: BOOLEAN 1 byte, INT 4, BIGINT 8, FLOAT 4, DOUBLE 8, DATE 4 (days since 1970),
// TIMESTAMP(3) 8 (milliseconds since 1970). Strings and bytes are stored contiguously, see ef_text.
// An array of numbers has the layout of BYTES: its numbers one after another.
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

typedef struct {
	uint32_t values; // Address of the values.
	uint32_t ends;	 // For strings: address of rows + 1 offsets into the values.
	uint32_t valid;	 // Address of one byte per row (0 means NULL), or 0 if no row is NULL.
} ef_column;

typedef struct {
	uint32_t rows;
	uint32_t columns;
	ef_column column[];
} ef_list;

typedef struct {
	const uint8_t *bytes;
	uint32_t length;
} ef_text;

// Declares a function, as in EF_DECLARE("scalar doubled(INT) RETURNS INT"), and exports it.
#define EF_DECLARE(text) __asm__(".section .custom_section.edgeflow,\"\",@\n.ascii \"" text "\\n\"\n.section .text,\"\",@\n")
#define EF_EXPORT(name) __attribute__((export_name(name)))

// The column at `index` as an array of `type`.
#define EF_VALUES(type, list, index) ((const type *)(uintptr_t)(list)->column[index].values)

// Fails the job with a message.
__attribute__((import_module("edgeflow"), import_name("fail"))) void ef_fail(const char *text, size_t length);

extern uint8_t __heap_base;
static uintptr_t ef_next;

// Allocates zeroed memory that is valid until the next call.
static inline void *ef_alloc(size_t bytes) {
	uintptr_t start = (ef_next + 7) & ~(uintptr_t)7, end = start + bytes;
	size_t there = __builtin_wasm_memory_size(0) << 16;
	// A negative size would wrap around, and later allocations would overlap earlier ones.
	if (bytes > PTRDIFF_MAX ||
	    (end > there && __builtin_wasm_memory_grow(0, (end - there + 0xffff) >> 16) == (size_t)-1)) {
		ef_fail("out of memory", 13);
	}
	ef_next = end;
	for (uint64_t *word = (uint64_t *)start; (uintptr_t)word + 8 <= end; word++) {
		*word = 0;
	}
	for (uintptr_t byte = end & ~(uintptr_t)7; byte < end; byte++) {
		*(uint8_t *)byte = 0;
	}
	return (void *)start;
}

EF_EXPORT("edgeflow_reserve") void *edgeflow_reserve(size_t bytes) {
	ef_next = (uintptr_t)&__heap_base;
	return ef_alloc(bytes);
}

static inline bool ef_is_null(const ef_list *list, uint32_t index, uint32_t row) {
	const uint8_t *valid = (const uint8_t *)(uintptr_t)list->column[index].valid;
	return valid && !valid[row];
}

// Returns a value of type STRING, BYTES or ARRAY. Its length counts bytes.
static inline ef_text ef_text_at(const ef_list *list, uint32_t index, uint32_t row) {
	const uint32_t *ends = (const uint32_t *)(uintptr_t)list->column[index].ends;
	return (ef_text){EF_VALUES(uint8_t, list, index) + ends[row], ends[row + 1] - ends[row]};
}

// Allocates a result of `rows` values, `width` bytes each. All are 0, and none is NULL.
static inline ef_column *ef_result(uint32_t rows, size_t width) {
	ef_column *result = ef_alloc(sizeof(ef_column));
	result->values = (uint32_t)(uintptr_t)ef_alloc(rows * width);
	return result;
}

// Sets one value of a result to NULL.
static inline void ef_set_null(ef_column *result, uint32_t rows, uint32_t row) {
	if (!result->valid) {
		uint8_t *valid = ef_alloc(rows);
		for (uint32_t i = 0; i < rows; i++) {
			valid[i] = 1;
		}
		result->valid = (uint32_t)(uintptr_t)valid;
	}
	((uint8_t *)(uintptr_t)result->valid)[row] = 0;
}
