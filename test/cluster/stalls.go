package cluster

import (
	"strings"

	"unibus.internal/test/tier"
)

// maxRepeats is how often a command runs again after a stall. A fault that lasts still fails its test.
const maxRepeats = 5

// IsNoLeaseError reports whether an error says that a View has no lease. This happens if
// the View is new, or if the machine has paused for longer than a lease.
func IsNoLeaseError(text string) bool {
	for _, fault := range []string{"no barrier within the lease", "no barrier yet", "the stream has not answered yet"} {
		if strings.Contains(text, fault) {
			return true
		}
	}
	return false
}

// HasChangedNothing reports whether a command has given up before its first change, because it had no lease or could
// not write to the audit log.
func (r Result) HasChangedNothing() bool {
	return r.Code == 3 && (IsNoLeaseError(r.Stderr) || strings.Contains(r.Stderr, "so nothing was changed"))
}

// hadNoLease reports whether a command has ended for lack of a lease, before it printed any result.
func (r Result) hadNoLease() bool {
	return r.Code == 3 && r.Stdout == "" && IsNoLeaseError(r.Stderr)
}

// DoctorTimedOut reports whether the output of unibusctl doctor says that it has given up waiting for a server.
func (r Result) DoctorTimedOut() bool {
	return strings.Contains(r.Stdout, "i/o timeout") || strings.Contains(r.Stdout, "no answer in time") ||
		strings.Contains(r.Stdout, "deadline exceeded") || strings.Contains(r.Stdout, "nats: timeout") ||
		IsNoLeaseError(r.Stdout)
}

// RepeatAfterStall runs a command, and runs it again if it timed out and only a stall of the machine explains that.
// The command must be safe to repeat whenever timedOut is true. Each repetition is logged.
func (c *Cluster) RepeatAfterStall(run func() Result, timedOut func(Result) bool) Result {
	c.t.Helper()
	r := run()
	for range maxRepeats {
		if !timedOut(r) || !c.mustAnswer() {
			break
		}
		c.t.Logf("a command has timed out although all servers run, and runs again: %.1000s%.1000s", r.Stderr, r.Stdout)
		r = run()
	}
	return r
}

// mustAnswer reports whether every server should answer. It is false if the test has stopped a server, may have cut one
// off, or judges times: a timeout can then be the very thing that the test looks for.
func (c *Cluster) mustAnswer() bool {
	if tier.IsTimed() || c.network != nil {
		return false
	}
	for _, i := range c.Nodes() {
		if !c.Alive(i, NATS) || c.hasPausedService(i) {
			return false
		}
	}
	return true
}
