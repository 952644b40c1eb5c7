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
	"unibus.internal/bus/access"
	"unibus.internal/bus/audit"
	"unibus.internal/bus/change"
	"unibus.internal/bus/lease"
	"unibus.internal/bus/replica"
	"unibus.internal/bus/stream"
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
	PartAudit    = "audit"     // the newest block of every chain, as evidence; never restored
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
	At    time.Time    // the moment, by the clock of the process that took the snapshot
	Level stream.Level // storage level of the cluster at that time
	Parts []Part
	// Differences lists the records that single replicas had lost, and others still
	// had.
	Differences []replica.Difference
}

// Part returns the part with that name, or nil.
func (s *Snapshot) Part(name string) *Part {
	i := slices.IndexFunc(s.Parts, func(p Part) bool { return p.Name == name })
	if i < 0 {
		return nil
	}
	return &s.Parts[i]
}

// TakeSnapshot returns a consistent and complete copy of the control-plane records. v must keep raw records, and its
// connection must be allowed to write to the buckets.
//
// Users, rooms and members share one stream, so they reflect a single moment after the call began. Handles and room keys
// are read afterwards, following a marker write. They therefore include at least everything that the other parts refer to,
// and they grant nothing by themselves.
//
// Every part is compared with all replicas. If the replica that feeds v has lost a record, it is taken from another one.
//
// Without a quorum, TakeSnapshot returns a bus.Unavailable error.
func TakeSnapshot(ctx context.Context, v *lease.View) (*Snapshot, error) {
	cut, err := v.Snapshot(ctx)
	if err != nil {
		return nil, err
	}
	heads := Part{Name: PartAudit, Stream: stream.Audit}
	var headsErr error
	var reading sync.WaitGroup
	reading.Go(func() { heads.Created, heads.Records, headsErr = audit.Heads(ctx, v.Config().Conn) })
	out, err := snapshotRecords(ctx, v.Config().Conn, cut)
	reading.Wait()
	if err := cmp.Or(err, headsErr); err != nil {
		return nil, err
	}
	out.Parts = append(out.Parts, heads)
	return out, nil
}

// snapshotRecords completes what a View has to a snapshot without the audit log part.
func snapshotRecords(ctx context.Context, nc *nats.Conn, cut lease.Snapshot) (*Snapshot, error) {
	records := map[string][]stream.Record{} // by bucket
	for r := range cut.Raw() {
		bucket, key := stream.Split(stream.Users, r.Key)
		r.Key = key
		records[bucket] = append(records[bucket], r)
	}
	var parts []Part
	for _, name := range []string{PartUsers, PartRooms, PartMembers} {
		parts = append(parts, Part{
			Name: name, Stream: stream.Name(stream.Users), Created: cut.Created,
			Records: records[bucketByPart[name]],
		})
	}
	followed := len(parts)
	parts = append(parts, Part{Name: PartHandles}, Part{Name: PartRoomKeys})
	found := make([][]replica.Difference, len(parts))
	failed := make([]error, len(parts))
	var all sync.WaitGroup
	all.Go(func() { found[0], failed[0] = fillFromReplicas(ctx, nc, cut.LastSeq, parts[:followed]) })
	for i := followed; i < len(parts); i++ {
		all.Go(func() {
			if parts[i], failed[i] = syncedPart(ctx, nc, parts[i].Name); failed[i] == nil {
				found[i], failed[i] = fillFromReplicas(ctx, nc, math.MaxUint64, parts[i:i+1])
			}
		})
	}
	all.Wait()
	dropInviteSecrets(parts[0].Records)
	return &Snapshot{At: cut.Now, Level: cut.Level, Parts: parts, Differences: slices.Concat(found...)}, cmp.Or(failed...)
}

