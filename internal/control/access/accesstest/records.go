// Package accesstest builds user, room and membership records for use as test fixtures.
//
// This package is for server code only. Applications should use [unibus.internal/bus/client].
package accesstest

import (
	"encoding/json"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
)

// Records are the in-memory records of a cluster, with a clock that the test sets.
type Records struct {
	*access.Table
	T     time.Time
	Level stream.Level
}

// New returns empty Records, at a fixed time.
func New(*testing.T) *Records {
	return &Records{
		access.NewTable(access.Keep{EncryptionKeys: true}), time.Date(2026, 11, 23, 12, 0, 0, 0, time.UTC),
		stream.NewestLevel,
	}
}

// State returns a snapshot of the records, evaluated at time r.T.
func (r *Records) State() access.State { return r.At(r.T, r.Level) }

// Put stores a record with the timestamp r.T. States returned earlier are not affected.
func (r *Records) Put(revision uint64, key string, value []byte) {
	r.Table = r.Clone()
	r.Table.Put(stream.Record{Key: key, Revision: revision, At: r.T, Value: value})
}

// Key generates a new user key.
func Key(*testing.T) bus.UserKey { return record.RandomPublicKey() }

// Encode returns the JSON text of a record.
func Encode(t *testing.T, v any) []byte {
	t.Helper()
	b, err := json.Marshal(v)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// User returns the record of an active, non-admin user with key k and username h.
func User(k bus.UserKey, h bus.Handle) record.User {
	return record.User{V: 1, Key: k, Handle: h, Role: bus.Member, Status: bus.Active}
}
