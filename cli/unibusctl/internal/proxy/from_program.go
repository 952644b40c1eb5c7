package proxy

import (
	"bytes"
	"io"
	"time"

	"unibus.internal/internal/natsd/natswire"
)

// consumerDelay is how long after a node has crashed the cluster may still place a new consumer on it. nats.go
// recreates its ordered consumers when it reconnects, and one that lands on the crashed node stays silent until the
// node returns.
const consumerDelay = 3 * time.Second

// filterFromClient handles one protocol line that a client sends through the proxy. It returns what to forward to the
// node (nil for nothing), and the size of the payload that follows. Most lines pass unchanged. JetStream requests that
// create or update streams or consumers are intercepted, so that the proxy can adjust or delay them. It also checks each
// message's header.
func (s *session) filterFromClient(line []byte) (forward []byte, payloadSize int, err error) {
	forward, payloadSize, err = validateClientLine(line)
	if err != nil || natswire.HasVerb(line, "PONG") { // a PONG is for the proxy, which is the only one to ping the client
		return nil, 0, err
	}

	// Count the operation, and whether it is a PING. The node's PONG then shows how many operations it has processed.
	s.link.countOperation(natswire.HasVerb(line, "PING") /* isPing */)

	s.subscriptions.track(line)

	switch {
	case payloadSize > 0: // a PUB or HPUB, which may be a JetStream request
		req, ok := parseRequest(line, payloadSize)
		if !s.hasSubscribed.Load() {
			req.reply = "" // the client couldn't receive a response
		}
		if ok && s.shouldIntercept(req, payloadSize) {
			forward, err = s.interceptRequest(req, payloadSize)
			return forward, 0, err // the payload has been read
		}
		if natswire.HasVerb(line, "HPUB") {
			return s.filterLastMsgID(line, payloadSize)
		}
	case natswire.HasVerb(line, "SUB"):
		s.hasSubscribed.Store(true)
	case natswire.HasVerb(line, "UNSUB") && s.replicaRaiser != nil:
		// Some libraries send "UNSUB sid 1", to end a subscription after one response. If the proxy discards that
		// response to retry the request with another replica count, it must subscribe again. So take note.
		s.replicaRaiser.noteUnsubscribe(line)
	}
	return forward, payloadSize, nil
}

// shouldIntercept reports whether the proxy reads a request in full before forwarding it. A proxy that raises
// replicas reads every request for a stream, because any of them could leave it with one replica.
func (s *session) shouldIntercept(req request, payloadSize int) bool {
	return (!req.isForConsumer && s.replicaRaiser != nil) || (req.reply != "" && payloadSize <= maxRequestSize)
}

// interceptRequest reads the payload of a client's JetStream request to create or update a stream or consumer. It
// returns the complete PUB operation to forward to the node. If the proxy is set to raise replica counts, the request
// is rewritten accordingly. The result is nil if the operation has been scheduled for later instead.
func (s *session) interceptRequest(req request, payloadSize int) (operation []byte, err error) {
	// The whole payload is held in memory, so limit its size. Only stream settings can reach this limit, because other
	// large requests aren't intercepted.
	if payloadSize > maxStreamRequestSize {
		return nil, errLargeStream
	}

	req.payload = make([]byte, payloadSize)
	if _, err := io.ReadFull(s.in, req.payload); err != nil {
		return nil, err
	}
	if !bytes.HasSuffix(req.payload, []byte("\r\n")) {
		return nil, errNotNATS
	}

	if s.replicaRaiser != nil {
		operation = s.replicaRaiser.rewrite(req)
	} else {
		operation = req.formatWith(req.body())
	}

	// Just after a node has crashed, JetStream could still place a new consumer on it. In that case, the request is
	// sent a little later.
	if req.isForConsumer && s.scheduleIfNodeJustFailed(operation) {
		return nil, nil
	}
	return operation, nil
}

// scheduleIfNodeJustFailed postpones a consumer request if a node may have crashed within the last consumerDelay, so that
// the consumer isn't placed on that node. It reports whether it did. The client's later operations are not held back.
func (s *session) scheduleIfNodeJustFailed(operation []byte) bool {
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
