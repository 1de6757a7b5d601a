// Positions in a topic as people type them: offsets and times.
