package proxy

import (
	"slices"

	"unibus.internal/internal/natswire"
)

// linkReader takes from a node's lines what is meant for the proxy, and leaves the rest to the session's nodeFilter. It never waits
// for a write to the node, which may itself wait for this reader.
type linkReader struct {
	session *session
	link    *link

	pong     task
	extraOKs int  // that a verbose connection will get for the proxy's operations
	hasError bool // the node's last line was -ERR
}

func (r *linkReader) filterLine(line []byte) (passed []byte, payload int, err error) {
	s := r.session
	r.hasError = natswire.HasVerb(line, "-ERR")
	switch {
	case natswire.HasVerb(line, "PING"):
		r.pong.start(func() { s.insertOn(r.link, fixed(pongLine)) })
		return nil, 0, nil
	case natswire.HasVerb(line, "PONG") && r.link.countPong():
		return nil, 0, nil
	case r.extraOKs > 0 && natswire.HasVerb(line, "+OK"):
		r.extraOKs--
		return nil, 0, nil
	}
	passed, payload, err = s.filter.filterLine(line)
	if payload > 0 && s.raiser != nil && s.raiser.awaits(line) {
		return r.filterResponse(slices.Clone(line), payload)
	}
	return passed, payload, err
}

func (r *linkReader) filterResponse(line []byte, size int) (passed []byte, payload int, err error) {
	var refused *refusal
	if size <= maxLineSize { // no refusal is longer
		data, err := r.link.in.Peek(size)
		if err != nil {
			return nil, 0, err
		}
		refused = parseRefusal(data)
	}
	isHidden, operations := r.session.raiser.judge(line, refused)
	if !isHidden {
		return line, size, nil
	}
	if r.session.options.Verbose {
		r.extraOKs += len(operations)
	}
	go r.session.insertOn(r.link, fixed(slices.Concat(operations...)))
	_, err = r.link.in.Discard(size)
	return nil, 0, err
}
