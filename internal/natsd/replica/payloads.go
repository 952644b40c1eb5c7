package replica

import (
	"maps"
	"slices"
	"strconv"

	"github.com/nats-io/nats.go"

	"unibus.internal/internal/natsd/stream"
)

// To save bandwidth, a room's payloads are transferred only once: one replica sends them, and the others send only
// headers. From the first message for which that isn't enough, all replicas send payloads.

// sharePayload completes message seq for the replicas that are read with headers only. Just one replica is read with
// payloads, and sharePayload copies the payload from there. It returns false if that replica doesn't have the message,
// or if another replica's headers don't match it.
func (r *replicaReader) sharePayload(seq uint64) bool {
	full := r.payloadSource()
	if full == nil || !full.isAt(seq) {
		return false
	}

	// A source's head is its next message.
	expected := withoutPayload(full.head)
	for _, src := range r.sources {
		if !src.headersOnly || !src.isAt(seq) {
			continue
		}
		if !sameMessage(src.head, expected) {
			return false
		}
		src.head.Header = full.head.Header
		src.head.Data = full.head.Data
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

// withoutPayload returns m as a headers-only consumer would deliver it.
func withoutPayload(m stream.Message) stream.Message {
	header := nats.Header{}
	maps.Copy(header, m.Header)
	header[nats.MsgSize] = append(slices.Clone(header[nats.MsgSize]), strconv.Itoa(len(m.Data)))
	m.Header = header
	m.Data = nil
	return m
}
