package main

import (
	"testing"
	"time"
)

// The scheduler would start too many jobs beside one whose servers are detached, unless their CPU time counts.
func TestCPUTimeIncludesDetachedProcesses(t *testing.T) {
	// The orphan spins until it reaches its limit of one CPU second. The script ends when that process is gone.
	const script = `orphan=$(sh -c 'ulimit -c 0; ulimit -t 1; while :; do :; done' >/dev/null 2>&1 & echo $!)
		while kill -0 "$orphan" 2>/dev/null; do sleep 0.1; done
		exit 7`
	cmd, err := measuredCommand(t.Context(), "sh", "-c", script)
	if err != nil {
		t.Fatal(err)
	}

	if err := cmd.Run(); cmd.ProcessState.ExitCode() != 7 {
		t.Fatalf("got %v, want the script's exit code", err)
	}

	// The kernel enforces the limit by sampling, so the exact time can be well below a second.
	if used := cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime(); used < 300*time.Millisecond {
		t.Errorf("the command has used %s of CPU time, want the orphan's second", used)
	}
}
