package access

import (
	"encoding/hex"
	"encoding/json"
	"errors"
	"iter"
	"strings"
	"sync"
	"time"

	"github.com/tidwall/btree"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
)

// Table holds the newest record of every key in the users bucket. A Table that has been shared with readers is
// immutable: its single writer continues with a Clone.
type Table struct {
	retain            Keep
	records           index[*entry]              // all records by key
	memberships       index[*entry]              // memberships by user and room, unreadable and deleted ones too
	usersByHandle     index[*entry]              // users by username and key: several keys share a username after a rotation
	hooks             index[*entry]              // by room and key; revoked ones too
	secrets           index[bus.UserKey]         // hooks by the hash of a secret
	temporaryByExpiry index[*entry]              // temporary memberships by expiry, including expired ones
	unreadable        index[*entry]              // unreadable records by key
	temporaryByKey    index[*entry]              // temporary memberships by key
	invited           index[*entry]              // invitations by key
	owners            index[*entry]              // memberships with the role owner, now or after their expiry, by key
	permanentCount    index[int]                 // the number of present members without an expiry, by room
	accounts          index[*entry]              // users with an SSO account by subject, username and key
	rotations         index[*entry]              // users whose key replaces another, by the old key, username and new key
	enrolled          index[*entry]              // users of reusable invites by invite and key
	inviteUses        index[int]                 // the number of usernames that each reusable invite has created
	withLogins        index[*entry]              // users with account grants, login tokens or workload logins, by key
	tokens            index[*entry]              // users by the ID of each of their login tokens
	audiences         index[*entry]              // users by the audience of each of their workload logins, and key
	usersByCreator    labelIndex                 // users by the nkey that created them, or one of their login tokens or workload logins
	usersByTrait      labelIndex                 // see Trait
	usersByAccount    *btree.BTreeG[accountUser] // the users of withLogins by application account and key
	sharedFields      *sharedFieldsCache         // a pointer, so that a Table stays comparable
	copying           *sync.Mutex                // held while the indexes are copied, which writes to the originals too
	newestUserSeq     uint64                     // sequence of the newest record of a user
	newest            *entry                     // the most recently written record
	revisionSum       uint64                     // sum of the revisions of all keys; it never decreases
}

// Keep selects optional data that a Table retains, beyond what decisions need.
type Keep struct {
	// EncryptionKeys retains the users' encryption keys, 1.3 KiB each. Code that rewrites user records needs them.
	EncryptionKeys bool
	// Raw keeps every record as it is stored. Backups and restores need this, so that
	// unreadable records are not lost.
	Raw bool
}

// index is a sorted copy-on-write map.
type index[V any] = *btree.Map[string, V]

// indexDegree keeps B-tree nodes small, because each change copies the nodes on its path.
const indexDegree = 8

func newIndex[V any]() index[V] { return btree.NewMap[string, V](indexDegree) }

// entry is the newest record of a key, in decoded form. At most one of user, room, member, sso, invite and issuer is set. None
// is set if the record was deleted or is unreadable.
type entry struct {
	key      string
	revision uint64
	storedAt time.Time // when the record was stored, by the stream's clock
	user     *record.User
	member   *sharedFields // part of a membership: see the membership method
	addedAt  int64         // a membership's AddedAt: see sharedFieldsCache.pack
	*rareFields
}

// rareFields is the part of an entry that users and memberships do not need. It is immutable, because they share noRareFields.
type rareFields struct {
	room   *bus.Room
	sso    *bus.SSO
	invite *ReusableInvite
	issuer *bus.Issuer
	err    error          // why the record is unreadable
	raw    *stream.Record // only with Keep.Raw
}

var (
	noRareFields = &rareFields{}
	noEntry      = &entry{rareFields: noRareFields}
)

// UnreadableRecord identifies a record that cannot be decoded, which denies access for its own key. Bucket and Key are as the
// nats kv commands show them.
type UnreadableRecord struct {
	Bucket   string
	Key      string
	Revision uint64
	Err      error
}

// NewTable returns an empty Table.
func NewTable(keep Keep) *Table {
	return &Table{
		retain: keep, newest: noEntry, records: newIndex[*entry](), memberships: newIndex[*entry](), usersByHandle: newIndex[*entry](),
		hooks: newIndex[*entry](), secrets: newIndex[bus.UserKey](), temporaryByExpiry: newIndex[*entry](), unreadable: newIndex[*entry](),
		temporaryByKey: newIndex[*entry](), owners: newIndex[*entry](), invited: newIndex[*entry](),
		permanentCount: newIndex[int](), accounts: newIndex[*entry](),
		rotations: newIndex[*entry](), sharedFields: &sharedFieldsCache{}, copying: &sync.Mutex{}, enrolled: newIndex[*entry](), inviteUses: newIndex[int](),
		withLogins: newIndex[*entry](), tokens: newIndex[*entry](), audiences: newIndex[*entry](), usersByAccount: newAccountIndex(),
		usersByCreator: newLabelIndex(), usersByTrait: newLabelIndex(),
	}
}

