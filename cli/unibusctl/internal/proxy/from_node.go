package proxy

import (
	"slices"

	"unibus.internal/internal/natswire"
)

// linkReader handles the protocol lines from a node that are meant for the proxy, and passes the rest to the session's
// nodeFilter. It never waits for a write to the node, because that write may itself be waiting for this reader.
type linkReader struct {
	session *session
	link    *link

	pongSender     singleTask
	extraOKs       int // +OK lines that a verbose connection will get for the proxy's own operations
	lastLineWasErr bool
}

// filterLine is the lineFilter for a node's protocol lines. It returns what to forward to the client, and the size of
// the payload that follows. It answers the node's PINGs, and drops the responses to the proxy's own operations.
func (r *linkReader) filterLine(line []byte) (forward []byte, payloadSize int, err error) {
	s := r.session
	r.lastLineWasErr = natswire.HasVerb(line, "-ERR")

	switch {
	case natswire.HasVerb(line, "PING"):
		r.pongSender.start(func() { s.sendOnLink(r.link, staticOps(pongLine)) }) // in the background, so that this reader never waits for a write
		return nil, 0, nil
	case natswire.HasVerb(line, "PONG") && r.link.countPong(): // the PONG answers the proxy's PING
		return nil, 0, nil
	case r.extraOKs > 0 && natswire.HasVerb(line, "+OK"): // a +OK for one of the proxy's own operations
		r.extraOKs--
		return nil, 0, nil
	}

	forward, payloadSize, err = s.filter.filterLine(line)

	// Intercept the response to a request whose replica count the proxy has adjusted. Copy line, because reading the
	// payload can overwrite it.
	if payloadSize > 0 && s.raiser != nil && s.raiser.isAwaitedResponse(line) {
		return r.filterResponse(slices.Clone(line), payloadSize)
	}
	return forward, payloadSize, err
}

// filterResponse handles the response to a JetStream request whose replica count the proxy may adjust. line is its MSG
// line, and size its payload size. It either forwards the response, or discards it and sends the node another form of
// the request.
func (r *linkReader) filterResponse(line []byte, size int) (forward []byte, payloadSize int, err error) {
	var apiErr *apiError
	if size <= maxLineSize { // an error response is never larger
		data, err := r.link.in.Peek(size)
		if err != nil {
			return nil, 0, err
		}
		apiErr = parseAPIError(data)
	}

	isHidden, operations := r.session.raiser.handleResponse(line, apiErr)
	if !isHidden {
		return line, size, nil
	}

	// On a verbose connection, the node answers each of these operations with a +OK that the client must not get.
	if r.session.options.Verbose {
		r.extraOKs += len(operations)
	}

	// Send in the background, because this reader must not wait for a write to the node.
	go r.session.sendOnLink(r.link, staticOps(slices.Concat(operations...)))
	_, err = r.link.in.Discard(size)
	return nil, 0, err
}
