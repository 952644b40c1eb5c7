package health

import "time"

// This file finds out whether the local nats-server and the auth service have different callout keys. The auth service
// can't answer the server then, so logins time out. They also do under overload, so it takes two observations: a test
// login gets no answer, and the auth service reports that it couldn't open a request of this server.

// calloutKeysCheck is the readiness check that fails while logins time out because of the callout keys.
const calloutKeysCheck = "callout_keys"

// maxWrongKeysAge is how long a report of wrong keys explains unanswered test logins. It covers two of them, because
// each causes a new report.
const maxWrongKeysAge = 2 * (securityProbeInterval + probeInterval)

// wrongKeysReport says that the auth service on a node couldn't open a request of the local server.
type wrongKeysReport struct {
	node      string
	at        time.Time
	isPending bool // no test login has ended since
}

// NoteWrongKeys records that the auth service on node has other callout keys than the local nats-server.
func (c *Checker) NoteWrongKeys(node string) {
	// Another node's auth service sees few of this server's requests while the local one works. Its keys are then its
	// own node's problem.
	if node != c.cfg.Node && !c.lacksAuthService(c.cfg.Node) {
		return
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	c.wrongKeys = wrongKeysReport{node: node, at: c.cfg.Now(), isPending: true}
}

// areKeysInDoubt reports whether the callout keys need a test login, because they are wrong or have been reported as such.
func (c *Checker) areKeysInDoubt() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.wrongKeys.isPending || c.calloutKeysFault != ""
}

// recordAnsweredLogin notes that a test login was answered, which proves that the callout keys are right.
func (c *Checker) recordAnsweredLogin() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.wrongKeys = wrongKeysReport{}
	c.calloutKeysFault = ""
}

// recordUnansweredLogin blames the callout keys for a test login without an answer, if they were recently reported as wrong.
func (c *Checker) recordUnansweredLogin() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.wrongKeys.isPending = false
	c.calloutKeysFault = ""
	if c.cfg.Now().Sub(c.wrongKeys.at) < maxWrongKeysAge {
		c.calloutKeysFault = "logins time out, because its nats-server and the auth service of " + c.wrongKeys.node +
			" have a different issuer key or xkey. To find the wrong file, on the node: unibusctl config check --dir /etc/unibus"
	}
}