// Clone returns a copy of t that can be modified without affecting readers of t. Only one goroutine may modify a table
// and its clones.
func (t *Table) Clone() *Table {
	t.copying.Lock()
	defer t.copying.Unlock()

	c := *t
	c.records = t.records.Copy()
	c.memberships = t.memberships.Copy()
	c.usersByHandle = t.usersByHandle.Copy()
	c.hooks = t.hooks.Copy()
	c.secrets = t.secrets.Copy()
	c.temporaryByExpiry = t.temporaryByExpiry.Copy()
	c.unreadable = t.unreadable.Copy()
	c.temporaryByKey = t.temporaryByKey.Copy()
	c.owners = t.owners.Copy()
	c.permanentCount = t.permanentCount.Copy()
	c.accounts = t.accounts.Copy()
	c.rotations = t.rotations.Copy()
	c.invited = t.invited.Copy()
	c.enrolled = t.enrolled.Copy()
	c.inviteUses = t.inviteUses.Copy()
	c.withLogins = t.withLogins.Copy()
	c.tokens = t.tokens.Copy()
	c.audiences = t.audiences.Copy()
	c.usersByCreator = t.usersByCreator.clone()
	c.usersByTrait = t.usersByTrait.clone()
	c.usersByAccount = t.usersByAccount.Copy()
	return &c
}

// Len returns the number of keys, deleted ones included.
func (t *Table) Len() int { return t.records.Len() }

// Has reports whether the Table has a record of this key.
func (t *Table) Has(key string) bool { _, ok := t.records.Get(key); return ok }

// Newest returns the key, revision and timestamp of the most recently written record.
func (t *Table) Newest() (key string, revision uint64, at time.Time) {
	return t.newest.key, t.newest.revision, t.newest.storedAt
}

// HasRevision reports whether the Table has this revision of a key, or a later one.
func (t *Table) HasRevision(key string, revision uint64) bool {
	return t.find(key).revision >= revision
}

// RevisionSum returns the sum of the revisions of all keys. It grows with every write, so of two Tables from the same stream,
// the one with the smaller sum is older.
func (t *Table) RevisionSum() uint64 { return t.revisionSum }

// Put decodes r, a record from the users bucket, and stores it as the newest record of its key. A record that is
// unreadable, or is stored under the wrong key, denies access for that key.
func (t *Table) Put(r stream.Record) {
	// Start an entry. To keep entries small, the fields that users and memberships don't need (room, sso, invite,
	// issuer, err and raw) live in the embedded rareFields.
	e := &entry{key: r.Key, revision: r.Revision, storedAt: r.At, rareFields: &rareFields{}}
	if t.retain.Raw {
		e.raw = &r
	}

	// Rooms and memberships share the users bucket, under key prefixes. Split turns the key room.ops into the logical
	// bucket Rooms and the key ops. The decoders expect a record with that shorter key.
	bucket, key := stream.Split(stream.Users, r.Key)
	unprefixed := r
	unprefixed.Key = key

	switch {
	case bucket == stream.Rooms:
		e.room, e.err = DecodeRoom(unprefixed)
	case bucket == stream.Members:
		var m *record.Membership
		m, e.err = decodeMember(unprefixed, t.hasValidatedKey)
		if m != nil {
			e.member, e.addedAt = t.sharedFields.pack(*m) // a compact form that shares equal fields between memberships
		}
	case key == SSOKey:
		e.sso, e.err = DecodeSSO(unprefixed)
	case IsInviteKey(key):
		e.invite, e.err = DecodeInvite(unprefixed)
	case IsIssuerRecord(key):
		e.issuer, e.err = DecodeIssuer(unprefixed)
	default:
		e.user, e.err = DecodeUser(unprefixed)
		if e.user != nil && !t.retain.EncryptionKeys {
			e.user.EncryptionKey = nil // drop the key to save memory
		}
	}

	// A deleted room or membership is simply absent. A deleted user stays unreadable, because a key that was ever
	// registered must never become free again.
	if errors.Is(e.err, errDeleted) && bucket != stream.Users {
		e.err = nil
	}

	// Most entries use none of the rare fields, so let them share one empty instance to save memory.
	if *e.rareFields == *noRareFields {
		e.rareFields = noRareFields
	}
	t.storeAndIndex(e)
}

// Deny marks key as unreadable because of err, which denies access for that key. It is for a record whose content is
// unavailable.
func (t *Table) Deny(key string, err error) {
	t.storeAndIndex(&entry{key: key, rareFields: &rareFields{err: err}})
}

