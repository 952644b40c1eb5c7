package stream

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
)

// Names of the KV buckets. A bucket's stream is KV_<name>, and its subjects are $KV.<name>.<key>.
//
// Rooms and Members are not separate buckets. Their records are in the Users bucket, under the keys room.<key> and
// member.<key>: see Join. One stream thus contains all data for access decisions, and a service can confirm with a single
// write that its copy is current.
const (
	Users         = "UNIBUS_users"       // <user hex>
	Rooms         = Users + ".room"      // <room>
	Members       = Users + ".member"    // <room>.<user hex>
	RoomKeys      = "UNIBUS_room_keys"   // <room>.<epoch>: a roster; <room>.<epoch>.<user hex or pack>: envelopes
	Nonces        = "UNIBUS_nonces"      // <hash>, create-only, expiring
	Handles       = "UNIBUS_handles"     // <username>, a reservation
	Invites       = "UNIBUS_invites"     // <id>, expiring
	Forwards      = Invites + ".forward" // <room>.<user hex>.<name>, expiring
	Usage         = Invites + ".usage"   // <date>, expiring: how full everything was on that day
	Rewinds       = Invites + ".rewind"  // <hook hex>, expiring: its reader has handled a restore
	Audit         = "UNIBUS_AUDIT"       // all entries
	AuditSubjects = "unibus.audit.>"
	Access        = "UNIBUS_ACCESS" // a second copy of the entries about access changes
	AccessSubject = "unibus.access.>"
)

const (
	// Replicas is the number of replicas of every stream. No cluster is smaller.
	Replicas = 3
	// revisionsPerKey is the number of revisions that a stream keeps per key. A service's in-memory copy (lease.View) must
	// acknowledge every revision of a record, even if it lags while the record is rewritten in a loop.
	revisionsPerKey = 64
	nonceTTL        = 5 * time.Minute
	inviteTTL       = bus.MaxInviteTTL + 24*time.Hour // the list still shows an expired invite for a day
	mib             = 1 << 20
)

const (
	// APITimeout is the timeout of one request to the JetStream API.
	APITimeout = 2 * time.Second
	// WriteTimeout is the timeout of one compare-and-set. After a timeout the record
	// may have been stored, and the error says so.
	WriteTimeout = 2 * time.Second
	// ClockTolerance is the largest allowed difference between our clock and that of a stream's leader. With a larger
	// difference, a service cannot confirm that its copy of the records is current.
	ClockTolerance = 2 * time.Second
)

// BarrierPrefix is the key prefix of entries that are not records: write probes, and the barrier writes that a service
// reads back to confirm that it is up to date.
const BarrierPrefix = "_barrier."

// Name returns the name of a bucket's stream.
func Name(bucket string) string {
	bucket, _, _ = strings.Cut(bucket, ".")
	return "KV_" + bucket
}

// Subject returns the subject under which the stream of a bucket stores a key.
func Subject(bucket, key string) string { return "$KV." + bucket + "." + key }

// Join converts a logical bucket and key to the real KV bucket and key. For example, the key <room> in Rooms becomes
// room.<room> in UNIBUS_users.
func Join(bucket, key string) (string, string) {
	bucket, key, _ = strings.Cut(bucket+"."+key, ".")
	return bucket, key
}

// Split converts a real KV bucket and key to the logical ones. The logical buckets Rooms and Members are stored inside
// the bucket Users, under a key prefix: the key room.ops in Users is the key ops in Rooms. It is the inverse of Join.
func Split(bucket, key string) (string, string) {
	if kind, rest, ok := strings.Cut(key, "."); ok && bucket == Users {
		switch Users + "." + kind { // these logical buckets are named after Users and their key prefix
		case Rooms:
			return Rooms, rest
		case Members:
			return Members, rest
		}
	}
	return bucket, key
}

// Definitions returns the configuration of every control-plane (account CTRL) stream at the newest storage format
// level.
func Definitions() []jetstream.StreamConfig { return NewestLevel.Definitions() }

// Names returns the names of the streams of account CTRL, in the order of their creation.
func Names() (names []string) {
	for _, s := range Definitions() {
		names = append(names, s.Name)
	}
	return names
}

