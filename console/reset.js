// Resets a group's offsets.