// storeAndIndex stores e as the newest entry for its key, and updates all indexes.
func (t *Table) storeAndIndex(e *entry) {
	// Memberships and users are also indexed under a second key, indexKey. To save memory, build one string, and slice
	// both keys from it.
	var indexKey string
	room, user, isMember := splitMemberKey(e.key)
	if isMember {
		// The key of a membership ends in "<room>.<user>", and its indexKey is "<user> <room>". In the string
		// "...<room>.<user> <room>", the key is the start and indexKey is the end.
		combined := e.key + " " + room
		e.key = combined[:len(e.key)]
		indexKey = combined[len(e.key)-len(user):]
	} else if e.user != nil {
		// A user's indexKey is "<username> <key>". The username is its start, and the key is its end.
		indexKey = string(e.user.Handle) + " " + e.key
		e.key = indexKey[len(indexKey)-len(e.key):]
		e.user.Handle = bus.Handle(indexKey[:len(e.user.Handle)])
	}

	// Replace the previous entry, and update the statistics about revisions.
	if old, _ := t.records.Set(e.key, e); old != nil {
		t.revisionSum -= old.revision
		t.removeFromIndexes(old)
	}
	t.revisionSum += e.revision
	if e.revision > t.newest.revision {
		t.newest = e
	}
	if !strings.Contains(e.key, ".") { // users are stored under their bare hex key, which has no dot
		t.newestUserSeq = max(t.newestUserSeq, e.revision)
	}

	// Add e to the indexes for its kind.
	if isMember {
		t.memberships.Set(indexKey, e)
	}
	switch {
	case e.err != nil:
		t.unreadable.Set(e.key, e)
	case e.member != nil:
		t.updateMemberIndexes(e, addToIndex)
	case e.user != nil:
		t.usersByHandle.Set(indexKey, e)
		t.indexUser(e, addToIndex)
		t.indexReusableInviteUse(e)
		if h := e.user.Hook; h != nil { // a webhook or read token is also looked up by room and by secret
			t.hooks.Set(string(h.Room)+" "+e.key, e)
			for _, s := range h.Secrets {
				t.secrets.Set(s.SHA256, e.user.Key)
			}
		}
	}
}

// removeFromIndexes removes the entry old, which is being replaced, from the secondary indexes. The new entry may have
// other index keys, and so might not overwrite it.
func (t *Table) removeFromIndexes(old *entry) {
	t.unreadable.Delete(old.key)
	switch {
	case old.member != nil:
		t.updateMemberIndexes(old, removeFromIndex)
	case old.user != nil:
		t.indexUser(old, removeFromIndex)
		t.unindexEnrollment(old)
		t.usersByHandle.Delete(string(old.user.Handle) + " " + old.key)
		if h := old.user.Hook; h != nil {
			t.hooks.Delete(string(h.Room) + " " + old.key)
			for _, s := range h.Secrets {
				t.secrets.Delete(s.SHA256)
			}
		}
	}
}

// expiryIndexKey returns the key of a temporary membership in Table.temporaryByExpiry. The keys sort by expiry time.
func expiryIndexKey(e *entry) string {
	return e.member.fields.ExpiresAt.UTC().Format("2006-01-02T15:04:05.000000000 ") + e.key
}

// hasValidatedKey reports whether the Table has a readable membership of user, a hex-encoded key. If so, that key has
// already been validated, and the caller can skip the validation, which costs as much as decoding the rest of a record.
func (t *Table) hasValidatedKey(user string) bool {
	known := false
	t.memberships.Ascend(user+" ", func(key string, e *entry) bool {
		known = strings.HasPrefix(key, user+" ") && e.member != nil
		return false // look only at the first entry
	})
	return known
}

// find returns the entry for a key, or an empty entry if there is none.
func (t *Table) find(key string) *entry {
	if e, ok := t.records.Get(key); ok {
		return e
	}
	return noEntry
}

// withPrefix yields the entries whose key begins with prefix, in order.
func withPrefix[V any](in index[V], prefix string) iter.Seq[V] {
	return func(yield func(V) bool) {
		in.Ascend(prefix, func(key string, v V) bool { return strings.HasPrefix(key, prefix) && yield(v) })
	}
}

// Change identifies a record that has changed, and the user or room that it concerns.
type Change struct {
	Key      string      // key of the record in the users bucket
	Revision uint64      // 0: the record no longer exists
	User     bus.UserKey // the user concerned; the zero key for a room, which concerns all its members
	Room     bus.RoomID
}