// Definitions returns the configuration of every control-plane (account CTRL) stream at storage format level l, in
// creation order. The MaxBytes limits together fit into the account's limit in conf.d/accounts.conf. This ensures that
// a user can be revoked no matter how much data users have stored.
func (l Level) Definitions() []jetstream.StreamConfig {
	bucketConfig := func(bucket string, maxBytes int64) jetstream.StreamConfig {
		return jetstream.StreamConfig{
			Name: Name(bucket), Subjects: []string{Subject(bucket, ">")},
			Retention: jetstream.LimitsPolicy, Discard: jetstream.DiscardNew, Storage: jetstream.FileStorage,
			Replicas: Replicas, MaxMsgsPerSubject: revisionsPerKey, MaxBytes: maxBytes, MaxMsgSize: 64 << 10,
			MaxMsgs: -1, MaxConsumers: -1, Duplicates: 2 * time.Minute,
			DenyDelete: true, DenyPurge: true, AllowRollup: false, AllowDirect: false, AllowMsgTTL: true,
			Metadata: l.Metadata(),
		}
	}

	users := bucketConfig(Users, 448*mib)
	if l == FirstLevel { // the first level has its own form of the metadata
		users.Metadata = map[string]string{levelKey: firstLevelMetadata}
	}

	nonces := bucketConfig(Nonces, 256*mib) // the nonces of signed requests; within the rate limits of three nodes, one user can fill a twentieth of it
	nonces.MaxMsgsPerSubject = 1
	nonces.MaxAge = nonceTTL
	nonces.MaxMsgs = 1_000_000
	nonces.MaxMsgSize = 1 << 10

	invites := bucketConfig(Invites, 32*mib)
	invites.MaxAge = inviteTTL

	keys := bucketConfig(RoomKeys, 512*mib)
	keys.MaxMsgSize = 256 << 10 // fits the signed member list of a room with 2,000 members, in base64
	if l >= Level7 {
		keys.MaxMsgsPerSubject = 1 // nothing reads their history, and deleting key records (change.WriteTombstones) requires this
		keys.MaxBytes = 640 * mib  // enough for a room of 500 people; the account still has space to enlarge Users by a quarter
	}

	audit := jetstream.StreamConfig{
		Name: Audit, Subjects: []string{AuditSubjects},
		Retention: jetstream.LimitsPolicy, Discard: jetstream.DiscardOld, Storage: jetstream.FileStorage,
		Replicas: Replicas, MaxMsgsPerSubject: -1, MaxBytes: 384 * mib, MaxMsgSize: 64 << 10, MaxMsgs: -1, MaxConsumers: -1,
		Duplicates: 2 * time.Minute, DenyDelete: true, DenyPurge: true, Metadata: l.Metadata(),
	}

	// The access stream holds a second copy of the audit entries about access changes.
	access := audit
	access.Name = Access
	access.Subjects = []string{AccessSubject}
	access.MaxBytes = 128 * mib

	return []jetstream.StreamConfig{
		users, keys, bucketConfig(Handles, 32*mib), invites, nonces, audit, access,
	}
}

// minAuditRetention maps each audit log stream to the minimum time for which it must keep entries. Per-actor quotas ensure
// that only many actors together can fill a stream sooner: see internal/control/audit/fold.go.
var minAuditRetention = map[string]time.Duration{Audit: 7 * 24 * time.Hour, Access: 90 * 24 * time.Hour}

// RetentionShortfall reports how far an audit log stream falls short of its minimum retention. promised is that minimum,
// or 0 for other streams. missing is the part of that period whose entries the stream has already dropped.
func RetentionShortfall(name string, state jetstream.StreamState, now time.Time) (promised, missing time.Duration) {
	promised = minAuditRetention[name]
	switch {
	case state.FirstSeq <= 1: // nothing has been dropped yet
		return promised, 0
	case state.Msgs == 0:
		return promised, promised
	}
	return promised, max(0, promised-now.Sub(state.FirstTime))
}

