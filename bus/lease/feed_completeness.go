package lease

import (
	"context"
	"strings"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus/stream"
)

// countKeys returns the state of the stream, with a list of its barriers.
func countKeys(ctx context.Context, s jetstream.Stream) (*jetstream.StreamInfo, error) {
	return s.Info(ctx, jetstream.WithSubjectFilter(stream.Subject(stream.Users, stream.BarrierPrefix+">")))
}

// confirmLoss is lacksRecords, but fetches the stream state again before it blames the replica. The leader counts the keys a
// moment before it lists the barriers, and a barrier that expires in between looks like a lost record.
func (d *viewData) confirmLoss(before jetstream.StreamState, again func() (jetstream.StreamState, error)) bool {
	if !d.lacksRecords(before) || d.isOutdated() {
		return d.lacksRecords(before)
	}
	state, err := again()
	return err != nil || d.lacksRecords(state)
}

// lacksRecords reports whether the replica has lost records of these newly loaded data.
//
// The stream may have had more records before the load than were loaded. The server
// counts keys in memory, but does not deliver a record that is damaged on its disk. A
// record's key never disappears. Barriers do not count: a server that was killed brings
// back old ones that had made room for newer ones, and never lets them expire again.
// The state must list the barriers of the stream.
//
// If only the newest record of a key is lost, an older one takes its place, such as the
// one from before a revoke. No count shows that: see isOutdated.
func (d *viewData) lacksRecords(before jetstream.StreamState) bool {
	return uint64(d.Len()+len(before.Subjects)) < before.NumSubjects || d.isOutdated() //nolint:gosec // not negative
}

// denyMissingKeys marks as unreadable the keys that the stream leader lists but no replica delivers. It reports whether the leader
// returned that list.
func (d *viewData) denyMissingKeys(ctx context.Context, nc *nats.Conn) bool {
	ctx, cancel := context.WithTimeout(ctx, stream.APITimeout)
	defer cancel()
	subjects, err := stream.Subjects(ctx, nc, usersStream, stream.Subject(stream.Users, ">"))
	if err != nil {
		return false
	}
	for _, subject := range subjects {
		key := strings.TrimPrefix(subject, stream.Subject(stream.Users, ""))
		if !d.Has(key) && !strings.HasPrefix(key, stream.BarrierPrefix) {
			d.Deny(key, errUnreadableRecord)
		}
	}
	return true
}