// fillFromReplicas completes parts with the records, up to sequence end, that any replica of their stream has. All parts
// must belong to the same stream. It sorts their records, and returns the differences between the replicas.
func fillFromReplicas(ctx context.Context, nc *nats.Conn, end uint64, parts []Part) ([]replica.Difference, error) {
	records := map[string]map[string]stream.Record{} // by bucket and key
	for _, p := range parts {
		of := map[string]stream.Record{}
		for _, r := range p.Records {
			of[r.Key] = r
		}
		records[bucketByPart[p.Name]] = of
	}
	name := parts[0].Stream
	shared := strings.TrimPrefix(name, "KV_")
	found, err := replica.Read(ctx, nc, name, func(m stream.Message) error {
		r := m.Record(stream.Subject(shared, ""))
		bucket := ""
		if m.Sequence > end || strings.HasPrefix(r.Key, stream.BarrierPrefix) {
			return nil
		}
		bucket, r.Key = stream.Split(shared, r.Key)
		if of, wanted := records[bucket]; wanted && r.Revision > of[r.Key].Revision {
			of[r.Key] = r
		}
		return nil
	})
	for i := range parts {
		parts[i].Records = slices.Collect(maps.Values(records[bucketByPart[parts[i].Name]]))
		sortRecords(parts[i].Records)
	}
	return found.Differences, err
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

// syncKeyPrefix is the key prefix of the markers that syncedPart writes. It starts with stream.BarrierPrefix, so that no
// reader mistakes them for records.
const syncKeyPrefix = stream.BarrierPrefix + "backup."

// syncedPart returns an empty Part for a bucket that is not cached in a lease.View. It first writes a marker to the
// bucket, which ensures that later reads from the leader are at least that recent.
func syncedPart(ctx context.Context, nc *nats.Conn, part string) (Part, error) {
	bucket := bucketByPart[part]
	fail := func(err error) (Part, error) {
		return Part{}, bus.E(bus.Unavailable, "read %s: %w", bucket, err).WithHint("unibusctl cluster status")
	}
	js := stream.JetStream(nc)
	st, err := js.Stream(ctx, stream.Name(bucket))
	if err != nil {
		return fail(err)
	}
	if err := stream.Check(st.CachedInfo().Config); err != nil {
		return Part{}, err
	}
	m := nats.NewMsg(stream.Subject(bucket, syncKeyPrefix+nuid.Next()))
	m.Header.Set("Nats-TTL", time.Minute.String())
	pctx, cancel := context.WithTimeout(ctx, stream.WriteTimeout)
	defer cancel()
	if _, err := js.PublishMsg(pctx, m, jetstream.WithExpectStream(stream.Name(bucket)), jetstream.WithRetryAttempts(0)); err != nil {
		return fail(err)
	}
	return Part{Name: part, Stream: stream.Name(bucket), Created: st.CachedInfo().Created}, nil
}

// Check validates the snapshot, and returns the records that the services could not decode. Such records deny access for
// their keys, both before and after a restore. An error means that the snapshot itself is malformed.
func (s *Snapshot) Check() ([]access.UnreadableRecord, error) {
	var out []access.UnreadableRecord
	seen := map[string]bool{}
	for _, p := range s.Parts {
		if seen[p.Name] {
			return nil, bus.E(bus.Invalid, "the snapshot has the part %s twice", p.Name)
		}
		seen[p.Name] = true
		bucket, known := bucketByPart[p.Name]
		for i, r := range p.Records {
			if i > 0 && p.Records[i-1].Key >= r.Key {
				return nil, bus.E(bus.Invalid, "the snapshot's part %s is not in order at %.80q", p.Name, r.Key)
			}
			if !known {
				continue
			}
			if !isValidRecordKey(r.Key) {
				return nil, bus.E(bus.Invalid, "the snapshot's part %s has a record under the invalid key %.80q", p.Name, r.Key)
			}
			if err := checkReadable(p.Name, r); err != nil {
				bucket, key := stream.Join(bucket, r.Key)
				out = append(out, access.UnreadableRecord{Bucket: bucket, Key: key, Revision: r.Revision, Err: err})
			}
		}
	}
	for _, name := range []string{PartUsers, PartRooms, PartMembers, PartHandles, PartRoomKeys} {
		if !seen[name] {
			return nil, bus.E(bus.Invalid, "the snapshot has no part %s", name)
		}
	}
	return out, nil
}

// isValidRecordKey reports whether key is acceptable as a record's key in a snapshot. It must not contain wildcards. Nor
// may it look like a barrier key, which a service would trust as confirmation that its data is current.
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
func checkReadable(part string, r stream.Record) (err error) {
	switch part {
	case PartUsers:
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
	if r.Value == nil {
		return nil
	}
	return err
}

// sameValue reports whether two records have the same value.
func sameValue(a, b stream.Record) bool {
	return (a.Value == nil) == (b.Value == nil) && bytes.Equal(a.Value, b.Value)
}

// isEquivalent reports whether two records of a snapshot part are equal, ignoring changes that the services make
// automatically. These are the expiry of a temporary membership, and the space that an archived room releases. It also
// ignores that a restore has withheld login tokens. It allows for service clocks that are ahead of now.
func isEquivalent(part string, a, b stream.Record, now time.Time) bool {
	now = now.Add(stream.ClockTolerance)
	switch {
	case sameValue(a, b):
		return true
	case part == PartUsers:
		return differsOnlyInWithheldTokens(a, b) || differsOnlyInFetchedKeys(a, b)
	case part == PartMembers:
		x, err1 := access.DecodeMember(a)
		y, err2 := access.DecodeMember(b)
		return err1 == nil && err2 == nil && reflect.DeepEqual(x.At(now), y.At(now))
	case part == PartRooms:
		x, err1 := valueOrZero(access.DecodeRoom(a))
		y, err2 := valueOrZero(access.DecodeRoom(b))
		return err1 == nil && err2 == nil && reflect.DeepEqual(normalizeRoom(x, now), normalizeRoom(y, now))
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

// KeysToRevoke returns the keys in the snapshot that RevokePerson would revoke for user. user is a handle, hex key or
// nkey. It returns a bus.NotFound error if the snapshot has no such user.
func (s *Snapshot) KeysToRevoke(user string) ([]bus.UserKey, error) {
	state := s.Users()
	who, err := state.Lineage(user)
	if err != nil {
		return nil, bus.E(bus.NotFound, "the backup has no user %.70q", user)
	}
	return append(state.RelatedKeys(who), who.Last), nil
}

// Users returns an access.State that contains only the snapshot's users, as of the snapshot's time.
func (s *Snapshot) Users() access.State {
	t := access.NewTable(access.Keep{})
	for _, r := range s.Part(PartUsers).Records {
		t.Put(r)
	}
	return t.At(s.At, s.Level)
}

// ReadableAt returns a bus.Conflict error if the snapshot's storage level is higher than level. Some services of a cluster
// at that level might not be able to read its records.
func (s *Snapshot) ReadableAt(level stream.Level) error {
	if s.Level > level {
		return bus.E(bus.Conflict, "the backup has records of level %d (its storage format version), but this cluster is only at level %d",
			s.Level, level).
			WithHint("unibusctl cluster rollout finish")
	}
	return nil
}
