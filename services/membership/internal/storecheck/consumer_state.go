package storecheck

import (
	"encoding/binary"
	"errors"
	"maps"
	"path/filepath"
	"time"
)

// This file reads the formats in which nats-server keeps a consumer: store.go, consumer.go and jetstream_cluster.go.

// stateFile has the state of a consumer. It has no checksum, and the server reads it only when it starts.
const stateFile = "o.dat"

const (
	stateMagic   = 22
	stateVersion = 2
)

var errBadState = errors.New("it cannot be read")

// seqPair is a message by its two sequence numbers.
type seqPair struct{ consumer, stream uint64 }

// consumerState is a consumer's position, as its state file and its Raft snapshot have it.
type consumerState struct {
	ackFloor, delivered seqPair
	pending             map[uint64]uint64 // consumer sequence of each unacknowledged message
	redelivered         map[uint64]uint64 // how often each message was delivered again
}

func parseConsumerState(data []byte) (consumerState, error) {
	d := decoder{data: data}
	if d.u8() != stateMagic || d.u8() != stateVersion {
		return consumerState{}, errBadState
	}
	s := consumerState{pending: map[uint64]uint64{}, redelivered: map[uint64]uint64{}}
	s.ackFloor = seqPair{consumer: d.uvarint(), stream: d.uvarint()}
	s.delivered = seqPair{consumer: d.uvarint(), stream: d.uvarint()}
	count := d.uvarint()
	if count > 0 {
		d.varint() // base of the times
	}
	for ; count > 0 && !d.failed; count-- {
		seq := s.ackFloor.stream + d.uvarint()
		s.pending[seq] = s.ackFloor.consumer + d.uvarint()
		d.varint() // time
	}
	for count = d.uvarint(); count > 0 && !d.failed; count-- {
		seq := s.ackFloor.stream + d.uvarint()
		s.redelivered[seq] = d.uvarint()
	}
	if d.failed || len(d.data) > 0 {
		return consumerState{}, errBadState
	}
	return s, nil
}

// encodeStartState returns the state of a consumer that will deliver the messages after a sequence number.
func encodeStartState(after uint64) []byte {
	data := []byte{stateMagic, stateVersion}
	for _, n := range []uint64{0, after, 0, after, 0, 0} {
		data = binary.AppendUvarint(data, n)
	}
	return data
}

func (s consumerState) equal(other consumerState) bool {
	return s.ackFloor == other.ackFloor && s.delivered == other.delivered &&
		maps.Equal(s.pending, other.pending) && maps.Equal(s.redelivered, other.redelivered)
}

// oldestPending returns the lowest unacknowledged sequence number, or 0.
func (s consumerState) oldestPending() (oldest uint64) {
	for seq := range s.pending {
		if oldest == 0 || seq < oldest {
			oldest = seq
		}
	}
	return oldest
}

// consumerConfig is the meta.inf of a consumer.
type consumerConfig struct {
	Created       time.Time
	Durable       string `json:"durable_name"`
	DeliverPolicy string `json:"deliver_policy"`
	StartSeq      uint64 `json:"opt_start_seq"`
	Replicas      int    `json:"num_replicas"`
}

func readConsumerConfig(dir string) (c consumerConfig, err error) {
	return c, readJSON(filepath.Join(dir, "meta.inf"), &c)
}

// consumerHistory summarizes the entries in the Raft log of a consumer.
type consumerHistory struct {
	startSeq        uint64 // the first message that the consumer was to look at; 0 if no entry says so
	firstDelivery   uint64 // consumer sequence of the first delivery; 0 if there is none
	highestSeq      uint64 // the highest message that was delivered or passed over
	hasUnknownEntry bool   // an entry could not be understood
}

func (h *consumerHistory) add(r *record) {
	if !eachOperation(r, h.addOperation) {
		h.hasUnknownEntry = true
	}
}

func (h *consumerHistory) addOperation(op byte, data []byte) {
	const (
		deliveredOp     = 7
		ackOp           = 8
		skipOp          = 10
		addRequestOp    = 12
		removeRequestOp = 13
		resetOp         = 18
	)
	d := decoder{data: data}
	next := uint64(0)
	switch op {
	case deliveredOp:
		delivery := seqPair{consumer: d.uvarint(), stream: d.uvarint()}
		if h.firstDelivery == 0 {
			h.firstDelivery = delivery.consumer
		}
		next = delivery.stream
		h.highestSeq = max(h.highestSeq, delivery.stream)
	case skipOp, resetOp:
		next = max(d.u64(), 1)
		h.highestSeq = max(h.highestSeq, next-1)
	case ackOp, addRequestOp, removeRequestOp:
	default:
		h.hasUnknownEntry = true
	}
	if h.startSeq == 0 {
		h.startSeq = next
	}
	h.hasUnknownEntry = h.hasUnknownEntry || d.failed
}
