package health

import (
	"context"
	"errors"

	"unibus.internal/internal/natsd/sys"
)

// calloutCheck is the readiness check that fails while the local nats-server doesn't consult the auth service.
const calloutCheck = "callout"

const calloutFault = "its nats-server has no auth callout, so it rejects every user; remove any authorization block from " +
	"nats.conf and local.conf, and restart the node. To find it, on the node: unibusctl config check --dir /etc/unibus"

// authAccount is the NATS account in which the servers and the auth services exchange authorization requests and
// responses, and nothing else.
const authAccount = "AUTH"

// loginsPerVerdict is how many test logins in a row a server must reject without the auth service to prove that it has
// no auth callout. One isn't enough, because a busy server may count a message only after it has acted on it.
const loginsPerVerdict = 3

// calloutEvidence is what test logins have shown about a server's auth callout.
type calloutEvidence int

const (
	calloutUnknown calloutEvidence = iota // a login wasn't rejected in time, or the server's counters couldn't be read
	calloutUsed
	calloutMissing
)

// observeCallout finds out whether a server consults the auth service before it rejects a login. isRejected makes one
// test login, and countMessages returns the server's count of auth callout messages.
//
// A server with an auth callout can't reject a login without sending a request or receiving a response. If the auth
// services are overloaded, stopped or without a quorum, the login times out or is closed instead, which proves nothing.
func observeCallout(isRejected func() bool, countMessages func() (int64, error)) calloutEvidence {
	before, beforeErr := countMessages()
	for range loginsPerVerdict {
		if !isRejected() {
			return calloutUnknown
		}

		after, afterErr := countMessages()
		if beforeErr != nil || afterErr != nil {
			return calloutUnknown
		}
		if after != before {
			return calloutUsed
		}
	}
	return calloutMissing
}

// countCalloutMessages returns how many messages in the auth account the local server has sent to other nodes or
// received from the local auth service. It leaves out the other servers' requests, which this server only delivers.
func (c *Checker) countCalloutMessages(ctx context.Context) (int64, error) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()

	var response sys.AccountStatz
	if err := c.cfg.Monitor.Read(ctx, "/accstatz?unused=true", &response); err != nil {
		return 0, err
	}

	for _, a := range response.Accounts {
		if a.Name == authAccount && a.Sent.Routes != nil && a.Received.Routes != nil {
			return a.Sent.Routes.Messages + a.Received.WithoutRoutes(), nil
		}
	}
	return 0, errors.New("/accstatz has no route statistics for account " + authAccount)
}

// recordCallout stores what test logins have shown about the server with the given ID, and reports whether that
// confirms that the server has an auth callout.
func (c *Checker) recordCallout(serverID string, evidence calloutEvidence) (isConfirmed bool) {
	c.mu.Lock()
	wasMissing := c.serverWithoutCallout != ""
	isSameServer := serverID == c.serverWithoutCallout
	switch {
	case evidence == calloutMissing:
		c.serverWithoutCallout = serverID
	case evidence == calloutUsed, !isSameServer: // a restarted server may have been corrected
		c.serverWithoutCallout = ""
	}
	c.mu.Unlock()

	if evidence == calloutMissing && !wasMissing {
		c.cfg.Log.Error("nats-server rejects logins without asking the auth service; this node leaves service")
	}

	// If an earlier check found this server without an auth callout, the counted message may have been the local auth
	// service's response to another server. So it takes a second check to confirm the callout.
	return evidence == calloutUsed && !isSameServer
}
