//go:build !linux

package main

// adoptOrphans does nothing, so a job's CPU time leaves out its detached processes on this system.
func adoptOrphans() error { return nil }
