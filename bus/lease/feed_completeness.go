package lease

import (
	"context"
	"strings"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus/stream"
)

// countKeys fetches the stream's info, which includes the number of keys and the list of barrier subjects.
func countKeys(ctx context.Context, s jetstream.Stream) (*jetstream.StreamInfo, error) {
	return s.Info(ctx, jetstream.WithSubjectFilter(stream.Subject(stream.Users, stream.BarrierPrefix+">")))
}

// confirmLoss reports whether the replica from which d was loaded has lost records. before is the stream's state before
// the load, and fetchState gets the current one. If fetchState fails, a suspected loss counts as confirmed.
func (d *viewData) confirmLoss(before jetstream.StreamState, fetchState func() (jetstream.StreamState, error)) bool {
	// No second check is needed if nothing is missing, or if d lacks a revision that another service has seen, which is
	// proof.
	if !d.lacksRecords(before) || d.isOutdated() {
		return d.lacksRecords(before)
	}

	// Only the key count suggests a loss, so check again with a fresh state. The count includes barriers, which are
	// short-lived keys that aren't records. The leader counts the keys a moment before it lists the barriers, so a
	// barrier that expires in between looks like a lost record.
	state, err := fetchState()
	return err != nil || d.lacksRecords(state)
}

// lacksRecords reports whether records are missing from the newly loaded d, which means that the replica has lost them.
// before is the stream's state before the load. Its Subjects must list only the barriers: short-lived keys that
// services write to confirm that they are up to date.
//
// The server counts keys in memory, but doesn't deliver a record that is corrupt on its disk. A record's key never
// disappears, so the loaded records plus the barriers must reach the server's count. The barriers are taken from the
// server's list and not from the load, because a server that was killed brings back old barriers that newer ones had
// replaced, and never expires them again.
//
// If only the newest record of a key is lost, an older one reappears, such as the one from before a revocation. The
// count doesn't show that, but isOutdated does.
func (d *viewData) lacksRecords(before jetstream.StreamState) bool {
	return uint64(d.Len()+len(before.Subjects)) < before.NumSubjects || d.isOutdated()
}

// denyMissingKeys marks as unreadable the keys that the stream leader lists but that d lacks, because no replica
// delivers them. Access is then denied for those keys. It returns false if the leader didn't return the list.
func (d *viewData) denyMissingKeys(ctx context.Context, nc *nats.Conn) bool {
	ctx, cancel := context.WithTimeout(ctx, stream.APITimeout)
	defer cancel()
	subjects, err := stream.Subjects(ctx, nc, usersStream, stream.Subject(stream.Users, ">"))
	if err != nil {
		return false
	}

	for _, subject := range subjects {
		key := strings.TrimPrefix(subject, stream.Subject(stream.Users, ""))

		// Skip the barrier keys. They aren't records: services write and read them back only to confirm that they are
		// up to date.
		if !d.Has(key) && !strings.HasPrefix(key, stream.BarrierPrefix) {
			d.Deny(key, errUnreadableRecord)
		}
	}
	return true
}
