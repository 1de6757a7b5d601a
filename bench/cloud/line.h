// A delay line: numbers leave it in the order in which they entered, each after the same delay.
#pragma once

#include <stdbool.h>
#include <stdint.h>

// More than the packets of 200 ms at the highest rate that one thread can release.
#define LINE_LENGTH_MAX (1u << 17)
#define NEVER INT64_MAX

struct line {
    int64_t delay_ns;
    uint32_t start;
    uint32_t length;
    uint64_t ids[LINE_LENGTH_MAX];
    int64_t deadlines_ns[LINE_LENGTH_MAX];
};

static inline bool line_is_full(const struct line *line) {
    return line->length == LINE_LENGTH_MAX;
}

static inline void line_push(struct line *line, uint64_t id, int64_t now_ns) {
    uint32_t slot = (line->start + line->length) % LINE_LENGTH_MAX;
    line->ids[slot] = id;
    line->deadlines_ns[slot] = now_ns + line->delay_ns;
    line->length++;
}

static inline int64_t line_deadline_ns(const struct line *line) {
    return line->length == 0 ? NEVER : line->deadlines_ns[line->start];
}

// Removes the oldest number if its delay is over. Otherwise `id` is left as it is.
static inline bool line_pop(struct line *line, int64_t now_ns, uint64_t *id) {
    if (line_deadline_ns(line) > now_ns) {
        return false;
    }
    *id = line->ids[line->start];
    line->start = (line->start + 1) % LINE_LENGTH_MAX;
    line->length--;
    return true;
}
