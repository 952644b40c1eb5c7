package stream

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
)

// TestVerify: Verify accepts each stream as defined. If one important setting differs,
// the error names it.
func TestVerify(t *testing.T) {
	for _, want := range Definitions() {
		if err := Verify(want, want); err != nil {
			t.Errorf("%s as defined: %v", want.Name, err)
		}
	}
	for field, change := range map[string]func(*jetstream.StreamConfig){
		"num_replicas":         func(s *jetstream.StreamConfig) { s.Replicas = 1 },
		"storage":              func(s *jetstream.StreamConfig) { s.Storage = jetstream.MemoryStorage },
		"subjects":             func(s *jetstream.StreamConfig) { s.Subjects = append(s.Subjects, "more") },
		"allow_direct":         func(s *jetstream.StreamConfig) { s.AllowDirect = true },
		"allow_rollup_hdrs":    func(s *jetstream.StreamConfig) { s.AllowRollup = true },
		"deny_delete":          func(s *jetstream.StreamConfig) { s.DenyDelete = false },
		"deny_purge":           func(s *jetstream.StreamConfig) { s.DenyPurge = false },
		"discard":              func(s *jetstream.StreamConfig) { s.Discard = jetstream.DiscardOld },
		"retention":            func(s *jetstream.StreamConfig) { s.Retention = jetstream.WorkQueuePolicy },
		"max_age":              func(s *jetstream.StreamConfig) { s.MaxAge = time.Hour },
		"max_msgs":             func(s *jetstream.StreamConfig) { s.MaxMsgs = 10 },
		"max_bytes":            func(s *jetstream.StreamConfig) { s.MaxBytes = -1 },
		"max_msgs_per_subject": func(s *jetstream.StreamConfig) { s.MaxMsgsPerSubject = 1 },
		"allow_msg_ttl":        func(s *jetstream.StreamConfig) { s.AllowMsgTTL = false },
		"sealed":               func(s *jetstream.StreamConfig) { s.Sealed = true },
		"mirror":               func(s *jetstream.StreamConfig) { s.Mirror = &jetstream.StreamSource{Name: "other"} },
		"sources":              func(s *jetstream.StreamConfig) { s.Sources = []*jetstream.StreamSource{{Name: "other"}} },
		"republish":            func(s *jetstream.StreamConfig) { s.RePublish = &jetstream.RePublish{Destination: "elsewhere"} },
		"duplicate_window":     func(s *jetstream.StreamConfig) { s.Duplicates = time.Second },
		"no_ack":               func(s *jetstream.StreamConfig) { s.NoAck = true },
		"subject_transform":    func(s *jetstream.StreamConfig) { s.SubjectTransform = &jetstream.SubjectTransformConfig{} },
	} {
		got := Definition(Name(Users))
		change(&got)
		if err := Verify(got, Definition(Name(Users))); bus.CodeOf(err) != bus.Conflict ||
			!strings.Contains(err.Error(), "KV_UNIBUS_users has "+field) {
			t.Errorf("%s: %v", field, err)
		}
	}
}

// TestIsConflict: only the server's error about a wrong sequence proves that nothing
// was stored.
func TestIsConflict(t *testing.T) {
	for err, want := range map[error]bool{
		&jetstream.APIError{ErrorCode: 10071}:                      true,
		&jetstream.APIError{ErrorCode: 10164}:                      true,
		&jetstream.APIError{ErrorCode: 10077}:                      false, // the stream is full
		&jetstream.APIError{ErrorCode: 10158}:                      false, // a repetition: the first may be stored
		nats.ErrTimeout:                                            false,
		errors.New("wrong last sequence"):                          false,
		fmt.Errorf("x: %w", &jetstream.APIError{ErrorCode: 10071}): true,
	} {
		if IsConflict(err) != want {
			t.Errorf("%v: %v", err, !want)
		}
	}
}

// TestMessageRecord: a message with an empty value is a record. Each kind of deletion
// marker gives a record without a value.
func TestMessageRecord(t *testing.T) {
	for _, c := range []struct {
		header  nats.Header
		deleted bool
	}{
		{nil, false},
		{nats.Header{"Nats-Expected-Last-Subject-Sequence": {"4"}}, false},
		{nats.Header{"KV-Operation": {"DEL"}}, true},
		{nats.Header{"KV-Operation": {"PURGE"}}, true},
		{nats.Header{"Nats-Marker-Reason": {"MaxAge"}}, true},
	} {
		m := Message{Subject: "$KV.UNIBUS_users.ab.cd", Sequence: 5, Header: c.header, Data: []byte{}}
		r := m.Record(Subject(Users, ""))
		if r.Key != "ab.cd" || r.Revision != 5 || r.Header != nil || (r.Value == nil) != c.deleted {
			t.Errorf("%v: %+v", c.header, r)
		}
	}
}
