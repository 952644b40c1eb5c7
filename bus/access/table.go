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

// Table holds the newest record of every key in the bucket of the users. Only its feed
// changes a Table. A Table that others may read is never changed: its feed continues
// with a Clone.
type Table struct {
	keep    Keep
	records index[*entry]      // by key
	rooms   index[*entry]      // memberships by user and room, unreadable and deleted ones too
	names   index[*entry]      // users by handle and key: several keys share a handle after a rotation
	hooks   index[*entry]      // by room and key; revoked ones too
	secrets index[bus.UserKey] // hooks by the hash of a secret
	shifts  index[*entry]      // memberships with an end date by this date, even if it has passed
	broken  index[*entry]      // unreadable records by key
	newest  uint64             // sequence of the newest record of a user
	last    *entry             // the newest of all records
	sum     uint64             // of the revisions of all keys; it never shrinks
}

// Keep says what a Table keeps beside the data for its answers.
type Keep struct {
	// EncryptionKeys are 1.3 KiB for each user. Whoever writes whole records needs them.
	EncryptionKeys bool
	// Raw keeps every record as it is stored. Backups and restores need this, so that
	// unreadable records are not lost.
	Raw bool
}

// index is a sorted map. A copy of it costs nothing, and shares all that does not change
// later.
type index[V any] = *btree.Map[string, V]

// newIndex returns an index with small nodes, because each change copies those on its way.
func newIndex[V any]() index[V] { return btree.NewMap[string, V](8) }

// entry is the newest record of a key. Of its contents at most one is set: none if the
// record was deleted or is unreadable.
type entry struct {
	key      string
	revision uint64
	at       time.Time // of storage, by the clock of the stream
	user     *bus.User
	room     *bus.Room
	member   *bus.Membership // as stored; State.now returns the current state
	sso      *bus.SSO
	err      error          // why the record is unreadable
	raw      *stream.Record // only with Keep.Raw
}

// Broken is a record that cannot be read. It denies its own key. Bucket and Key are
// those of KV tools.
type Broken struct {
	Bucket   string
	Key      string
	Revision uint64
	Err      error
}

// NewTable returns an empty Table.
func NewTable(keep Keep) *Table {
	return &Table{
		keep: keep, last: &entry{}, records: newIndex[*entry](), rooms: newIndex[*entry](), names: newIndex[*entry](),
		hooks: newIndex[*entry](), secrets: newIndex[bus.UserKey](), shifts: newIndex[*entry](), broken: newIndex[*entry](),
	}
}

// Clone returns a Table for further changes. Only one goroutine may clone and change.
func (t *Table) Clone() *Table {
	c := *t
	c.records, c.rooms, c.names, c.hooks = t.records.Copy(), t.rooms.Copy(), t.names.Copy(), t.hooks.Copy()
	c.secrets, c.shifts, c.broken = t.secrets.Copy(), t.shifts.Copy(), t.broken.Copy()
	return &c
}

// Len returns the number of keys, deleted ones included.
func (t *Table) Len() int { return t.records.Len() }

// Has reports whether the Table has a record of this key.
func (t *Table) Has(key string) bool { _, ok := t.records.Get(key); return ok }

// Newest returns the newest record.
func (t *Table) Newest() (key string, revision uint64, at time.Time) {
	return t.last.key, t.last.revision, t.last.at
}

// Reaches reports whether the Table has this revision of a key, or a later one.
func (t *Table) Reaches(key string, revision uint64) bool { return t.find(key).revision >= revision }

// Sum returns the sum of the revisions of all keys. Of two Tables of one stream, only the
// older one can have the smaller sum.
func (t *Table) Sum() uint64 { return t.sum }

// Put adds a record. One that cannot be read, or that is stored under the key of another,
// denies its own key.
func (t *Table) Put(r stream.Record) {
	e := &entry{key: r.Key, revision: r.Revision, at: r.At}
	if t.keep.Raw {
		e.raw = &r
	}
	of := r
	bucket, key := stream.Split(stream.Users, r.Key)
	switch of.Key = key; bucket {
	case stream.Rooms:
		e.room, e.err = DecodeRoom(of)
	case stream.Members:
		e.member, e.err = decodeMember(of, t.knows)
	default:
		if key == SSOKey {
			e.sso, e.err = DecodeSSO(of)
			break
		}
		if e.user, e.err = DecodeUser(of); e.user != nil && !t.keep.EncryptionKeys {
			e.user.EncryptionKey = nil
		}
	}
	if errors.Is(e.err, errDeleted) && bucket != stream.Users { // a user's key that was ever registered is never free again
		e.err = nil
	}
	t.put(e)
}

// Deny adds an unreadable record, of which only the key is known.
func (t *Table) Deny(key string, err error) { t.put(&entry{key: key, err: err}) }

func (t *Table) put(e *entry) {
	if old, _ := t.records.Set(e.key, e); old != nil {
		t.sum -= old.revision
		t.unlist(old)
	}
	t.sum += e.revision
	if e.revision > t.last.revision {
		t.last = e
	}
	if !strings.Contains(e.key, ".") {
		t.newest = max(t.newest, e.revision)
	}
	if room, user, ok := memberOf(e.key); ok {
		t.rooms.Set(user+" "+room, e)
	}
	switch {
	case e.err != nil:
		t.broken.Set(e.key, e)
	case e.member != nil && e.member.ExpiresAt != nil:
		t.shifts.Set(shiftKey(e), e)
	case e.user != nil:
		t.names.Set(string(e.user.Handle)+" "+e.key, e)
		if h := e.user.Hook; h != nil {
			t.hooks.Set(string(h.Room)+" "+e.key, e)
			for _, s := range h.Secrets {
				t.secrets.Set(s.SHA256, e.user.Key)
			}
		}
	}
}

