package access

import (
	"encoding/hex"
	"encoding/json"
	"errors"
	"iter"
	"strings"
	"time"

	"github.com/tidwall/btree"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
)

// Table holds the newest record of every key in the users bucket. A Table that has been shared with readers is
// immutable: its single writer continues with a Clone.
type Table struct {
	retain         Keep
	records        index[*entry]      // all records by key
	memberships    index[*entry]      // memberships by user and room, unreadable and deleted ones too
	usersByHandle  index[*entry]      // users by handle and key: several keys share a handle after a rotation
	hooks          index[*entry]      // by room and key; revoked ones too
	secrets        index[bus.UserKey] // hooks by the hash of a secret
	expiring       index[*entry]      // temporary memberships by expiry, including expired ones
	broken         index[*entry]      // unreadable records by key
	temporary      index[*entry]      // the same by key
	invited        index[*entry]      // invitations by key
	owners         index[*entry]      // memberships with the role owner, now or after their expiry, by key
	permanentCount index[int]         // the number of present members without an expiry, by room
	accounts       index[*entry]      // users with an SSO account by subject, handle and key
	rotations      index[*entry]      // users who replace a key by that key, handle and own key
	enrolled       index[*entry]      // users of reusable invites by invite and key
	inviteUses     index[int]         // the number of handles that each reusable invite has created
	withLogins     index[*entry]      // users with grants or login tokens, by key
	tokens         index[*entry]      // users by the ID of each of their login tokens
	audiences      index[*entry]      // users by the audience of each of their workload logins, and key
	terms          *sharedFieldsCache // a pointer, so that a Table stays comparable
	newestUserSeq  uint64             // sequence of the newest record of a user
	last           *entry             // the most recently written record
	revisionSum    uint64             // sum of the revisions of all keys; it never decreases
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

// newIndex returns an index with small B-tree nodes, because each change copies the nodes on its path.
func newIndex[V any]() index[V] { return btree.NewMap[string, V](8) }

// entry is the newest record of a key, in decoded form. At most one of user, room, member, sso, invite and issuer is set. None
// is set if the record was deleted or is unreadable.
type entry struct {
	key      string
	revision uint64
	storedAt time.Time // when the record was stored, by the stream's clock
	user     *bus.User
	member   *sharedFields // see membership
	addedAt  int64         // of a membership: see sharedFieldsCache.pack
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
type UnreadableRecord = Broken

// Broken is the released name of [UnreadableRecord], which new code should use. The type is defined under this
// name because the released API of other packages refers to it.
type Broken struct {
	Bucket   string
	Key      string
	Revision uint64
	Err      error
}

// NewTable returns an empty Table.
func NewTable(keep Keep) *Table {
	return &Table{
		retain: keep, last: noEntry, records: newIndex[*entry](), memberships: newIndex[*entry](), usersByHandle: newIndex[*entry](),
		hooks: newIndex[*entry](), secrets: newIndex[bus.UserKey](), expiring: newIndex[*entry](), broken: newIndex[*entry](),
		temporary: newIndex[*entry](), owners: newIndex[*entry](), invited: newIndex[*entry](),
		permanentCount: newIndex[int](), accounts: newIndex[*entry](),
		rotations: newIndex[*entry](), terms: &sharedFieldsCache{}, enrolled: newIndex[*entry](), inviteUses: newIndex[int](),
		withLogins: newIndex[*entry](), tokens: newIndex[*entry](), audiences: newIndex[*entry](),
	}
}

// Clone returns a copy of t that can be modified without affecting readers of t. Only one goroutine may clone and modify
// tables.
func (t *Table) Clone() *Table {
	c := *t
	c.records = t.records.Copy()
	c.memberships = t.memberships.Copy()
	c.usersByHandle = t.usersByHandle.Copy()
	c.hooks = t.hooks.Copy()
	c.secrets = t.secrets.Copy()
	c.expiring = t.expiring.Copy()
	c.broken = t.broken.Copy()
	c.temporary = t.temporary.Copy()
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
	return &c
}

// Len returns the number of keys, deleted ones included.
func (t *Table) Len() int { return t.records.Len() }

// Has reports whether the Table has a record of this key.
func (t *Table) Has(key string) bool { _, ok := t.records.Get(key); return ok }

// Newest returns the key, revision and timestamp of the most recently written record.
func (t *Table) Newest() (key string, revision uint64, at time.Time) {
	return t.last.key, t.last.revision, t.last.storedAt
}

// HasRevision reports whether the Table has this revision of a key, or a later one.
func (t *Table) HasRevision(key string, revision uint64) bool {
	return t.find(key).revision >= revision
}

// RevisionSum returns the sum of the revisions of all keys. It grows with every write, so of two Tables from the same stream,
// the one with the smaller sum is older.
func (t *Table) RevisionSum() uint64 { return t.revisionSum }

// Put adds a record. A record that is unreadable, or is stored under the wrong key, denies access for that key.
func (t *Table) Put(r stream.Record) {
	e := &entry{key: r.Key, revision: r.Revision, storedAt: r.At, rareFields: &rareFields{}}
	if t.retain.Raw {
		e.raw = &r
	}
	inBucket := r
	bucket, key := stream.Split(stream.Users, r.Key)
	switch inBucket.Key = key; bucket {
	case stream.Rooms:
		e.room, e.err = DecodeRoom(inBucket)
	case stream.Members:
		var m *bus.Membership
		if m, e.err = decodeMember(inBucket, t.hasValidatedKey); m != nil {
			e.member, e.addedAt = t.terms.pack(*m)
		}
	default:
		if key == SSOKey {
			e.sso, e.err = DecodeSSO(inBucket)
			break
		}
		if IsInviteKey(key) {
			e.invite, e.err = DecodeInvite(inBucket)
			break
		}
		if IsIssuerRecord(key) {
			e.issuer, e.err = DecodeIssuer(inBucket)
			break
		}
		if e.user, e.err = DecodeUser(inBucket); e.user != nil && !t.retain.EncryptionKeys {
			e.user.EncryptionKey = nil
		}
	}
	if errors.Is(e.err, errDeleted) && bucket != stream.Users { // a user's key that was ever registered is never free again
		e.err = nil
	}
	if *e.rareFields == *noRareFields {
		e.rareFields = noRareFields
	}
	t.put(e)
}

// Deny marks key as unreadable because of err, which denies access for that key. It is for a record whose content is
// unavailable.
func (t *Table) Deny(key string, err error) {
	t.put(&entry{key: key, rareFields: &rareFields{err: err}})
}

func (t *Table) put(e *entry) {
	// The key of a record overlaps with its key in the second index, so one string holds both.
	var secondKey string
	room, user, isMember := splitMemberKey(e.key)
	if isMember {
		both := e.key + " " + room
		e.key = both[:len(e.key)]
		secondKey = both[len(e.key)-len(user):]
	} else if e.user != nil {
		secondKey = string(e.user.Handle) + " " + e.key
		e.key = secondKey[len(secondKey)-len(e.key):]
		e.user.Handle = bus.Handle(secondKey[:len(e.user.Handle)])
	}
	if old, _ := t.records.Set(e.key, e); old != nil {
		t.revisionSum -= old.revision
		t.removeFromIndexes(old)
	}
	t.revisionSum += e.revision
	if e.revision > t.last.revision {
		t.last = e
	}
	if !strings.Contains(e.key, ".") {
		t.newestUserSeq = max(t.newestUserSeq, e.revision)
	}
	if isMember {
		t.memberships.Set(secondKey, e)
	}
	switch {
	case e.err != nil:
		t.broken.Set(e.key, e)
	case e.member != nil:
		t.indexMember(e, true)
	case e.user != nil:
		t.usersByHandle.Set(secondKey, e)
		t.indexUser(e, true)
		t.indexEnrollment(e)
		if h := e.user.Hook; h != nil {
			t.hooks.Set(string(h.Room)+" "+e.key, e)
			for _, s := range h.Secrets {
				t.secrets.Set(s.SHA256, e.user.Key)
			}
		}
	}
}

// removeFromIndexes removes the replaced entry old from the secondary indexes, where the new entry might not overwrite it.
func (t *Table) removeFromIndexes(old *entry) {
	t.broken.Delete(old.key)
	switch {
	case old.member != nil:
		t.indexMember(old, false)
	case old.user != nil:
		t.indexUser(old, false)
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

// expiryIndexKey returns the key of a temporary membership in Table.expiring. The keys sort by expiry time.
func expiryIndexKey(e *entry) string {
	return e.member.fields.ExpiresAt.UTC().Format("2006-01-02T15:04:05.000000000 ") + e.key
}

// hasValidatedKey reports whether the Table has a readable membership of a user. If so, the user's key has been
// validated, which costs as much as decoding the rest of a record.
func (t *Table) hasValidatedKey(user string) bool {
	known := false
	t.memberships.Ascend(user+" ", func(key string, e *entry) bool {
		known = strings.HasPrefix(key, user+" ") && e.member != nil
		return false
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

// Since returns the changes from old to t: one for each record that is newer in t, and one with revision 0 for each record
// that t no longer has.
func (t *Table) Since(old *Table) (changes []Change) {
	t.records.Scan(func(key string, e *entry) bool {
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

// RoomKey returns the key of a room's record in the bucket of the users.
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
	// errDeleted marks a record that somebody deleted by hand.
	errDeleted = errors.New("the record was deleted")
)

// DecodeUser decodes a user record. r.Key is the key within its KV bucket.
func DecodeUser(r stream.Record) (*bus.User, error) {
	k, err := bus.ParseUserKey(r.Key)
	if err != nil || k.Hex() != r.Key {
		return nil, errKeyMismatch
	}
	var stored struct {
		bus.User
		Key string `json:"sign_pub"` // compared with r.Key, which is already checked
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

// DecodeRoom reads the record of a room.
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

// DecodeMember reads the record of a membership.
func DecodeMember(r stream.Record) (*bus.Membership, error) {
	return decodeMember(r, func(string) bool { return false })
}

// decodeMember is like DecodeMember, but skips the validation of the user's key if known returns true for it.
func decodeMember(r stream.Record, known func(user string) bool) (*bus.Membership, error) {
	room, user, ok := strings.Cut(r.Key, ".")
	id, err := bus.ParseRoomID(room)
	if !ok || err != nil {
		return nil, errKeyMismatch
	}
	var k bus.UserKey
	if known(user) {
		_, err = hex.Decode(k[:], []byte(user))
	} else {
		k, err = bus.ParseUserKey(user)
	}
	if err != nil || k.Hex() != user {
		return nil, errKeyMismatch
	}
	var stored struct {
		bus.Membership
		User string `json:"user"` // compared with r.Key, which is already checked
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
