//! Parses and validates job files, filler files and batch scripts.
