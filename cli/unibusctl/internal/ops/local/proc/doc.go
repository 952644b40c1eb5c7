// Package proc starts background processes on Linux, recognizes them later even if their pids have been reused, and
// rotates their logs. It knows nothing about clusters.
package proc
