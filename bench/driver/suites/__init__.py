"""One module for each mode of `scripts/bench`. Each defines a `Suite`."""
