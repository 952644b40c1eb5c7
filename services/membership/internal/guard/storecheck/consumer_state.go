package storecheck

import (
	"encoding/binary"
	"errors"
	"maps"
	"path/filepath"
	"time"
)

// This file parses the formats in which nats-server stores a consumer. See its store.go, consumer.go and
// jetstream_cluster.go.

// stateFile holds the state of a consumer. It has no checksum, and the server reads it only when it starts.
const stateFile = "o.dat"

const (
	stateMagic   = 22
	stateVersion = 2
)

var errBadState = errors.New("it cannot be read")

// seqPair identifies a delivered message by its consumer and stream sequence numbers.
type seqPair struct{ consumer, stream uint64 }

// consumerState is a consumer's position, as stored in its state file and its Raft snapshot.
type consumerState struct {
	ackFloor, delivered seqPair
	pending             map[uint64]uint64 // by stream sequence: the consumer sequence of each unacknowledged message
	redelivered         map[uint64]uint64 // by stream sequence: the number of redeliveries
}

// parseConsumerState decodes a consumer's state file or Raft snapshot. It returns errBadState if the data is malformed.
func parseConsumerState(data []byte) (consumerState, error) {
	d := decoder{data: data}
	if d.u8() != stateMagic || d.u8() != stateVersion {
		return consumerState{}, errBadState
	}

	state := consumerState{pending: map[uint64]uint64{}, redelivered: map[uint64]uint64{}}
	state.ackFloor = seqPair{consumer: d.uvarint(), stream: d.uvarint()}
	state.delivered = seqPair{consumer: d.uvarint(), stream: d.uvarint()}

	// The sequence numbers of pending and redelivered messages are stored relative to the ack floor.
	count := d.uvarint()
	if count > 0 {
		d.varint() // base of the times
	}
	for ; count > 0 && !d.failed; count-- {
		seq := state.ackFloor.stream + d.uvarint()
		state.pending[seq] = state.ackFloor.consumer + d.uvarint()
		d.varint() // time
	}

	for count = d.uvarint(); count > 0 && !d.failed; count-- {
		seq := state.ackFloor.stream + d.uvarint()
		state.redelivered[seq] = d.uvarint()
	}

	if d.failed || len(d.data) > 0 {
		return consumerState{}, errBadState
	}
	return state, nil
}

// encodeStartState returns the encoded state of a new consumer that starts after the given stream sequence number.
func encodeStartState(after uint64) []byte {
	data := []byte{stateMagic, stateVersion}

	// The fields are the ack floor and the delivered position (consumer and stream sequence each), then the numbers of
	// pending and redelivered messages.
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

// consumerConfig is the settings file (meta.inf) of a consumer.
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
	startSeq        uint64 // the stream sequence at which the consumer started; 0 if no entry says
	firstDelivery   uint64 // consumer sequence of the first delivery; 0 if there is none
	highestSeq      uint64 // the highest stream sequence that was delivered or passed over
	hasUnknownEntry bool   // an entry could not be understood
}

// add parses one Raft log record and adds its operations to the history.
func (h *consumerHistory) add(r *record) {
	if !eachOperation(r, h.addOperation) {
		h.hasUnknownEntry = true
	}
}

// addOperation adds one operation from a consumer's Raft log to the history. The op codes are those of nats-server.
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
	position := uint64(0) // the stream sequence that the operation delivers or moves to; 0 if it has none
	switch op {
	case deliveredOp:
		delivery := seqPair{consumer: d.uvarint(), stream: d.uvarint()}
		if h.firstDelivery == 0 {
			h.firstDelivery = delivery.consumer
		}
		position = delivery.stream
		h.highestSeq = max(h.highestSeq, delivery.stream)
	case skipOp, resetOp: // both name the next sequence to deliver
		position = max(d.u64(), 1)
		h.highestSeq = max(h.highestSeq, position-1)
	case ackOp, addRequestOp, removeRequestOp: // these don't move the consumer
	default:
		h.hasUnknownEntry = true
	}

	if h.startSeq == 0 {
		h.startSeq = position
	}
	h.hasUnknownEntry = h.hasUnknownEntry || d.failed
}
