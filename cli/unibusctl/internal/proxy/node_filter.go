package proxy

import (
	"slices"

	"unibus.internal/internal/natswire"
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
// It replaces the node's INFO with the proxy's own.
func (f *nodeFilter) filterLine(line []byte) (forward []byte, payloadSize int, err error) {
	switch {
	case natswire.HasVerb(line, "MSG"), natswire.HasVerb(line, "HMSG"):
		return passMessage(line)
	case natswire.HasVerb(line, "INFO"):
		info, err := parseInfo(line)
		f.info.serverFacts = info.serverFacts
		return f.formatInfo(), 0, err
	case natswire.HasVerb(line, "PONG") && !f.hasPonged:
		f.hasPonged = true

		// Send the INFO that was held back until the first PONG.
		return slices.Concat(line, f.formatInfo()), 0, nil
	case natswire.HasVerb(line, "-ERR"):
		failure := parseServerError(line)
		f.onError(failure)
		if failure.isLoginError() { // close without forwarding the error, or some libraries wouldn't reconnect
			return nil, 0, failure
		}
	}
	return line, 0, nil
}

// formatInfo returns the proxy's INFO line, or nil if the client doesn't expect one at this point.
func (f *nodeFilter) formatInfo() []byte {
	if !f.wantsInfo || !f.hasPonged {
		return nil
	}
	return formatLine("INFO", f.info)
}
