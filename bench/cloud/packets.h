// Delays the packets that an NFQUEUE rule sends to queue 0. Unlike netem, NFQUEUE is in the small kernels of virtual machines too.
#pragma once

#include "line.h"

// Returns a descriptor that is readable when packets wait to be collected.
int packets_open(void);
void packets_collect(int queue, struct line *line, int64_t now_ns);
void packets_release(int queue, struct line *line, int64_t now_ns);
