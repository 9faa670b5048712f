//! Backups: their format, increments, pruning, verification and restore.
