package assignments

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/klauspost/compress/s2"
)

// This file follows applyMetaSnapshot and applyMetaEntries in nats-server's jetstream_cluster.go.

// The operations in the metadata log.
const (
	assignStreamOp             = 0
	assignConsumerOp           = 1
	removeStreamOp             = 2
	removeConsumerOp           = 3
	assignCompressedConsumerOp = 9
	updateStreamOp             = 11
)

// assignment has the fields that stream and consumer assignments share.
type assignment struct {
	Client struct {
		Account string `json:"acc"`
		Service string `json:"svc"` // replaces Account if the request came through an import
	} `json:"client"`
	Created time.Time `json:"created"`
	Group   struct {
		Name string `json:"name"`
	} `json:"group"`
}

func (a assignment) account() string { return cmp.Or(a.Client.Service, a.Client.Account) }

type streamAssignment struct {
	assignment
	Config struct {
		Name string `json:"name"`
	} `json:"stream"`
	Consumers []consumerAssignment `json:"Consumers"` // only in a snapshot
}

func (a streamAssignment) fullName() string { return a.account() + "/" + a.Config.Name }

type consumerAssignment struct {
	assignment
	Name   string          `json:"name"`
	Stream string          `json:"stream"` // may be empty in a snapshot
	Config json.RawMessage `json:"consumer"`
}

type replayedStream struct {
	span      Span
	consumers map[string]replayedConsumer
}

type replayedConsumer struct {
	span    Span
	group   string
	created time.Time
}

// Replay works out a server's assignments from its metadata snapshot and the log entries after it.
type Replay struct {
	first, last uint64
	streams     map[string]*replayedStream // by ACCOUNT/STREAM
	ended       []Span
}

// NewReplay starts from the data of the snapshot at index. Both are zero if the server has no snapshot.
func NewReplay(index uint64, snapshot []byte) (*Replay, error) {
	r := &Replay{first: index, last: index, streams: map[string]*replayedStream{}}
	if len(snapshot) == 0 {
		return r, nil
	}

	data, err := s2.Decode(nil, snapshot)
	if err != nil {
		return nil, fmt.Errorf("decompress the metadata snapshot: %w", err)
	}
	var streams []streamAssignment
	if err := json.Unmarshal(data, &streams); err != nil {
		return nil, fmt.Errorf("decode the metadata snapshot: %w", err)
	}

	for _, stream := range streams {
		r.assignStream(stream)
		for _, consumer := range stream.Consumers {
			r.assignConsumer(r.streams[stream.fullName()], consumer)
		}
	}
	return r, nil
}

// Last returns the index of the newest entry.
func (r *Replay) Last() uint64 { return r.last }

// NextEntry begins the entry after Last. An entry may have no operations.
func (r *Replay) NextEntry() { r.last++ }

// Apply applies one operation of the newest entry. After an error, the Replay must not be used.
func (r *Replay) Apply(op byte, data []byte) error {
	switch op {
	case assignStreamOp, updateStreamOp, removeStreamOp:
		return r.applyToStream(op, data)
	case assignConsumerOp, removeConsumerOp:
		return r.applyToConsumer(op, data)
	case assignCompressedConsumerOp:
		plain, err := io.ReadAll(s2.NewReader(bytes.NewReader(data)))
		if err != nil {
			return err
		}
		return r.applyToConsumer(assignConsumerOp, plain)
	}
	return fmt.Errorf("unknown operation %d", op)
}

func (r *Replay) applyToStream(op byte, data []byte) error {
	var change streamAssignment
	if err := json.Unmarshal(data, &change); err != nil {
		return err
	}

	stream := r.streams[change.fullName()]
	switch {
	case stream == nil && op != assignStreamOp: // the stream has been deleted
	case op == removeStreamOp:
		r.end(stream.span)
		for _, consumer := range stream.consumers {
			r.end(consumer.span)
		}
		delete(r.streams, change.fullName())
	default:
		r.assignStream(change)
	}
	return nil
}

func (r *Replay) applyToConsumer(op byte, data []byte) error {
	var change consumerAssignment
	if err := json.Unmarshal(data, &change); err != nil {
		return err
	}

	stream := r.streams[change.account()+"/"+change.Stream]
	if stream == nil {
		return nil
	}
	if op == assignConsumerOp {
		r.assignConsumer(stream, change)
		return nil
	}

	// The server ignores a late removal of an earlier consumer with the same name.
	current, exists := stream.consumers[change.Name]
	hasSameCreation := !change.Created.IsZero() && change.Created.Equal(current.created)
	if exists && (change.Group.Name == current.group || hasSameCreation) {
		r.end(current.span)
		delete(stream.consumers, change.Name)
	}
	return nil
}

// assignStream adds a stream, or replaces it and keeps its consumers.
func (r *Replay) assignStream(a streamAssignment) {
	stream := r.streams[a.fullName()]
	if stream == nil {
		stream = &replayedStream{consumers: map[string]replayedConsumer{}}
		r.streams[a.fullName()] = stream
	} else {
		r.end(stream.span)
	}
	stream.span = r.begin(a.fullName(), a.Group.Name, nil /* settings */)
}

func (r *Replay) assignConsumer(stream *replayedStream, a consumerAssignment) {
	if previous, exists := stream.consumers[a.Name]; exists {
		r.end(previous.span)
	}
	span := r.begin(stream.span.Name+"/"+a.Name, a.Group.Name, a.Config)
	stream.consumers[a.Name] = replayedConsumer{span: span, group: a.Group.Name, created: a.Created}
}

// begin returns the span of an assignment that exists from the newest entry on. Every server stores the settings as
// the same bytes, which the leader has encoded.
func (r *Replay) begin(name, group string, settings []byte) Span {
	sum := sha256.Sum256(fmt.Appendf(nil, "%s\x00%s\x00%s", name, group, settings))
	return Span{ID: ID(binary.LittleEndian.Uint64(sum[:])), Name: name, From: r.last}
}

func (r *Replay) end(span Span) {
	span.Until = r.last
	r.ended = append(r.ended, span)
}

// HasConsumer reports whether a consumer is assigned at the newest entry.
func (r *Replay) HasConsumer(account, stream, consumer string) bool {
	s := r.streams[account+"/"+stream]
	if s == nil {
		return false
	}
	_, exists := s.consumers[consumer]
	return exists
}

// Listing returns the assignments at every index that has been replayed.
func (r *Replay) Listing() Listing {
	spans := slices.Clone(r.ended)
	for _, stream := range r.streams {
		spans = append(spans, stream.span)
		for _, consumer := range stream.consumers {
			spans = append(spans, consumer.span)
		}
	}
	return Listing{First: r.first, Last: r.last, Spans: spans}
}
