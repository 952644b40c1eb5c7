package lease

import (
	"context"
	"strings"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/internal/natsd/stream"
)

// countKeys fetches the stream's info, which includes the number of keys and the list of barrier subjects.
func countKeys(ctx context.Context, s jetstream.Stream) (*jetstream.StreamInfo, error) {
	return s.Info(ctx, jetstream.WithSubjectFilter(stream.Subject(stream.Users, stream.BarrierPrefix+">")))
}

// confirmLoss reports whether the replica from which d was loaded has lost records. before is the stream's state before
// the load. If the only evidence is that state's key count, confirmLoss calls fetchState and checks again. If that call
// fails, it assumes a loss.
func (d *viewData) confirmLoss(before jetstream.StreamState, fetchState func() (jetstream.StreamState, error)) bool {
	// Two cases are clear at once. In both, lacksRecords gives the answer.
	if !d.lacksRecords(before) || // nothing is missing, so return false
		d.lacksKnownRevision() { // d lacks a revision that a service has seen, so return true
		return d.lacksRecords(before)
	}

	// The key count can raise a false alarm. It includes barriers, which are short-lived keys that aren't records. The
	// leader counts the keys a moment before it lists the barriers, so a barrier that expires in between looks like a
	// lost record.
	state, err := fetchState()
	return err != nil || d.lacksRecords(state)
}

// lacksRecords reports whether records are missing from the newly loaded d. A server silently skips a record that is
// corrupt on its disk, but still counts its key. before is the stream's state before the load, requested with a subject
// filter for barriers (short-lived keys that aren't records).
//
// For example, if the server counts 100 keys and lists 3 barriers, d must have at least 97 records, since a record's
// key never disappears.
func (d *viewData) lacksRecords(before jetstream.StreamState) bool {
	// The barriers are counted from the server's list, and not from the load. After a crash, a server brings back old
	// barriers that had been replaced, and never expires them.
	return uint64(d.Len()+len(before.Subjects) /* barriers only */) < before.NumSubjects /* all keys */ ||
		d.lacksKnownRevision() // if just a key's newest record is lost, an older one reappears and the count still matches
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
