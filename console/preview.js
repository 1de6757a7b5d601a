// Shows what an operation would delete, skip or repeat, and then confirms exactly that.