// Definition returns the configuration of the named control-plane (account CTRL) stream at the newest storage level. It
// panics for any other name.
func Definition(name string) jetstream.StreamConfig { return NewestLevel.Definition(name) }

// Definition returns the configuration of the named control-plane (account CTRL) stream at storage level l. It panics for
// any other name.
func (l Level) Definition(name string) jetstream.StreamConfig {
	all := l.Definitions()
	return all[slices.IndexFunc(all, func(s jetstream.StreamConfig) bool { return s.Name == name })]
}

// Verify returns a bus.Conflict error if the stream configuration got differs from want in a setting that affects
// durability or access decisions. A single replica, memory storage, direct reads, rollups, deletions or a mirror would
// each silently break a guarantee. The streams of buckets, rooms and files are all checked against this one list of
// settings.
func Verify(got, want jetstream.StreamConfig) error {
	if got.Metadata[levelKey] != want.Metadata[levelKey] {
		return bus.E(bus.Conflict, "stream %s has the settings of level %q, not %q", want.Name, got.Metadata[levelKey],
			want.Metadata[levelKey]).
			WithHint("unibusctl cluster status")
	}

	type field struct {
		name      string
		got, want any
	}
	fields := []field{
		{"num_replicas", got.Replicas, want.Replicas},
		{"storage", got.Storage, want.Storage},
		{"subjects", fmt.Sprint(got.Subjects), fmt.Sprint(want.Subjects)},
		{"allow_direct", got.AllowDirect, want.AllowDirect},
		{"allow_rollup_hdrs", got.AllowRollup, want.AllowRollup},
		{"deny_delete", got.DenyDelete, want.DenyDelete},
		{"deny_purge", got.DenyPurge, want.DenyPurge},
		{"discard", got.Discard, want.Discard},
		{"retention", got.Retention, want.Retention},
		{"max_age", got.MaxAge, want.MaxAge},
		{"max_msgs", got.MaxMsgs, want.MaxMsgs},
		{"allow_msg_ttl", got.AllowMsgTTL, want.AllowMsgTTL},
		{"sealed", got.Sealed, false},
		{"mirror", got.Mirror != nil, false},
		{"sources", len(got.Sources), 0},
		{"republish", describeRepublish(got.RePublish), describeRepublish(want.RePublish)},
		{"duplicate_window", got.Duplicates, want.Duplicates},
		{"allow_msg_counter", got.AllowMsgCounter, false},
		{"allow_msg_schedules", got.AllowMsgSchedules, false},
		{"allow_atomic", got.AllowAtomicPublish, false},
		{"allow_batched", got.AllowBatchPublish, false},
		{"no_ack", got.NoAck, false},
		{"subject_transform", got.SubjectTransform != nil, false},
		{"persist_mode", got.PersistMode, want.PersistMode},
	}

	// An operator may keep more revisions per key or change the size limit, so those needn't match exactly. Only KV
	// buckets with history have revisionsPerKey.
	if want.MaxMsgsPerSubject == revisionsPerKey {
		fields = append(fields, field{"max_msgs_per_subject >= 64", got.MaxMsgsPerSubject >= revisionsPerKey, true})
	} else {
		fields = append(fields, field{"max_msgs_per_subject", got.MaxMsgsPerSubject, want.MaxMsgsPerSubject})
	}
	fields = append(fields, field{"max_bytes set", got.MaxBytes > 0, true})

	i := slices.IndexFunc(fields, func(f field) bool { return f.got != f.want })
	if i < 0 {
		return nil
	}
	f := fields[i]
	e := bus.E(bus.Conflict, "stream %s has %s = %v, want %v", want.Name, f.name, f.got, f.want)
	if f.name == "num_replicas" {
		return e.WithHint("nats --context unibus-ops stream edit %s --replicas %d", want.Name, want.Replicas)
	}
	return e.WithHint("nats --context unibus-ops stream info %s", want.Name)
}

func describeRepublish(r *jetstream.RePublish) string {
	if r == nil {
		return "none"
	}
	return fmt.Sprintf("%s to %s, headers only %v", r.Source, r.Destination, r.HeadersOnly)
}
