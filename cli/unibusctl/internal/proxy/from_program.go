package proxy

import (
	"bytes"
	"io"
	"time"

	"unibus.internal/internal/natswire"
)

// consumerDelay is how long after a node has crashed the cluster may still place a new consumer on it. nats.go
// recreates its ordered consumers when it reconnects, and one that lands on the crashed node stays silent until the
// node returns.
const consumerDelay = 3 * time.Second

// filterFromClient is the lineFilter for a client's protocol lines. It returns what to forward to the node, and the
// size of the payload that follows. It also tracks subscriptions, and intercepts requests that declare streams or
// consumers.
func (s *session) filterFromClient(line []byte) (forward []byte, payloadSize int, err error) {
	forward, payloadSize, err = filterClientLine(line)
	if err != nil || natswire.HasVerb(line, "PONG") { // a PONG is for the proxy, which is the only one to ping the client
		return nil, 0, err
	}
	s.link.countOperation(natswire.HasVerb(line, "PING")) // tracks which operations a later PONG will confirm

	switch {
	case payloadSize > 0:
		req, ok := parseRequest(line, payloadSize)
		if !s.hasSubscribed.Load() {
			req.reply = "" // the client couldn't receive a response
		}
		if ok && s.shouldIntercept(req, payloadSize) {
			forward, err = s.interceptRequest(req, payloadSize)
			return forward, 0, err // the payload has been read
		}
	case natswire.HasVerb(line, "SUB"):
		s.hasSubscribed.Store(true)
	case natswire.HasVerb(line, "UNSUB") && s.raiser != nil: // a hidden response may use up an auto-unsubscribing subscription
		s.raiser.noteUnsubscribe(line)
	}
	return forward, payloadSize, nil
}

// shouldIntercept reports whether the proxy reads a request in full before forwarding it. Any update could change the
// replica count of an interest stream, so a proxy that raises replicas reads all updates.
func (s *session) shouldIntercept(req request, payloadSize int) bool {
	return (req.isUpdate && s.raiser != nil) || (req.reply != "" && payloadSize <= maxRequestSize)
}

// interceptRequest reads the payload of a client's stream or consumer request, and returns the complete operation to
// forward, with its replica count adjusted if that is enabled. It returns nil if the operation will be sent later.
func (s *session) interceptRequest(req request, payloadSize int) (operation []byte, err error) {
	if payloadSize > maxUpdateSize { // only a stream update is intercepted at such a size
		return nil, errLargeUpdate
	}

	req.payload = make([]byte, payloadSize)
	if _, err := io.ReadFull(s.in, req.payload); err != nil {
		return nil, err
	}
	if !bytes.HasSuffix(req.payload, []byte("\r\n")) {
		return nil, errNotNATS
	}

	if s.raiser != nil {
		operation = s.raiser.rewrite(req)
	} else {
		operation = req.formatWith(req.body())
	}

	if req.isForConsumer && s.delayAfterLinkBreak(operation) {
		return nil, nil
	}
	return operation, nil
}

// delayAfterLinkBreak postpones a consumer request if a node may have crashed within the last consumerDelay, so that
// the consumer isn't placed on that node. It reports whether it did. The client's later operations are not held back.
func (s *session) delayAfterLinkBreak(operation []byte) bool {
	lastBreak := s.proxy.lastLinkBreak.Load()
	if lastBreak == nil || time.Since(*lastBreak) >= consumerDelay || s.delayedBytes.Load() >= maxHeldBytes {
		return false
	}

	s.delayedBytes.Add(int64(len(operation)))
	time.AfterFunc(consumerDelay-time.Since(*lastBreak), func() {
		s.toNode.inject(staticOps(operation))
		s.delayedBytes.Add(-int64(len(operation)))
	})
	return true
}
