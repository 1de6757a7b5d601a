// Durations and sizes in fields, with the grammar of the command-line tool.
