package replica

import (
	"maps"
	"slices"
	"strconv"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus/stream"
)

// The payloads of a room cross the link once: one replica sends them, and the others only their headers. From the first message for
// which that is not enough, all replicas send them.

// sharePayload completes the headers that replicas have sent of message seq with the payload from another. It reports false if
// none has sent a payload that fits them all.
func (r *replicaReader) sharePayload(seq uint64) bool {
	whole := r.payloadSource()
	if whole == nil || !whole.isAt(seq) {
		return false
	}
	headers := withoutPayload(whole.head)
	for _, src := range r.sources {
		if !src.headersOnly || !src.isAt(seq) {
			continue
		}
		if !sameMessage(src.head, headers) {
			return false
		}
		src.head.Header = whole.head.Header
		src.head.Data = whole.head.Data
	}
	return true
}

// payloadSource returns an open replica that sends payloads, or nil.
func (r *replicaReader) payloadSource() *replicaSource {
	for _, src := range r.sources {
		if !src.headersOnly {
			return src
		}
	}
	return nil
}

// withoutPayload returns m as a consumer of headers delivers it.
func withoutPayload(m stream.Message) stream.Message {
	header := nats.Header{}
	maps.Copy(header, m.Header)
	header[nats.MsgSize] = append(slices.Clone(header[nats.MsgSize]), strconv.Itoa(len(m.Data)))
	m.Header = header
	m.Data = nil
	return m
}
