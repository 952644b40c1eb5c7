package proxy

import (
	"bytes"
	"io"
	"time"

	"unibus.internal/internal/natswire"
)

// consumerDelay is how long after its crash the cluster may still place a new consumer on a node. nats.go creates its ordered
// consumers anew at a reconnect, and one that lands there stays silent until the node returns.
const consumerDelay = 3 * time.Second

// filterProgram is the lineFilter for what a program sends.
func (s *session) filterProgram(line []byte) (passed []byte, payload int, err error) {
	passed, payload, err = filterProgramLine(line)
	if err != nil || natswire.HasVerb(line, "PONG") { // only the proxy pings a program
		return nil, 0, err
	}
	s.link.countOperation(natswire.HasVerb(line, "PING"))
	switch {
	case payload > 0:
		call, ok := parseRequest(line, payload)
		if !s.hasSubscribed.Load() {
			call.reply = ""
		}
		if ok && s.inspects(call, payload) {
			passed, err = s.takeRequest(call, payload)
			return passed, 0, err
		}
	case natswire.HasVerb(line, "SUB"):
		s.hasSubscribed.Store(true)
	case natswire.HasVerb(line, "UNSUB") && s.raiser != nil:
		s.raiser.noteUnsubscribe(line)
	}
	return passed, payload, nil
}

// inspects reports whether the proxy reads a request before passing it on. Any update could change the replica count of an interest
// stream, so a proxy that raises replicas reads them all.
func (s *session) inspects(call request, payloadSize int) bool {
	return (call.isUpdate && s.raiser != nil) || (call.reply != "" && payloadSize <= maxRequestSize)
}

// takeRequest reads the payload of a request, and returns what the node gets at once.
func (s *session) takeRequest(call request, payloadSize int) (operation []byte, err error) {
	if payloadSize > maxUpdateSize {
		return nil, errLargeUpdate
	}
	call.payload = make([]byte, payloadSize)
	if _, err := io.ReadFull(s.in, call.payload); err != nil {
		return nil, err
	}
	if !bytes.HasSuffix(call.payload, []byte("\r\n")) {
		return nil, errNotNATS
	}
	if s.raiser != nil {
		operation = s.raiser.rewrite(call)
	} else {
		operation = call.formatWith(call.body())
	}
	if call.isForConsumer && s.delayAfterBreak(operation) {
		return nil, nil
	}
	return operation, nil
}

// delayAfterBreak reports whether it will send an operation later. The program's other operations overtake it.
func (s *session) delayAfterBreak(operation []byte) bool {
	brokeAt := s.proxy.brokeAt.Load()
	if brokeAt == nil || time.Since(*brokeAt) >= consumerDelay || s.delayedBytes.Load() >= maxHeldBytes {
		return false
	}
	s.delayedBytes.Add(int64(len(operation)))
	time.AfterFunc(consumerDelay-time.Since(*brokeAt), func() {
		s.toNode.insert(fixed(operation))
		s.delayedBytes.Add(-int64(len(operation)))
	})
	return true
}
