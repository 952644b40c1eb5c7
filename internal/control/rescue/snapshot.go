package rescue

import (
	"bytes"
	"cmp"
	"context"
	"maps"
	"math"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nuid"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/audit"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/natsd/replica"
	"unibus.internal/internal/natsd/stream"
)

// The parts of a snapshot, in their stored order. Invites and nonces are not
// included: otherwise a restore would make used or withdrawn ones valid again.
// Reusable invites are among the users, without their secrets.
const (
	PartUsers    = "users"
	PartRooms    = "rooms"
	PartMembers  = "members"
	PartHandles  = "handles"
	PartRoomKeys = "room_keys" // encrypted for the members; no server can open them
	PartAudit    = "audit"     // the newest block of every chain, as evidence; the log itself is no part of a snapshot
)

// bucketByPart maps a part to the bucket of its records.
var bucketByPart = map[string]string{
	PartUsers: stream.Users, PartRooms: stream.Rooms, PartMembers: stream.Members, PartHandles: stream.Handles,
	PartRoomKeys: stream.RoomKeys,
}

// Part is the section of a Snapshot with one kind of record, such as users or rooms. Its records are sorted by key.
type Part struct {
	Name    string
	Stream  string
	Created time.Time // creation time of the stream
	Records []stream.Record
}

// Snapshot is a copy of the control-plane records (account CTRL) at one point in time.
type Snapshot struct {
	At    time.Time    // when it was taken, by the clock of the process that took it
	Level stream.Level // the cluster's storage format level at that time
	Parts []Part
	// Differences lists the records that one replica had lost, but others still had.
	Differences []replica.Difference

	users *access.Table // see Users
}

// Part returns the part with that name, or nil.
func (s *Snapshot) Part(name string) *Part {
	i := slices.IndexFunc(s.Parts, func(p Part) bool { return p.Name == name })
	if i < 0 {
		return nil
	}
	return &s.Parts[i]
}

// TakeSnapshot returns a consistent and complete copy of the control-plane records, in one part for each kind of
// record. v, the local cache of those records, must be configured to keep them in raw form, and its connection must be
// allowed to write to the KV buckets.
//
// Users, rooms and members share one stream, so they reflect a single moment after the call began. Usernames and room
// keys are read afterwards, once a marker write has ensured that the read is current. These two parts may be newer than
// the rest, which is harmless: they include everything that the other parts refer to, and they grant nothing by
// themselves.
//
// Every part is compared with all replicas. If the replica that feeds v has lost a record, it is taken from another
// one.
//
// Without a quorum, TakeSnapshot returns a bus.Unavailable error.
func TakeSnapshot(ctx context.Context, v *lease.View) (*Snapshot, error) {
	viewSnapshot, err := v.Snapshot(ctx)
	if err != nil {
		return nil, err
	}

	// Read the newest blocks of the audit log concurrently with the records.
	auditHeads := Part{Name: PartAudit, Stream: stream.Audit}
	var auditErr error
	var wg sync.WaitGroup
	wg.Go(func() { auditHeads.Created, auditHeads.Records, auditErr = audit.Heads(ctx, v.Config().Conn) })
	snap, err := snapshotRecords(ctx, v.Config().Conn, viewSnapshot)
	wg.Wait()
	if err := cmp.Or(err, auditErr); err != nil {
		return nil, err
	}

	snap.Parts = append(snap.Parts, auditHeads)
	return snap, nil
}

