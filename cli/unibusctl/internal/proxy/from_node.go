package proxy

import (
	"slices"

	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/natsd/natswire"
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

// filterLine handles one protocol line that a node sends through the proxy. It returns what to forward to the client
// (nil for nothing), and the size of the payload that follows. It answers the node's PINGs itself, and drops the
// responses to the proxy's own operations.
func (r *linkReader) filterLine(line []byte) (forward []byte, payloadSize int, err error) {
	s := r.session
	r.lastLineWasErr = natswire.HasVerb(line, "-ERR") // if the connection closes next, this tells a deliberate close from a crash

	switch {
	case natswire.HasVerb(line, "PING"):
		// Send the PONG from another goroutine, so that this reader never waits for a write.
		r.pongSender.startUnlessRunning(func() { s.sendOnLink(r.link, staticOps(pongLine)) })
		return nil, 0, nil
	// recordPong counts every PONG, and returns true if this one answers the proxy's PING rather than the client's.
	case natswire.HasVerb(line, "PONG") && r.link.recordPong():
		return nil, 0, nil
	case r.extraOKs > 0 && natswire.HasVerb(line, "+OK"): // a +OK for one of the proxy's own operations
		r.extraOKs--
		return nil, 0, nil
	}

	forward, payloadSize, err = s.filter.filterLine(line)

	// The proxy can rewrite JetStream requests to ask for more replicas (replicaRaiser). The response to such a request
	// is intercepted, in case the request must be retried. Copy line, because reading the payload can overwrite it.
	if payloadSize > 0 && s.replicaRaiser != nil && s.replicaRaiser.isAwaitedResponse(line) {
		return r.filterResponse(slices.Clone(line), payloadSize)
	}
	return forward, payloadSize, err
}

// filterResponse handles the response to a JetStream request that the proxy has taken charge of, to adjust its replica
// count. For example, the proxy asked for three replicas where the client asked for one. If the proxy
// retries the request in another form, the client must not see the first error. Any other response is forwarded.
//
// line is the response's MSG line, and size its payload size. The results are the line to forward (nil for none), and
// the size of the payload still to be forwarded.
func (r *linkReader) filterResponse(line []byte, size int) (forward []byte, payloadSize int, err error) {
	// Look for an error in the payload, without consuming it.
	var apiErr *jsapi.Error
	if size <= maxLineSize { // an error response is never larger
		data, err := r.link.in.Peek(size)
		if err != nil {
			return nil, 0, err
		}
		apiErr = parseAPIError(data)
	}

	// retryOps are the NATS protocol operations, such as a PUB, that retry the request.
	shouldDiscard, retryOps := r.session.replicaRaiser.handleResponse(line, apiErr)
	if !shouldDiscard {
		return line, size, nil
	}

	// On a verbose connection, the node answers each of these operations with a +OK that the client must not get.
	if r.session.options.Verbose {
		r.extraOKs += len(retryOps)
	}

	// Send in the background, because this reader must not wait for a write to the node.
	go r.session.sendOnLink(r.link, staticOps(slices.Concat(retryOps...)))
	_, err = r.link.in.Discard(size)
	return nil, 0, err
}