// ChangeOf returns the Change for a write to key at the given revision. It parses the user and room from the key.
func ChangeOf(key string, revision uint64) Change {
	c := Change{Key: key, Revision: revision}

	switch bucket, key := stream.Split(stream.Users, key); bucket {
	case stream.Users:
		c.User, _ = bus.ParseUserKey(key)
	case stream.Rooms:
		c.Room = bus.RoomID(key)
	case stream.Members:
		room, user, _ := strings.Cut(key, ".")
		c.Room = bus.RoomID(room)
		c.User, _ = bus.ParseUserKey(user)
	}
	return c
}

// Since returns the changes from old to t: one for each record that is newer in t, and one with revision 0 for each
// record that t no longer has.
func (t *Table) Since(old *Table) (changes []Change) {
	t.records.Scan(func(key string, e *entry) bool {
		// An entry that was marked unreadable by Deny has no revision, so it always counts as changed.
		if was := old.find(key); was.revision < e.revision || e.revision == 0 {
			changes = append(changes, ChangeOf(key, e.revision))
		}
		return true
	})

	old.records.Scan(func(key string, _ *entry) bool {
		if !t.Has(key) {
			changes = append(changes, ChangeOf(key, 0))
		}
		return true
	})
	return changes
}

// RoomKey returns the key of a room's record in the users bucket.
func RoomKey(id bus.RoomID) string {
	_, key := stream.Join(stream.Rooms, string(id))
	return key
}

// MemberKey returns the key of a membership's record in the users bucket.
func MemberKey(id bus.RoomID, k bus.UserKey) string {
	_, key := stream.Join(stream.Members, string(id)+"."+k.Hex())
	return key
}

// splitMemberKey splits the key of a membership.
func splitMemberKey(key string) (room, user string, ok bool) {
	bucket, key := stream.Split(stream.Users, key)
	if bucket != stream.Members {
		return "", "", false
	}
	return strings.Cut(key, ".")
}

var (
	errKeyMismatch = errors.New("the key in the record differs from the key that it is stored under")
	// errDeleted marks a record that somebody deleted manually.
	errDeleted = errors.New("the record was deleted")
)

// DecodeUser decodes and validates a user record, and checks that it is stored under the right key. r.Key is the key
// within its KV bucket.
func DecodeUser(r stream.Record) (*record.User, error) {
	k, err := bus.ParseUserKey(r.Key)
	if err != nil || k.Hex() != r.Key {
		return nil, errKeyMismatch
	}

	var stored struct {
		record.User
		Key string `json:"sign_pub"` // shadows User.Key, to compare the text with r.Key, which is already validated
	}
	if err := unmarshal(r, &stored); err != nil {
		return nil, err
	}
	if stored.Key != r.Key {
		return nil, errKeyMismatch
	}

	stored.User.Key = k
	return validated(stored.User)
}

// DecodeRoom decodes and validates a room record, and checks that it is stored under the right key.
func DecodeRoom(r stream.Record) (*bus.Room, error) {
	id, err := bus.ParseRoomID(r.Key)
	if err != nil {
		return nil, errKeyMismatch
	}

	var room bus.Room
	if err := unmarshal(r, &room); err != nil {
		return nil, err
	}
	if room.ID != id {
		return nil, errKeyMismatch
	}
	return validated(room)
}

// DecodeMember decodes and validates a membership record, and checks that it is stored under the right key.
func DecodeMember(r stream.Record) (*record.Membership, error) {
	return decodeMember(r, func(string) bool { return false })
}

// decodeMember decodes and validates a membership record, and checks that it matches its key, "<room>.<user key in
// hex>". Validating the user's key is expensive, so that step is skipped if isValidated returns true for it.
func decodeMember(r stream.Record, isValidated func(user string) bool) (*record.Membership, error) {
	room, user, ok := strings.Cut(r.Key, ".")
	id, err := bus.ParseRoomID(room)
	if !ok || err != nil {
		return nil, errKeyMismatch
	}

	var k bus.UserKey
	if isValidated(user) {
		_, err = hex.Decode(k[:], []byte(user))
	} else {
		k, err = bus.ParseUserKey(user)
	}
	if err != nil || k.Hex() != user {
		return nil, errKeyMismatch
	}

	var stored struct {
		record.Membership
		User string `json:"user"` // shadows Membership.User, to compare the text with r.Key, which is already validated
	}
	if err := unmarshal(r, &stored); err != nil {
		return nil, err
	}
	if stored.Room != id || stored.User != user {
		return nil, errKeyMismatch
	}

	stored.Membership.User = k
	return validated(stored.Membership)
}

func validated[T interface{ Validate() error }](v T) (*T, error) {
	if err := v.Validate(); err != nil {
		return nil, err
	}
	return &v, nil
}

func unmarshal(r stream.Record, into any) error {
	if r.Value == nil {
		return errDeleted
	}
	return json.Unmarshal(r.Value, into)
}
