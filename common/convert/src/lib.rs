//! Converts job and filler specs from protocol types to state types.
