package proxy

import (
	"slices"

	"unibus.internal/internal/natsd/natswire"
)

// nodeFilter decides which of a node's protocol lines a client gets.
//
// Client libraries expect the PONG for their first PING before any further INFO. The node has already answered the
// proxy's own PING, so it no longer holds such an INFO back, and the filter has to.
type nodeFilter struct {
	info      serverInfo // the proxy's INFO, updated from the node's latest one
	wantsInfo bool       // the client understands INFO lines after the first
	onError   func(serverError)

	hasPonged bool // the client has received its first PONG
}

// filterLine returns what the client gets for a protocol line from the node, and the size of the payload that follows.
//
// The client never sees the node's INFO. It gets the proxy's own, f.info, and only after the first PONG has completed
// its handshake.
func (f *nodeFilter) filterLine(line []byte) (forward []byte, payloadSize int, err error) {
	switch {
	case natswire.HasVerb(line, "MSG"), natswire.HasVerb(line, "HMSG"):
		return passMessage(line)
	case natswire.HasVerb(line, "INFO"):
		info, err := parseInfo(line)
		f.info.serverFacts = info.serverFacts
		return f.infoLineIfDue(), 0, err // nil before the first PONG, or if the client wants no INFO updates
	case natswire.HasVerb(line, "PONG") && !f.hasPonged:
		f.hasPonged = true

		// The handshake is complete, so the INFO is due now.
		return slices.Concat(line, f.infoLineIfDue()), 0, nil
	case natswire.HasVerb(line, "-ERR"):
		failure := parseServerError(line)
		f.onError(failure)
		if failure.isLoginError() { // close without forwarding the error, or some libraries wouldn't reconnect
			return nil, 0, failure
		}
	}
	return line, 0, nil
}

// infoLineIfDue returns the proxy's INFO line, or nil if the client doesn't expect one at this point.
func (f *nodeFilter) infoLineIfDue() []byte {
	if !f.wantsInfo || !f.hasPonged {
		return nil
	}
	return formatLine("INFO", f.info)
}
