package proxy

import (
	"slices"

	"unibus.internal/internal/natswire"
)

// nodeFilter decides what a program gets of a node's lines.
//
// Libraries expect the PONG for their first PING before any INFO. The node has had the proxy's own PING, and so no longer
// holds that back.
type nodeFilter struct {
	info      serverInfo // the proxy's, with the newest facts of the node
	wantsInfo bool       // the program understands an INFO after the first
	onError   func(serverError)

	hasPonged bool
}

func (f *nodeFilter) filterLine(line []byte) (passed []byte, payload int, err error) {
	switch {
	case natswire.HasVerb(line, "MSG"), natswire.HasVerb(line, "HMSG"):
		return passMessage(line)
	case natswire.HasVerb(line, "INFO"):
		info, err := parseInfo(line)
		f.info.serverFacts = info.serverFacts
		return f.formatInfo(), 0, err
	case natswire.HasVerb(line, "PONG") && !f.hasPonged:
		f.hasPonged = true
		return slices.Concat(line, f.formatInfo()), 0, nil
	case natswire.HasVerb(line, "-ERR"):
		failure := parseServerError(line)
		f.onError(failure)
		if failure.endsLogin() { // some libraries would not reconnect
			return nil, 0, failure
		}
	}
	return line, 0, nil
}

// formatInfo returns nil while the program expects no INFO.
func (f *nodeFilter) formatInfo() []byte {
	if !f.wantsInfo || !f.hasPonged {
		return nil
	}
	return formatLine("INFO", f.info)
}
