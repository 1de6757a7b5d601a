// Delays fsync and fdatasync with a seccomp filter. LD_PRELOAD would miss NATS, because Go makes its system calls without libc.
#pragma once

#include "line.h"

// Intercepts the syncs of this process and its future children. Returns a descriptor that is readable when one waits to be collected.
int syncs_open(void);
void syncs_collect(int listener, struct line *line, int64_t now_ns);
void syncs_release(int listener, struct line *line, int64_t now_ns);
