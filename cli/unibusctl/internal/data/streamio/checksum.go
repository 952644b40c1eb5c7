package streamio

import (
	"hash/maphash"

	"unibus.internal/internal/natsd/snapshot"
)

// checksum is a running hash of a sequence of messages. It is much faster than SHA-256, but can only be compared within
// one process. Its seed is random, so nobody can craft messages that collide.
type checksum struct {
	seed maphash.Seed
	sum  uint64
}

// add hashes m together with the previous sum, so that the result depends on the order of the messages.
func (c *checksum) add(m snapshot.Message) {
	type link struct {
		previousSum, seq, header, data uint64
		nanos                          int64
		subject                        string
	}
	c.sum = maphash.Comparable(c.seed, link{c.sum, m.Seq, maphash.Bytes(c.seed, m.Header), maphash.Bytes(c.seed, m.Data), m.Nanos, m.Subject})
}