// snapshotRecords builds a backup of the cluster's records, without the audit log. It has five parts, from three
// streams:
//   - Users, rooms and members share one stream. They start from viewSnapshot, a service's in-memory copy of that
//     stream.
//   - Usernames and room keys each have a stream of their own, which is read in full.
//
// All replicas of each stream are read, so that a record that one replica has lost is still included. The snapshot
// lists any differences between the replicas.
func snapshotRecords(ctx context.Context, nc *nats.Conn, viewSnapshot lease.Snapshot) (*Snapshot, error) {
	// Split the in-memory records into the first three parts.
	records := map[string][]stream.Record{} // by bucket
	for r := range viewSnapshot.Raw() {
		bucket, key := stream.Split(stream.Users, r.Key)
		r.Key = key
		records[bucket] = append(records[bucket], r)
	}

	var parts []Part
	for _, name := range []string{PartUsers, PartRooms, PartMembers} {
		parts = append(parts, Part{
			Name: name, Stream: stream.Name(stream.Users), Created: viewSnapshot.Created,
			Records: records[bucketByPart[name]],
		})
	}

	// Add the other two parts, and read the three streams concurrently. fillFromReplicas takes the parts of one stream,
	// and adds records to them in place. Each goroutine stores its results at the index of its first part.
	viewPartCount := len(parts)
	parts = append(parts, Part{Name: PartHandles}, Part{Name: PartRoomKeys})
	differences := make([][]replica.Difference, len(parts))
	errs := make([]error, len(parts))
	var wg sync.WaitGroup

	// The shared stream. Read only as far as viewSnapshot goes, so that the three parts reflect a single moment.
	wg.Go(func() {
		differences[0], errs[0] = fillFromReplicas(ctx, nc, viewSnapshot.LastSeq, parts[:viewPartCount])
	})

	// The usernames and the room keys, each as a slice of one part, up to the end of the stream.
	for i := viewPartCount; i < len(parts); i++ {
		wg.Go(func() {
			parts[i], errs[i] = newEmptyPart(ctx, nc, parts[i].Name)
			if errs[i] != nil {
				return
			}
			differences[i], errs[i] = fillFromReplicas(ctx, nc, math.MaxUint64, parts[i:i+1])
		})
	}
	wg.Wait()

	dropInviteSecrets(parts[0].Records) // parts[0] holds the users
	return &Snapshot{At: viewSnapshot.Now, Level: viewSnapshot.Level, Parts: parts, Differences: slices.Concat(differences...)},
		cmp.Or(errs...)
}

// fillFromReplicas adds to parts the newest version of each record, up to sequence maxSeq, that any replica of their
// stream has. This recovers records that one replica has lost. All parts must belong to the same stream. It sorts their
// records, and returns the differences between the replicas.
func fillFromReplicas(ctx context.Context, nc *nats.Conn, maxSeq uint64, parts []Part) ([]replica.Difference, error) {
	records := map[string]map[string]stream.Record{} // by bucket and key
	for _, p := range parts {
		byKey := map[string]stream.Record{}
		for _, r := range p.Records {
			byKey[r.Key] = r
		}
		records[bucketByPart[p.Name]] = byKey
	}

	streamName := parts[0].Stream
	streamBucket := strings.TrimPrefix(streamName, "KV_")
	comparison, err := replica.Read(ctx, nc, streamName, func(m stream.Message) error {
		r := m.Record(stream.Subject(streamBucket, "")) // strips the bucket's subject prefix from the key
		bucket := ""
		if m.Sequence > maxSeq || strings.HasPrefix(r.Key, stream.BarrierPrefix) { // barrier entries aren't records
			return nil
		}

		// Several logical buckets can share one KV stream, distinguished by a key prefix. Keep only the records of the
		// buckets in parts.
		bucket, r.Key = stream.Split(streamBucket, r.Key)
		if byKey, wanted := records[bucket]; wanted && r.Revision > byKey[r.Key].Revision {
			byKey[r.Key] = r
		}
		return nil
	})

	for i := range parts {
		parts[i].Records = slices.Collect(maps.Values(records[bucketByPart[parts[i].Name]]))
		sortRecords(parts[i].Records)
	}
	return comparison.Differences, err
}

// UnpurgedRooms returns the rooms whose data has not been purged, sorted by ID. It reads the stream directly, so it needs
// no lease.View. It omits unreadable records.
func UnpurgedRooms(ctx context.Context, nc *nats.Conn) ([]bus.Room, error) {
	rooms := map[string]stream.Record{}
	err := replica.ReadLastPerSubject(ctx, nc, stream.Name(stream.Users), stream.Subject(stream.Rooms, ">"), func(m stream.Message) error {
		if r := m.Record(stream.Subject(stream.Rooms, "")); r.Revision > rooms[r.Key].Revision {
			rooms[r.Key] = r
		}
		return nil
	})

	p := Part{Name: PartRooms, Records: slices.Collect(maps.Values(rooms))}
	sortRecords(p.Records)
	return (&Snapshot{Parts: []Part{p}}).UnpurgedRooms(), err
}

