package rescue

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/stream"
)

// copyOf returns a copy of a stream with these subjects, which begins at sequence
// first.
func copyOf(first uint64, subjects ...string) Copy {
	return func(each func(stream.Record) error) error {
		for i, s := range subjects {
			if err := each(stream.Record{Key: s, Revision: first + uint64(i), At: time.Unix(1, 0), Value: []byte{byte(i)}}); err != nil {
				return err
			}
		}
		return nil
	}
}

// For a bucket the repair keeps the newest record of each key, with new revisions. For
// the audit it keeps every message at its old sequence. It refuses the copy of another
// stream.
func TestSelectMessages(t *testing.T) {
	users, audit := "$KV.UNIBUS_users.", "unibus.audit."
	for _, c := range []struct {
		stream string
		from   Copy
		keep   []uint64
		first  uint64
		fails  bool
	}{
		{stream: "KV_UNIBUS_users", from: copyOf(7, users+"a", users+"b", users+"_barrier.x.1", users+"a",
			users+"_barrier.x.1"), keep: []uint64{8, 10}, first: 12},
		{stream: "KV_UNIBUS_users", from: copyOf(1), first: 1},
		{stream: stream.Audit, from: copyOf(3, audit+"n1", audit+"_barrier.probe.ops", audit+"n1"), keep: []uint64{3, 4, 5}, first: 3},
		{stream: stream.Audit, from: copyOf(1), first: 1},
		{stream: "KV_UNIBUS_users", from: copyOf(1, users+"a", "$KV.UNIBUS_handles.ops"), fails: true},
		{stream: "KV_UNIBUS_users", from: func(each func(stream.Record) error) error {
			for range 2 {
				if err := each(stream.Record{Key: users + "a", Revision: 5}); err != nil {
					return err
				}
			}
			return nil
		}, fails: true},
	} {
		keep, first, err := selectMessages(c.stream, c.from)
		if c.fails {
			if bus.CodeOf(err) != bus.Invalid {
				t.Errorf("%s: kept %v, %v", c.stream, keep, err)
			}
			continue
		}
		var got []uint64
		for seq := range keep {
			got = append(got, seq)
		}
		slices.Sort(got)
		if err != nil || first != c.first || fmt.Sprint(got) != fmt.Sprint(c.keep) {
			t.Errorf("%s: kept %v from %d on (%v), want %v from %d on", c.stream, got, first, err, c.keep, c.first)
		}
	}
}

// A stream that a restart may fix is not deleted: the leader of a frozen stream must have restarted after the last
// write.
func TestRestartFirst(t *testing.T) {
	up := func(n1, n2, n3 time.Duration) map[string]time.Duration {
		return map[string]time.Duration{"n1": n1, "n2": n2, "n3": n3}
	}
	const day = 24 * time.Hour
	for name, c := range map[string]struct {
		leader string
		up     map[string]time.Duration
		since  time.Duration
		want   string
	}{
		"two were killed, the third leads":  {"n3", up(time.Minute, time.Minute, day), 2 * time.Minute, "n3"},
		"it was restarted":                  {"n3", up(5*time.Minute, 5*time.Minute, time.Minute), 6 * time.Minute, ""},
		"it ran at the last write":          {"n1", up(10*time.Minute, day, day), 6 * time.Minute, "n1"},
		"another leads now":                 {"n2", up(day, day, time.Minute), 6 * time.Minute, "n2"},
		"no leader: all have to be tried":   {"", up(time.Minute, day, day), time.Hour, "n2"},
		"no leader, and all were restarted": {"", up(time.Minute, time.Minute, time.Minute), time.Hour, ""},
	} {
		if got := pickNodeWithUptime(c.leader, c.up, c.since); got != c.want {
			t.Errorf("%s: %q, want %q", name, got, c.want)
		}
	}
}

// A lost stream without a backup is recreated empty, starting above all its old revisions.
func TestEmptyCopyStartsAboveOldRevisions(t *testing.T) {
	for _, name := range []string{stream.Name(stream.Users), stream.Audit} {
		keep, first, err := selectMessages(name, EmptyCopy(name, time.UnixMilli(1_800_000_000_000)))
		if err != nil || first < 1_800_000_000_000 || len(keep) > 1 {
			t.Errorf("%s: begins at %d with %v, %v", name, first, keep, err)
		}
	}
}

// Only a frozen stream may be deleted.
func TestRepairable(t *testing.T) {
	for state, want := range map[StreamState]bus.Code{StreamFrozen: "", StreamWritable: bus.Conflict, StreamMissing: bus.NotFound} {
		if err := state.Repairable("KV_UNIBUS_users"); bus.CodeOf(err) != want {
			t.Errorf("%s: %v, want %q", state, err, want)
		}
	}
}

// StreamNameOf accepts the full name, the name of the bucket, and its last word.
func TestStreamNameOf(t *testing.T) {
	for word, want := range map[string]string{
		"users": "KV_UNIBUS_users", "UNIBUS_users": "KV_UNIBUS_users", "KV_UNIBUS_users": "KV_UNIBUS_users",
		"audit": "UNIBUS_AUDIT", "UNIBUS_AUDIT": "UNIBUS_AUDIT", "room_keys": "KV_UNIBUS_room_keys", "user": "", "": "",
	} {
		if got, err := StreamNameOf(word); got != want || (err == nil) != (want != "") {
			t.Errorf("%q: %q, %v", word, got, err)
		}
	}
}