// unlist removes a replaced record from the indexes in which its successor may be missing.
func (t *Table) unlist(old *entry) {
	t.broken.Delete(old.key)
	switch {
	case old.member != nil && old.member.ExpiresAt != nil:
		t.shifts.Delete(shiftKey(old))
	case old.user != nil:
		t.names.Delete(string(old.user.Handle) + " " + old.key)
		if h := old.user.Hook; h != nil {
			t.hooks.Delete(string(h.Room) + " " + old.key)
			for _, s := range h.Secrets {
				t.secrets.Delete(s.SHA256)
			}
		}
	}
}

// shiftKey sorts memberships by their end date.
func shiftKey(e *entry) string {
	return e.member.ExpiresAt.UTC().Format("2006-01-02T15:04:05.000000000 ") + e.key
}

// knows reports whether the Table has a readable membership or record of a user. Then the
// key has been checked, which costs as much as the rest of a record.
func (t *Table) knows(user string) bool {
	known := false
	t.rooms.Ascend(user+" ", func(key string, e *entry) bool {
		known = strings.HasPrefix(key, user+" ") && e.member != nil
		return false
	})
	return known
}

// find returns the record under a key if it can be read.
func (t *Table) find(key string) *entry {
	if e, ok := t.records.Get(key); ok {
		return e
	}
	return &entry{}
}

// under yields the entries whose key begins with prefix, in order.
func under[V any](in index[V], prefix string) iter.Seq[V] {
	return func(yield func(V) bool) {
		in.Ascend(prefix, func(key string, v V) bool { return strings.HasPrefix(key, prefix) && yield(v) })
	}
}

// Change is one key whose record has changed.
type Change struct {
	Key      string      // in stream.Users
	Revision uint64      // 0: the record no longer exists
	User     bus.UserKey // the user concerned; the zero key for a room, which concerns all its members
	Room     bus.RoomID
}

// ChangeOf returns what a record under this key concerns.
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

// Since returns the changes from an older Table: every newer record, and every one that
// is missing now, at revision 0.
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

// MemberKey returns the key of a membership there.
func MemberKey(id bus.RoomID, k bus.UserKey) string {
	_, key := stream.Join(stream.Members, string(id)+"."+k.Hex())
	return key
}

// memberOf splits the key of a membership.
func memberOf(key string) (room, user string, ok bool) {
	bucket, key := stream.Split(stream.Users, key)
	if bucket != stream.Members {
		return "", "", false
	}
	return strings.Cut(key, ".")
}

var (
	errMisfiled = errors.New("the record names another key than the one it is stored under")
	// errDeleted marks a record that somebody deleted by hand.
	errDeleted = errors.New("the record was deleted")
)

// DecodeUser reads the record of a user. Keys are those in the bucket of KV tools.
func DecodeUser(r stream.Record) (*bus.User, error) {
	k, err := bus.ParseUserKey(r.Key)
	if err != nil || k.Hex() != r.Key {
		return nil, errMisfiled
	}
	var stored struct {
		bus.User
		Key string `json:"sign_pub"` // compared with r.Key, which is already checked
	}
	if err := unmarshal(r, &stored); err != nil {
		return nil, err
	}
	if stored.Key != r.Key {
		return nil, errMisfiled
	}
	stored.User.Key = k
	return valid(stored.User)
}

// DecodeRoom reads the record of a room.
func DecodeRoom(r stream.Record) (*bus.Room, error) {
	id, err := bus.ParseRoomID(r.Key)
	if err != nil {
		return nil, errMisfiled
	}
	var room bus.Room
	if err := unmarshal(r, &room); err != nil {
		return nil, err
	}
	if room.ID != id {
		return nil, errMisfiled
	}
	return valid(room)
}

// DecodeMember reads the record of a membership.
func DecodeMember(r stream.Record) (*bus.Membership, error) {
	return decodeMember(r, func(string) bool { return false })
}

// decodeMember is DecodeMember with a function that reports whether a user's key is known
// to be valid.
func decodeMember(r stream.Record, known func(user string) bool) (*bus.Membership, error) {
	room, user, ok := strings.Cut(r.Key, ".")
	id, err := bus.ParseRoomID(room)
	if !ok || err != nil {
		return nil, errMisfiled
	}
	var k bus.UserKey
	if known(user) {
		_, err = hex.Decode(k[:], []byte(user))
	} else {
		k, err = bus.ParseUserKey(user)
	}
	if err != nil || k.Hex() != user {
		return nil, errMisfiled
	}
	var stored struct {
		bus.Membership
		User string `json:"user"` // compared with r.Key, which is already checked
	}
	if err := unmarshal(r, &stored); err != nil {
		return nil, err
	}
	if stored.Room != id || stored.User != user {
		return nil, errMisfiled
	}
	stored.Membership.User = k
	return valid(stored.Membership)
}

func valid[T interface{ Validate() error }](v T) (*T, error) {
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