func sortRecords(rs []stream.Record) {
	slices.SortFunc(rs, func(a, b stream.Record) int { return cmp.Compare(a.Key, b.Key) })
}

// syncKeyPrefix is the key prefix of the markers that newEmptyPart writes. It starts with stream.BarrierPrefix, so that
// no reader mistakes them for records.
const syncKeyPrefix = stream.BarrierPrefix + "backup."

// newEmptyPart returns a Part without records for a bucket that isn't cached in a lease.View. It first writes a marker
// to the bucket, which ensures that later reads from the leader are at least that recent.
func newEmptyPart(ctx context.Context, nc *nats.Conn, part string) (Part, error) {
	bucket := bucketByPart[part]
	fail := func(err error) (Part, error) {
		return Part{}, bus.E(bus.Unavailable, "read %s: %w", bucket, err).WithHint("unibusctl cluster status")
	}

	js := stream.JetStream(nc)
	bucketStream, err := js.Stream(ctx, stream.Name(bucket))
	if err != nil {
		return fail(err)
	}
	if err := stream.Check(bucketStream.CachedInfo().Config); err != nil {
		return Part{}, err
	}

	marker := nats.NewMsg(stream.Subject(bucket, syncKeyPrefix+nuid.Next()))
	marker.Header.Set("Nats-TTL", time.Minute.String())
	publishCtx, cancel := context.WithTimeout(ctx, stream.WriteTimeout)
	defer cancel()
	if _, err := js.PublishMsg(publishCtx, marker,
		jetstream.WithExpectStream(stream.Name(bucket)), jetstream.WithRetryAttempts(0)); err != nil {
		return fail(err)
	}
	return Part{Name: part, Stream: stream.Name(bucket), Created: bucketStream.CachedInfo().Created}, nil
}

// Check validates the snapshot, and returns the records that the services could not decode. Such records deny access for
// their keys, both before and after a restore. An error means that the snapshot itself is malformed.
func (s *Snapshot) Check() ([]access.UnreadableRecord, error) {
	var unreadable []access.UnreadableRecord
	seen := map[string]bool{}
	for _, part := range s.Parts {
		if seen[part.Name] {
			return nil, bus.E(bus.Invalid, "the snapshot has the part %s twice", part.Name)
		}
		seen[part.Name] = true

		bucket, hasBucket := bucketByPart[part.Name]
		for i, r := range part.Records {
			if i > 0 && part.Records[i-1].Key >= r.Key {
				return nil, bus.E(bus.Invalid, "the snapshot's part %s is not in order at %.80q", part.Name, r.Key)
			}
			if !hasBucket {
				continue // such as the audit part, which is never restored
			}
			if !isValidRecordKey(r.Key) {
				return nil, bus.E(bus.Invalid, "the snapshot's part %s has a record under the invalid key %.80q", part.Name, r.Key)
			}
			if err := checkReadable(part.Name, r); err != nil {
				bucket, key := stream.Join(bucket, r.Key)
				unreadable = append(unreadable, access.UnreadableRecord{Bucket: bucket, Key: key, Revision: r.Revision, Err: err})
			}
		}
	}

	// All parts except the audit log are required.
	for _, name := range []string{PartUsers, PartRooms, PartMembers, PartHandles, PartRoomKeys} {
		if !seen[name] {
			return nil, bus.E(bus.Invalid, "the snapshot has no part %s", name)
		}
	}
	return unreadable, nil
}

// isValidRecordKey reports whether key is acceptable as a record's key in a snapshot. It must not contain wildcards.
// Nor may it start with "_" like a barrier key, which a service would trust as confirmation that its data is current.
func isValidRecordKey(key string) bool {
	const maxKeyLength = 200
	if key == "" || len(key) > maxKeyLength || strings.HasPrefix(key, "_") {
		return false
	}

	for token := range strings.SplitSeq(key, ".") {
		if token == "" || strings.ContainsFunc(token, func(r rune) bool {
			isAlphanumeric := ('a' <= r && r <= 'z') || ('A' <= r && r <= 'Z') || ('0' <= r && r <= '9')
			return !isAlphanumeric && r != '-' && r != '_' && r != '='
		}) {
			return false
		}
	}
	return true
}

