package cluster

import (
	"strings"

	"unibus.internal/test/tier"
)

// maxRepeats is how often a command is retried after the host stalled. A persistent failure still fails the test.
const maxRepeats = 5

// IsNoLeaseError reports whether an error message says that a lease.View has no lease, and so can't confirm that its
// records are current. This happens if the View is new, or if the host stalled for longer than a lease.
func IsNoLeaseError(text string) bool {
	for _, phrase := range []string{"no barrier within the lease", "no barrier yet", "the stream has not answered yet"} {
		if strings.Contains(text, phrase) {
			return true
		}
	}
	return false
}

// HasChangedNothing reports whether a command gave up before its first change, because it had no lease or couldn't
// write to the audit log.
func (r Result) HasChangedNothing() bool {
	return r.Code == 3 && (IsNoLeaseError(r.Stderr) || strings.Contains(r.Stderr, "so nothing was changed"))
}

// hadNoLease reports whether a command failed for lack of a lease, before it printed any result.
func (r Result) hadNoLease() bool {
	return r.Code == 3 && r.Stdout == "" && IsNoLeaseError(r.Stderr)
}

// DoctorTimedOut reports whether the output of unibusctl doctor says that it has given up waiting for a server.
func (r Result) DoctorTimedOut() bool {
	return strings.Contains(r.Stdout, "i/o timeout") || strings.Contains(r.Stdout, "no answer in time") ||
		strings.Contains(r.Stdout, "deadline exceeded") || strings.Contains(r.Stdout, "nats: timeout") ||
		IsNoLeaseError(r.Stdout)
}

// RepeatAfterStall runs a command, and retries it if it timed out although every server should be responding, which
// points to a stall of the host. The command must be safe to repeat whenever timedOut returns true. Each retry is
// logged.
func (c *Cluster) RepeatAfterStall(run func() Result, timedOut func(Result) bool) Result {
	c.t.Helper()
	r := run()
	for range maxRepeats {
		if !timedOut(r) || !c.allServersShouldRespond() {
			break
		}
		c.t.Logf("a command has timed out although all servers run, and runs again: %.1000s%.1000s", r.Stderr, r.Stdout)
		r = run()
	}
	return r
}

// allServersShouldRespond reports whether a timeout would be unexpected. It returns false if the test has stopped or
// paused a service, may have partitioned the network, or checks timing. A timeout may then be exactly what the test is
// looking for.
func (c *Cluster) allServersShouldRespond() bool {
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