// checkReadable returns the error that a service would get when decoding record r of the given snapshot part, or nil.
// Room keys are opaque, so they are always readable.
func checkReadable(part string, r stream.Record) (err error) {
	switch part {
	case PartUsers:
		// This part also holds the single sign-on settings, reusable invites and token issuers.
		if r.Key == access.SSOKey {
			_, err = access.DecodeSSO(r)
			return err
		}
		if access.IsInviteKey(r.Key) {
			_, err = access.DecodeInvite(r)
			return err
		}
		if access.IsIssuerRecord(r.Key) {
			_, err = access.DecodeIssuer(r)
			return err
		}
		_, err = access.DecodeUser(r)
		return err
	case PartRooms:
		_, err = access.DecodeRoom(r)
	case PartMembers:
		_, err = access.DecodeMember(r)
	case PartHandles:
		_, err = change.DecodeReservation(r)
	}

	// A nil value marks a deleted record. It fails to decode, but is valid in every part except the users part, which
	// has returned above.
	if r.Value == nil {
		return nil
	}
	return err
}

// sameValue reports whether two records have the same value.
func sameValue(a, b stream.Record) bool {
	return (a.Value == nil) == (b.Value == nil) && bytes.Equal(a.Value, b.Value)
}

// isEquivalent reports whether the cluster's record live equals the snapshot's, ignoring changes that happen
// automatically: the expiry of a temporary membership, an archived room's purge and released space, an issuer's fetched
// keys, and login tokens and ownerships that a restore has withheld.
func isEquivalent(part string, live, saved stream.Record, now time.Time) bool {
	now = now.Add(stream.ClockTolerance) // a service's clock may be ahead
	switch {
	case sameValue(live, saved):
		return true
	case part == PartUsers:
		return differsOnlyInWithheldTokens(live, saved) || differsOnlyInFetchedKeys(live, saved) || isDemotedCopy(live, saved)
	case part == PartMembers:
		liveMember, err1 := access.DecodeMember(live)
		savedMember, err2 := access.DecodeMember(saved)
		return err1 == nil && err2 == nil && reflect.DeepEqual(liveMember.At(now), savedMember.At(now))
	case part == PartRooms:
		liveRoom, err1 := valueOrZero(access.DecodeRoom(live))
		savedRoom, err2 := valueOrZero(access.DecodeRoom(saved))
		return err1 == nil && err2 == nil && reflect.DeepEqual(normalizeRoom(liveRoom, now), normalizeRoom(savedRoom, now))
	}
	return false
}

// normalizeRoom prepares a room record for comparison. It clears the reserved space (Holds), and sets Purged if the
// automatic purge is due at now.
func normalizeRoom(r bus.Room, now time.Time) bus.Room {
	if at := r.PurgeAt(); at != nil && !now.Before(*at) {
		r.Purged = true
	}
	r.Holds = 0
	return r
}

// KeysToRevoke returns the keys in the snapshot that revoking user would cover, as RevokePerson does. A person can have
// several keys, because of key rotation. user is a username, hex key or nkey. It returns a bus.NotFound error if the
// snapshot has no such user.
func (s *Snapshot) KeysToRevoke(user string) ([]bus.UserKey, error) {
	state := s.Users()
	lineage, err := state.Lineage(user)
	if err != nil {
		return nil, bus.E(bus.NotFound, "the backup has no user %.70q", user)
	}
	return append(state.RelatedKeys(lineage), lineage.Last), nil // Last is the newest key that the revocation covers
}

// Users returns an access.State that contains only the snapshot's users, as of the snapshot's time. Only the first call
// decodes their records, so those must not change afterwards. It isn't safe for concurrent use.
func (s *Snapshot) Users() access.State {
	if s.users == nil {
		s.users = access.NewTable(access.Keep{})
		for _, r := range s.Part(PartUsers).Records {
			s.users.Put(r)
		}
	}
	return s.users.At(s.At, s.Level)
}

// ReadableAt returns a bus.Conflict error if the snapshot's storage format level is higher than level. Some services of
// a cluster at that level might not be able to read its records.
func (s *Snapshot) ReadableAt(level stream.Level) error {
	if s.Level > level {
		return bus.E(bus.Conflict, "the backup has records of level %d (its storage format version), but this cluster is only at level %d",
			s.Level, level).
			WithHint("unibusctl cluster rollout finish")
	}
	return nil
}
