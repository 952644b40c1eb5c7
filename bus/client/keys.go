package client

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"io"
	"iter"
	"log/slog"
	"maps"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/seal"
)

const (
	// keysFresh is how long a client sends without asking for a newer epoch. If no
	// node answers, it continues for up to keysStale, and asks again once per
	// keysAgain.
	keysFresh = 30 * time.Second
	keysAgain = 10 * time.Second
	keysStale = 5 * time.Minute
	// A message under an unknown epoch makes the client ask the servers. For each
	// sender, it may ask in vain askBurst times at once, and then once per askAgain. A
	// member who sends invalid messages can therefore neither make all clients ask for
	// each of them, nor use up the questions for other senders.
	askBurst = 8
	askAgain = time.Second
	// keyUpload is how much later than a new epoch its keys may arrive at the servers.
	// Only owners, and admins who can appoint one, see an epoch before its keys are there.
	keyUpload = 10 * time.Second
	// oldEpochGrace is how long messages of the previous epoch are accepted in a room
	// that is not durable. They may have been in flight when the epoch ended.
	oldEpochGrace = time.Minute
	// clockTolerance is the greatest age of a message in a room that is not durable,
	// by the clocks of both machines. An older one is a replay.
	clockTolerance = 5 * time.Minute
	rekeyTries     = 8
	grantPage      = 32 // envelopes in one request
)

// KeysConfig configures Keys. API, Identity and Trust are required.
type KeysConfig struct {
	API      *Client
	Identity seal.Identity // the same as that of API
	Trust    TrustStore    // what the client remembers of other users and rooms: see FileTrust

	// OnAlert is called when the client refuses an answer of the servers or a message,
	// and when messages are missing. It may be called from several goroutines at once.
	// Nil: the alerts only go to Log.
	OnAlert func(Alert)
	Log     *slog.Logger     // nil: silent
	Now     func() time.Time // nil: time.Now
	Rand    io.Reader        // nil: crypto/rand; safe for concurrent use
}

// Alert is a warning that a person should see. Err is a *bus.Error.
type Alert struct {
	Room bus.RoomID
	User bus.UserKey // the user whom it concerns; zero: none in particular
	Err  error
}

// Keys holds a user's keys of encrypted rooms, and verifies what the servers say about
// them. It accepts only what the right user has signed, and what does not contradict
// anything seen before (docs/reference/encryption.md, docs/security/decisions/rooms.md). Keys is safe for concurrent
// use.
//
// If Keys refuses an answer of the servers, the error is Forbidden and names the
// contradiction. A retry does not help.
type Keys struct {
	cfg      KeysConfig
	rooms    sync.Map // *roomKeys by id
	privates sync.Map // *seal.PrivateKey by its number
}

// NewKeys returns Keys without connecting. The error is Invalid if a required field is
// missing, or if API has another identity.
func NewKeys(cfg KeysConfig) (*Keys, error) {
	if cfg.API == nil || cfg.Identity == nil || cfg.Trust == nil {
		return nil, bus.E(bus.Invalid, "keys need an API, an identity and a store of what is trusted")
	}
	if cfg.API.Key() != cfg.Identity.Key() {
		return nil, bus.E(bus.Invalid, "keys need the API of their own identity")
	}
	cfg.Log, cfg.Rand = cmp.Or(cfg.Log, slog.New(slog.DiscardHandler)), cmp.Or(cfg.Rand, rand.Reader)
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	return &Keys{cfg: cfg}, nil
}

func (k *Keys) alert(room bus.RoomID, user bus.UserKey, err error) {
	k.cfg.Log.Warn("encrypted room", "room", room, "user", user, "err", err)
	if k.cfg.OnAlert != nil {
		k.cfg.OnAlert(Alert{room, user, err})
	}
}

// trust passes what the client remembers to f, and stores what f changes.
func (k *Keys) trust(f func(*Trust)) error {
	return k.cfg.Trust.Update(func(t *Trust) error { f(t); return nil })
}

// today is the time as a Trust has it.
func (k *Keys) today() time.Time { return k.cfg.Now().UTC().Truncate(time.Second) }

func (k *Keys) private(n uint64) (*seal.PrivateKey, error) {
	if p, known := k.privates.Load(n); known {
		return p.(*seal.PrivateKey), nil
	}
	p, err := seal.NewPrivateKey(k.cfg.Identity, n)
	if err == nil && n <= 1024 { // numbers come from envelopes, which an attacker can write; the limit bounds the memory
		k.privates.Store(n, p)
	}
	return p, err
}

// Announce returns the user's encryption key, and publishes it if the servers have
// none. The error is Forbidden if the servers have a key that does not belong to this
// identity.
func (k *Keys) Announce(ctx context.Context) (bus.EncryptionKey, error) {
	me, err := k.cfg.API.Me(ctx)
	if err != nil {
		return bus.EncryptionKey{}, err
	}
	if has := me.EncryptionKey; has != nil {
		p, err := k.private(has.N)
		if err != nil {
			return bus.EncryptionKey{}, err
		}
		if _, hash := p.Public(); hash != seal.HashOf(has.Public) {
			err := bus.E(bus.Forbidden, "the servers have encryption key %d for us, and it is not ours", has.N)
			k.alert("", k.cfg.Identity.Key(), err)
			return bus.EncryptionKey{}, err
		}
		return *has, k.pinKeys([]bus.MemberKey{{SignPub: k.cfg.Identity.Key(), EncryptionKey: has}})
	}
	n := uint64(1)
	if err := k.trust(func(t *Trust) { n = max(n, t.Users[k.cfg.Identity.Key()].N) }); err != nil {
		return bus.EncryptionKey{}, err
	}
	return k.publish(ctx, n)
}

// Renew publishes a new encryption key of the user. Owners use it from the next epoch
// of their rooms on. The previous key still opens what was encrypted for it.
func (k *Keys) Renew(ctx context.Context) (bus.EncryptionKey, error) {
	has, err := k.Announce(ctx)
	if err != nil {
		return bus.EncryptionKey{}, err
	}
	return k.publish(ctx, has.N+1)
}

func (k *Keys) publish(ctx context.Context, n uint64) (bus.EncryptionKey, error) {
	p, err := k.private(n)
	if err != nil {
		return bus.EncryptionKey{}, err
	}
	bound, err := p.Bind(k.cfg.Identity, k.cfg.Now())
	if err != nil {
		return bus.EncryptionKey{}, err
	}
	if _, err := k.cfg.API.SetEncryptionKey(ctx, bound); err != nil {
		return bus.EncryptionKey{}, err
	}
	return bound, k.pinKeys([]bus.MemberKey{{SignPub: k.cfg.Identity.Key(), EncryptionKey: &bound}})
}

// pinKeys checks encryption keys against the known ones, and remembers them.
func (k *Keys) pinKeys(members []bus.MemberKey) error {
	return k.cfg.Trust.Update(func(t *Trust) error {
		for _, m := range members {
			if err := t.encryptionKey(m.SignPub, m.EncryptionKey, k.today()); err != nil {
				return err
			}
		}
		return nil
	})
}

// Resolve returns the key of a user, who is named by handle or key. It remembers for
// which key a handle stands. The error is Forbidden if the servers later give another
// key for the same handle.
func (k *Keys) Resolve(ctx context.Context, name string) (bus.UserKey, error) {
	key, named, err := k.find(ctx, name)
	if err != nil || !named {
		return key, err
	}
	if err = k.cfg.Trust.Update(func(t *Trust) error { return t.handle(bus.Handle(name), key) }); err != nil {
		k.alert("", key, err)
		return bus.UserKey{}, err
	}
	return key, nil
}

// find asks the servers for the key of a user, unless name is that key. named reports
// whether it is a handle.
func (k *Keys) find(ctx context.Context, name string) (key bus.UserKey, named bool, err error) {
	if key, err = bus.ParseUserKey(name); err == nil {
		return key, false, nil
	}
	u, err := k.cfg.API.User(ctx, name)
	return u.SignPub, true, err
}

// UserNumber has the number that two users compare, for example by phone. If both see
// the same number, each has the other's true key.
type UserNumber struct {
	User     bus.UserKey  `json:"sign_pub"`
	NKey     string       `json:"nkey"`
	Number   string       `json:"number"`
	Was      *bus.UserKey `json:"was"`      // the key for which this handle stood before, if it was another
	Verified *time.Time   `json:"verified"` // when the numbers were compared; null: never
	Admin    bool         `json:"admin"`    // this user trusts them to appoint owners
}

// Number returns the number to compare with a user, who is named by handle or key.
// Unlike Resolve, it accepts a handle that stands for another key than before, and
// returns the old key in Was.
func (k *Keys) Number(ctx context.Context, name string) (UserNumber, error) {
	key, _, err := k.find(ctx, name)
	if err != nil {
		return UserNumber{}, err
	}
	out := UserNumber{User: key, NKey: key.NKey(), Number: seal.UserNumber(k.cfg.Identity.Key(), key)}
	err = k.trust(func(t *Trust) {
		if was, ok := t.Handles[bus.Handle(name)]; ok && was != key {
			out.Was = &was
		}
		out.Verified = t.Users[key].Verified
		_, out.Admin = t.Admins[key]
	})
	return out, err
}

// Confirm records that both users have the same number. From then on, the handle name
// stands for this key. If admin is true, the user is also trusted to appoint owners.
func (k *Keys) Confirm(name string, user bus.UserKey, admin bool) error {
	now := k.today()
	return k.trust(func(t *Trust) {
		u := t.Users[user]
		u.Verified, u.Seen = &now, cmp.Or(u.Seen, now)
		t.Users[user] = u
		if h, err := bus.ParseHandle(name); err == nil {
			t.Handles[h] = user
		}
		if admin {
			t.Admins[user] = TrustedAdmin{Seen: now}
		}
	})
}

// TrustAdmin makes the client accept the owners whom this admin appoints.
func (k *Keys) TrustAdmin(admin bus.UserKey) error {
	return k.trust(func(t *Trust) {
		if _, known := t.Admins[admin]; !known {
			t.Admins[admin] = TrustedAdmin{Seen: k.today()}
		}
	})
}

// ConfirmRoom records that the members have compared the number of a room, and that it
// is the same. The error is Conflict if the room has a newer epoch.
func (k *Keys) ConfirmRoom(s RoomStanding) error {
	now := k.today()
	return k.cfg.Trust.Update(func(t *Trust) error {
		r := t.Rooms[s.Room]
		if r.Epoch != s.Epoch || r.Roster != s.Roster {
			return bus.E(bus.Conflict, "room %s has another epoch by now: compare again", s.Room)
		}
		r.Verified, r.Appointed = &now, s.Epoch
		t.Rooms[s.Room] = r
		return nil
	})
}

// ForgetRoom makes the client accept the epochs that the servers show next, even if it
// has seen newer ones. This is necessary after the restore of a backup. The client still
// remembers that the room is encrypted. Other programs that use the same TrustStore have
// to be restarted.
func (k *Keys) ForgetRoom(ctx context.Context, id bus.RoomID) error {
	r := k.of(id)
	if err := r.enter(ctx); err != nil {
		return err
	}
	defer r.leave()
	if err := k.trust(func(t *Trust) {
		if was, known := t.Rooms[id]; known {
			t.Rooms[id] = TrustedRoom{Seen: was.Seen}
		}
	}); err != nil {
		return err
	}
	r.chain, r.secrets, r.checked, r.told = nil, map[uint64]seal.Key{}, time.Time{}, 0
	r.copyEpochs()
	return nil
}

// RoomStanding is the state of an encrypted room. All fields are verified, except
// RekeyRequired, Why and Waiting, which come from the servers.
type RoomStanding struct {
	Room          bus.RoomID          `json:"room"`
	Epoch         uint64              `json:"epoch"` // 0: the room has no key yet
	Roster        seal.Hash           `json:"roster"`
	Number        string              `json:"number"`   // to compare with other members; empty without an epoch
	Verified      *time.Time          `json:"verified"` // when the numbers were compared, in this epoch or an earlier one; null: never
	Signer        *bus.UserKey        `json:"signer"`
	Members       int                 `json:"members"` // in the signed member list
	HasKey        bool                `json:"has_key"` // this user can read and write
	Owner         bool                `json:"owner"`   // whether this user is an owner in the list, or before the first list, has created the room
	RekeyRequired bool                `json:"rekey_required"`
	Why           []bus.RekeyReason   `json:"why"`
	Waiting       []bus.WaitingMember `json:"waiting"`
	Promised      int                 `json:"promised"`  // how many of Waiting get the next key because an owner has admitted them
	Appointed     []Appointed         `json:"appointed"` // owners whom admins have appointed since the numbers were compared
}

// Room reads the keys of a room from the servers, verifies them, and returns the state
// of the room. A user's first call reads the room's whole history. If ctx ends before, the next
// call goes on.
func (k *Keys) Room(ctx context.Context, id bus.RoomID) (RoomStanding, error) {
	r, err := k.open(ctx, id)
	if err != nil {
		return RoomStanding{}, err
	}
	defer r.leave()
	if err := r.checkSkipped(ctx); err != nil {
		return RoomStanding{}, err
	}
	return r.standing(ctx)
}

// open waits for its turn, and reads the keys of a room from the servers. Unless it fails,
// the caller must leave.
func (k *Keys) open(ctx context.Context, id bus.RoomID) (*roomKeys, error) {
	r := k.of(id)
	err := r.enter(ctx)
	if err == nil {
		if err = r.refresh(ctx); err != nil {
			r.leave()
		}
	}
	return r, err
}

// of returns the roomKeys of a room. There is only one for each room.
func (k *Keys) of(id bus.RoomID) *roomKeys {
	known, ok := k.rooms.Load(id)
	if !ok {
		r := &roomKeys{keys: k, id: id, turn: make(chan struct{}, 1), secrets: map[uint64]seal.Key{}, asks: map[bus.UserKey]*asks{}}
		r.copyEpochs()
		known, _ = k.rooms.LoadOrStore(id, r)
	}
	return known.(*roomKeys)
}

// roomKeys is what the client has verified about one room. Its methods need turn,
// which is also held while the servers are asked, so that nobody decides on an
// incomplete answer.
type roomKeys struct {
	keys *Keys
	id   bus.RoomID
	turn chan struct{}

	chain   chain
	secrets map[uint64]seal.Key // this user's room keys, by epoch
	answer  bus.RoomKeys        // the newest answer of the servers, without epochs
	checked time.Time           // when the newest answer came
	silent  time.Time           // when the servers last gave no answer to current
	asks    map[bus.UserKey]*asks
	moved   time.Time // when the newest epoch was first seen
	told    uint64    // this program has told its user of the appointments up to this epoch
	sender  *seal.Sender

	rechecked      time.Time // when the last successful request of recheck began, by the real clock
	recheckedAfter uint64    // it has read the epochs after this one

	known atomic.Pointer[knownEpochs]
}

// knownEpochs is a copy of what is needed to decrypt messages. Its readers do not wait
// while another goroutine asks the servers.
type knownEpochs struct {
	epochs map[uint64]seal.Epoch // those whose key this user has
	newest uint64
	moved  time.Time
}

// copyEpochs updates the copy. The caller holds turn.
func (r *roomKeys) copyEpochs() {
	s := &knownEpochs{epochs: map[uint64]seal.Epoch{}, newest: r.newest().Epoch, moved: r.moved}
	for epoch, key := range r.secrets {
		s.epochs[epoch] = seal.Epoch{Roster: r.chain.at(epoch), Key: key}
	}
	r.known.Store(s)
}

func (r *roomKeys) enter(ctx context.Context) error {
	select {
	case r.turn <- struct{}{}:
		return nil
	case <-ctx.Done():
		return bus.E(bus.Unavailable, "the keys of room %s are still being asked for: %w", r.id, ctx.Err())
	}
}

func (r *roomKeys) leave() { <-r.turn }

func (r *roomKeys) newest() *seal.Roster { return r.chain.newest() }

func (r *roomKeys) standing(ctx context.Context) (RoomStanding, error) {
	s := RoomStanding{Room: r.id, RekeyRequired: r.answer.RekeyRequired, Why: r.answer.Why, Waiting: r.answer.Waiting, Owner: r.answer.Creator == r.keys.cfg.Identity.Key(), Appointed: []Appointed{}}
	n := r.newest()
	if n.Epoch == 0 {
		return s, nil
	}
	_, s.HasKey = r.secrets[n.Epoch]
	s.Epoch, s.Roster, s.Number, s.Members, s.Signer = n.Epoch, n.Hash(), seal.RoomNumber(n), len(n.Members), &n.Signer
	promised, err := r.promised(ctx)
	if err != nil {
		return s, err
	}
	s.Owner, s.Promised = n.IsOwner(r.keys.cfg.Identity.Key()), len(promised)
	err = r.keys.trust(func(t *Trust) {
		known := t.Rooms[r.id]
		s.Verified, s.Appointed = known.Verified, appointments(r.chain, known.Appointed)
	})
	return s, err
}

// promised returns the waiting members whom an owner has admitted in advance.
func (r *roomKeys) promised(ctx context.Context) (out []Admission, err error) {
	taken := map[bus.UserKey]bool{} // places of members who have left, each for one user
	for _, w := range r.answer.Waiting {
		word, err := seal.ParseAdmission(w.Admission)
		if err != nil || !w.Key {
			continue
		}
		if err := r.reach(ctx, word.Epoch); err != nil {
			return nil, err
		}
		if !word.Good(r.id, w.User, r.chain, r.keys.cfg.Now()) {
			if taken[word.Owner] || !r.succeeds(word, w.User) {
				continue
			}
			taken[word.Owner] = true
		}
		out = append(out, Admission{w.User, lower(word.Role, w.Role)})
	}
	return out, nil
}

// lower returns the role with fewer rights.
func lower(a, b bus.RoomRole) bus.RoomRole {
	if b.Rank() < a.Rank() {
		return b
	}
	return a
}

// refresh reads new epochs, and the newest known one again: this user's key of it may
// have arrived. After the restore of a backup, the room may have another epoch with the
// same number. Nobody could read what is sent under the old one.
func (r *roomKeys) refresh(ctx context.Context) error {
	return r.refreshAfter(ctx, max(r.newest().Epoch, 1)-1)
}

// errMoved says that another program of this user has remembered another epoch since the
// servers were asked.
var errMoved = errors.New("another program knows more")

// refreshAfter reads the epochs after the given one and verifies them. If one is not
// valid, it changes nothing and returns the reason.
//
// A new program begins with what the user's programs remember, and not with epoch 1. If they
// remember nothing, it has to believe the first roster that it is shown, whichever that is. So it
// skips a long history as far as the servers say, until checkSkipped.
func (r *roomKeys) refreshAfter(ctx context.Context, after uint64) error {
	for {
		// What the servers show is judged by what was known before they were asked: they
		// cannot show an epoch that another program of this user makes meanwhile.
		var known TrustedRoom
		if err := r.keys.trust(func(t *Trust) { known = t.Rooms[r.id] }); err != nil {
			return err
		}
		if len(r.chain) == 0 {
			after = max(known.begin(), 1) - 1
		}
		if err := r.readAfter(ctx, after, known); !errors.Is(err, errMoved) {
			return err
		}
	}
}

func (r *roomKeys) readAfter(ctx context.Context, after uint64, known TrustedRoom) (err error) {
	now := r.keys.cfg.Now()
	chain, envelopes := slices.Clone(r.chain), map[uint64][]byte{}
	var answer bus.RoomKeys
	for answer, err = range r.pages(ctx, bus.UserKey{}, after) {
		if err != nil {
			return err
		}
		if len(chain) == 0 && known.Epoch == 0 && after == 0 && answer.Next > 0 && answer.Begin > answer.Next {
			return r.readAfter(ctx, answer.Begin-1, known)
		}
		for _, e := range answer.Epochs {
			if chain, err = r.believe(chain, answer.Creator, e, after); err != nil {
				return r.alarmed(err)
			}
			envelopes[e.Epoch] = e.Envelope
		}
	}
	if err := r.pin(chain, answer.Epoch, known, now); err != nil {
		if errors.Is(err, errMoved) {
			return err
		}
		return r.alarmed(err)
	}
	if chain.newest().Epoch > r.newest().Epoch {
		r.moved = now
	}
	answer.Epochs = nil
	r.chain, r.answer, r.checked = chain, answer, now
	if err := r.tellAppointments(ctx); err != nil {
		return err
	}
	maps.Copy(r.secrets, r.unseal(envelopes, bus.UserKey{}, r.keys.private))
	r.copyEpochs()
	return nil
}

// pages yields the epochs after the given one as the servers have them, with this user's
// keys, or those of an identity that they had before.
func (r *roomKeys) pages(ctx context.Context, former bus.UserKey, after uint64) iter.Seq2[bus.RoomKeys, error] {
	return func(yield func(bus.RoomKeys, error) bool) {
		for {
			page, err := r.keys.cfg.API.FormerRoomKeys(ctx, r.id, former, after)
			if !yield(page, err) || err != nil || page.Next <= after || len(page.Epochs) == 0 { // the last page, or pages that never end
				return
			}
			after = page.Next
		}
	}
}

// alarmed raises an alert for an error, unless the error only concerns the user's own
// files.
func (r *roomKeys) alarmed(err error) error {
	if bus.CodeOf(err) != bus.Invalid {
		r.keys.alert(r.id, bus.UserKey{}, err)
	}
	return err
}

// parse reads a member list that the servers show.
func (r *roomKeys) parse(e bus.RoomEpoch) (*seal.Roster, error) {
	roster, err := seal.ParseRoster(e.Roster)
	if bus.CodeOf(err) == bus.Conflict { // of a newer release
		return nil, err
	}
	if err != nil {
		return nil, bus.E(bus.Forbidden, "the servers show a roster of room %s that is none: %w", r.id, err)
	}
	if roster.Epoch != e.Epoch {
		return nil, bus.E(bus.Forbidden, "the servers show the roster of epoch %d of room %s as that of epoch %d", roster.Epoch, r.id, e.Epoch)
	}
	return roster, nil
}

// believe verifies the next member list and appends it to the chain. The first one after an
// epoch of which the chain has none is proven by pin, which knows its successor or itself, or is
// the first that this user sees.
func (r *roomKeys) believe(chain chain, creator bus.UserKey, e bus.RoomEpoch, after uint64) (chain, error) {
	roster, err := r.parse(e)
	if err != nil {
		return nil, err
	}
	if same := chain.at(e.Epoch); same != nil {
		if roster.Room != r.id || roster.Hash() != same.Hash() {
			return nil, r.another(e.Epoch)
		}
		return chain, nil
	}
	if len(chain) == 0 && after > 0 && e.Epoch == after+1 && roster.Room == r.id {
		return append(chain, roster), nil
	}
	var before *seal.Roster
	if len(chain) > 0 {
		before = chain.newest()
	}
	var admins map[bus.UserKey]TrustedAdmin
	if roster.Appointed != nil {
		if err := r.keys.trust(func(t *Trust) { admins = t.Admins }); err != nil {
			return nil, err
		}
	}
	trusted := func(k bus.UserKey) bool { _, ok := admins[k]; return ok }
	if err := roster.Follows(before, r.id, creator, trusted); err != nil {
		return nil, err
	}
	return append(chain, roster), nil
}

func (r *roomKeys) another(epoch uint64) error {
	return bus.E(bus.Forbidden, "the servers show another roster of room %s, epoch %d, than before", r.id, epoch).WithHint(afterRestore, r.id)
}

// afterRestore is the hint for a user whose servers show less than before.
const afterRestore = "if a backup was restored: unibusctl room verify %s --accept, then restart your programs"

// pin checks the chain, of which the servers say that it has so many epochs, against the
// remembered state of the room, and remembers the new one. The error is errMoved if known is
// not that state any more.
func (r *roomKeys) pin(chain chain, epochs uint64, known TrustedRoom, now time.Time) error {
	return r.keys.cfg.Trust.Update(func(t *Trust) error {
		was := t.Rooms[r.id]
		newest, same := chain.newest(), chain.at(known.Epoch)
		switch {
		case was.Epoch != known.Epoch || was.Roster != known.Roster:
			return errMoved
		case epochs < was.Epoch:
			return bus.E(bus.Forbidden, "the servers show epoch %d of room %s; there was an epoch %d: they show an old state", epochs, r.id, was.Epoch).WithHint(afterRestore, r.id)
		case newest.Epoch != epochs:
			return bus.E(bus.Forbidden, "the servers say that room %s has %d epochs, and there are %d: they show an old state, or none", r.id, epochs, newest.Epoch).WithHint(afterRestore, r.id)
		case was.Epoch > 0 && (same == nil || same.Hash() != was.Roster):
			return bus.E(bus.Forbidden, "the servers show another epoch %d of room %s than before: the room's history was changed", was.Epoch, r.id).WithHint(afterRestore, r.id)
		case newest.Epoch == 0:
			return nil
		}
		next := was
		if was.Epoch != newest.Epoch {
			next.Epoch, next.Roster, next.Seen = newest.Epoch, newest.Hash(), now.UTC().Truncate(time.Second)
		}
		next.Appointed = max(was.Appointed, newest.Epoch)
		if untold := appointments(chain, was.Appointed); len(untold) > 0 {
			next.Appointed = untold[0].Epoch - 1
		}
		if first := chain[0]; was.Epoch == 0 && first.Epoch > 1 {
			next.Skipped = Skipped{first.Epoch, first.Hash()}
		}
		t.Rooms[r.id] = next
		return nil
	})
}

// unseal decrypts keys of epochs that this user does not have. They are sealed for them,
// or for an identity that they had before.
func (r *roomKeys) unseal(envelopes map[uint64][]byte, of bus.UserKey, private func(n uint64) (*seal.PrivateKey, error)) map[uint64]seal.Key {
	found := map[uint64]seal.Key{}
	for _, epoch := range slices.Sorted(maps.Keys(envelopes)) {
		if _, has := r.secrets[epoch]; has || envelopes[epoch] == nil || r.chain.at(epoch) == nil {
			continue
		}
		var key seal.Key
		var p *seal.PrivateKey
		n, err := seal.EnvelopeN(envelopes[epoch])
		if err == nil {
			p, err = private(n)
		}
		if err == nil {
			key, err = seal.OpenEnvelope(envelopes[epoch], p, r.chain.at(epoch), r.newest())
		}
		if err != nil {
			r.keys.alert(r.id, of, err) // continue without this key
			continue
		}
		found[epoch] = key
	}
	return found
}

// current returns the newest epoch, to encrypt with. It fails if this user has no key
// of that epoch: a removed member could read a message under an older one.
func (r *roomKeys) current(ctx context.Context) (seal.Epoch, error) {
	now := r.keys.cfg.Now()
	if age := now.Sub(r.checked); age > keysStale || age > keysFresh && now.Sub(r.silent) > keysAgain {
		err := r.refresh(ctx)
		switch {
		case err == nil:
		case bus.CodeOf(err) == bus.Unavailable && age <= keysStale:
			r.silent = r.keys.cfg.Now() // the question may have taken longer than keysAgain
		default:
			return seal.Epoch{}, err
		}
	}
	n := r.newest()
	if n.Epoch == 0 {
		return seal.Epoch{}, bus.E(bus.Conflict, "room %s has no key yet: who made it makes one", r.id).WithHint("unibusctl room rekey %s", r.id)
	}
	key, ok := r.secrets[n.Epoch]
	if !ok && r.mayAsk(r.keys.cfg.Identity.Key()) {
		if err := r.refresh(ctx); err != nil {
			return seal.Epoch{}, err
		}
		n = r.newest()
		key, ok = r.secrets[n.Epoch]
	}
	if !ok {
		return seal.Epoch{}, r.noKey(n)
	}
	return seal.Epoch{Roster: n, Key: key}, nil
}

func (r *roomKeys) noKey(n *seal.Roster) error {
	if _, in := n.Member(r.keys.cfg.Identity.Key()); !in {
		return bus.E(bus.Forbidden, "no owner of room %s has admitted us to epoch %d yet", r.id, n.Epoch).
			WithHint("an owner runs: unibusctl room rekey %s --admit %s", r.id, r.keys.cfg.Identity.Key().NKey())
	}
	return bus.E(bus.Unavailable, "our key of epoch %d of room %s is not there yet", n.Epoch, r.id).
		WithHint("if it does not come within ten seconds, an owner runs: unibusctl room rekey %s", r.id)
}

// seal encrypts messages, at most seal.MaxTogether.
func (r *roomKeys) seal(ctx context.Context, messages ...seal.Plain) ([][]byte, error) {
	if err := r.enter(ctx); err != nil {
		return nil, err
	}
	defer r.leave()
	e, err := r.current(ctx)
	if err != nil {
		return nil, err
	}
	if r.sender == nil {
		if r.sender, err = seal.NewSender(r.keys.cfg.Identity, r.keys.cfg.Rand, r.keys.cfg.Now); err != nil {
			return nil, err
		}
	}
	return r.sender.Seal(e, messages...)
}

// file prepares the encryption of a file.
func (k *Keys) file(ctx context.Context, id bus.RoomID, name bus.BlobName) (*seal.File, error) {
	r := k.of(id)
	if err := r.enter(ctx); err != nil {
		return nil, err
	}
	defer r.leave()
	e, err := r.current(ctx)
	if err != nil {
		return nil, err
	}
	return seal.NewFile(e, k.cfg.Identity, name, k.cfg.Rand, k.cfg.Now())
}

// opener returns a writer that decrypts a file into w.
func (k *Keys) opener(ctx context.Context, id bus.RoomID, name bus.BlobName, w io.Writer) *seal.Opener {
	r := k.of(id)
	return seal.NewOpener(name, w, func(epoch uint64) (seal.Epoch, error) { return r.ask(ctx, k.cfg.Identity.Key(), epoch) })
}

// encrypted reports whether a room is encrypted. said is what the servers say. If they
// call a room unencrypted that the client remembers as encrypted, the error is
// Forbidden. Otherwise they could make a sender publish in plaintext. A nil k has
// nothing to remember.
func (k *Keys) encrypted(id bus.RoomID, said bool) (bool, error) {
	if said || k == nil {
		return said, nil
	}
	known := false
	err := k.trust(func(t *Trust) { _, known = t.Rooms[id] })
	if err == nil && known {
		err = bus.E(bus.Forbidden, "the servers say that room %s is not encrypted, and it is", id)
		k.alert(id, bus.UserKey{}, err)
	}
	return false, err
}

// epoch returns an epoch that is named in a message or a file of the sender. The error
// is Unavailable if this user's key of that epoch may still arrive. It is NotFound if
// the epoch was made without this user: a new member has no older keys, and that is no
// attack.
func (r *roomKeys) epoch(ctx context.Context, sender bus.UserKey, epoch uint64) (seal.Epoch, error) {
	if err := r.reach(ctx, epoch); err != nil {
		return seal.Epoch{}, keyLookupError{err}
	}
	key, ok := r.secrets[epoch]
	// An existing epoch without a key for this user is not the fault of the sender.
	if epoch <= r.newest().Epoch {
		sender = bus.UserKey{}
	}
	if !ok && epoch >= 1 && r.mayAsk(sender) {
		err := r.refreshAfter(ctx, min(r.newest().Epoch, epoch-1))
		if err == nil {
			err = r.reach(ctx, epoch) // a new program begins with the newest epochs
		}
		if err != nil {
			r.asks[sender].left++ // the sender did not cause this failure, so it does not count
			return seal.Epoch{}, keyLookupError{err}
		}
		if key, ok = r.secrets[epoch]; ok {
			r.asks[sender].left++ // the epoch exists: only requests in vain count
		} else {
			r.asks[sender].at = r.keys.cfg.Now() // or each slow request would earn the next one
		}
	}
	if ok {
		return seal.Epoch{Roster: r.chain.at(epoch), Key: key}, nil
	}
	if at := r.chain.at(epoch); at != nil {
		me := r.keys.cfg.Identity.Key()
		if _, in := at.Member(me); !in {
			return seal.Epoch{}, bus.E(bus.NotFound, "we have no key of epoch %d of room %s, because we are not in its roster", epoch, r.id).
				WithHint("an owner runs: unibusctl room grant %s %s", r.id, me.NKey())
		}
	}
	if n := r.newest(); n.Epoch == epoch && epoch > 0 && r.keys.cfg.Now().Sub(r.moved) < keyUpload {
		return seal.Epoch{}, r.noKey(n)
	}
	return seal.Epoch{}, bus.E(bus.Forbidden, "a message of room %s is under epoch %d, of which we have no key", r.id, epoch)
}

// asks limits the questions to the servers that one sender can cause.
type asks struct {
	left float64 // questions that are still allowed, as of at
	at   time.Time
}

func (r *roomKeys) mayAsk(sender bus.UserKey) bool {
	now := r.keys.cfg.Now()
	a := r.asks[sender]
	if a == nil {
		if len(r.asks) > seal.MaxMembers { // some are of removed members
			clear(r.asks)
		}
		a = &asks{askBurst, now}
		r.asks[sender] = a
	}
	a.left, a.at = min(askBurst, a.left+float64(now.Sub(a.at))/float64(askAgain)), now
	if a.left < 1 {
		return false
	}
	a.left--
	return true
}

// listener decrypts the messages of one subscription, or of one page of history.
type listener struct {
	keys    *roomKeys
	known   seal.Signatures
	tracker *seal.Tracker
	live    bool // the room is not durable, so messages must be recent
	partial bool // it gets only some messages, so gaps mean nothing

	created time.Time // the stored messages that open gets have existed at this time

	// hidden is how many messages are hidden, according to the servers, beyond those
	// gaps in the senders' counts that it has explained.
	hidden uint64
}

func (r *roomKeys) listen(live bool) *listener {
	return &listener{keys: r, tracker: seal.NewTracker(), live: live, created: time.Now()}
}

// open decrypts a message, and refuses one that has arrived before. It raises an alert
// if a message is missing or late.
func (l *listener) open(ctx context.Context, sender bus.UserKey, topic string, raw []byte) ([]byte, error) {
	m, err := l.fetchAndDecrypt(ctx, sender, topic, raw, l.created)
	return l.accept(sender, m, err)
}

// fetchAndDecrypt is decrypt for a message whose key may have to be requested. See decryptStored
// for existed.
func (l *listener) fetchAndDecrypt(ctx context.Context, sender bus.UserKey, topic string, raw []byte, existed time.Time) (seal.Message, error) {
	if !l.live {
		return l.decryptStored(ctx, sender, topic, raw, existed)
	}
	return l.decrypt(sender, topic, raw, func(epoch uint64) (seal.Epoch, error) { return l.keys.ask(ctx, sender, epoch) })
}

// accept is the second half of open. It needs the messages in the order in which they
// came.
func (l *listener) accept(sender bus.UserKey, m seal.Message, err error) ([]byte, error) {
	if err == nil {
		err = l.timely(sender, m)
	}
	var order seal.Order
	if err == nil {
		order, err = l.tracker.See(sender, m)
	}
	k := l.keys.keys
	if err != nil {
		if bus.CodeOf(err) != bus.Unavailable && (l.live || !mayDecryptLater(err)) { // otherwise it is tried again
			k.alert(l.keys.id, sender, err)
		}
		return nil, err
	}
	switch {
	case order.Missing > 0 && !l.partial:
		hidden := min(order.Missing, l.hidden)
		l.hidden -= hidden
		if hidden > 0 { // nobody can prove that it was hidden by somebody with the right to do so
			k.alert(l.keys.id, sender, bus.E(bus.NotFound, "%d messages of %s are hidden, the servers say", hidden, sender))
		}
		if order.Missing > hidden {
			k.alert(l.keys.id, sender, bus.E(bus.Unavailable, "%d messages of %s have not come", order.Missing-hidden, sender))
		}
	case order.Late:
		k.alert(l.keys.id, sender, bus.E(bus.Conflict, "message %d of %s has come after a later one", m.Counter, sender))
	}
	return m.Payload, nil
}

// decrypt is the first half of open. It is safe for concurrent use if key is.
func (l *listener) decrypt(sender bus.UserKey, topic string, raw []byte, key func(epoch uint64) (seal.Epoch, error)) (seal.Message, error) {
	epoch, err := seal.MessageEpoch(raw)
	if bus.CodeOf(err) == bus.Conflict {
		return seal.Message{}, err
	}
	if err != nil {
		return seal.Message{}, bus.E(bus.Forbidden, "a message in room %s is not encrypted", l.keys.id)
	}
	e, err := key(epoch)
	if err != nil {
		return seal.Message{}, err
	}
	return e.Open(sender, topic, raw, &l.known)
}

// errNoKey is returned by have. The servers may know the key.
var errNoKey = bus.E(bus.Unavailable, "the key of a message is not known yet")

// have returns an epoch whose key this user has. It does not ask the servers.
func (r *roomKeys) have(epoch uint64) (seal.Epoch, error) {
	if e, ok := r.known.Load().epochs[epoch]; ok {
		return e, nil
	}
	return seal.Epoch{}, errNoKey
}

// ask returns an epoch like have, and asks the servers if the key is missing.
func (r *roomKeys) ask(ctx context.Context, sender bus.UserKey, epoch uint64) (seal.Epoch, error) {
	if e, err := r.have(epoch); err == nil {
		return e, nil
	}
	if err := r.enter(ctx); err != nil {
		return seal.Epoch{}, err
	}
	defer r.leave()
	return r.epoch(ctx, sender, epoch)
}

// timely refuses messages of another time in a room that is not durable. They are
// replays, or come from a removed member.
func (l *listener) timely(sender bus.UserKey, m seal.Message) error {
	if !l.live {
		return nil
	}
	r, now := l.keys, l.keys.keys.cfg.Now()
	if s := r.known.Load(); m.Epoch < s.newest && now.Sub(s.moved) > oldEpochGrace {
		return bus.E(bus.Forbidden, "a message of %s in room %s is under epoch %d, which is over", sender, r.id, m.Epoch)
	}
	if age := now.Sub(m.SentAt); age.Abs() > clockTolerance {
		return bus.E(bus.Forbidden, "a message of %s in room %s says that it was sent %s ago", sender, r.id, age.Round(time.Second)).
			WithHint("compare the clocks of both machines")
	}
	return nil
}

// Admission names a user whom an owner gives the key of a room, and their role.
type Admission struct {
	User bus.UserKey
	Role bus.RoomRole
}

// RekeyOptions are additional changes for the next epoch. The zero value is the usual
// one.
type RekeyOptions struct {
	Admit       []Admission
	Appointment *seal.Appointment // makes this user an owner: see Appoint
	Force       bool              // make a new key even if the room does not need one

	promised []Admission // members whom an owner has admitted in advance
}

// Rekeyed is the result of Keys.Rekey.
type Rekeyed struct {
	Room    bus.RoomID        `json:"room"`
	Epoch   uint64            `json:"epoch"`
	Members int               `json:"members"`
	Changes []seal.Difference `json:"changes"` // compared with the previous member list
	Already bool              `json:"already"` // the room needed no new key; nothing was changed
	Number  string            `json:"number"`
}

// Rekey gives a room a new key, and with it a new epoch, if it needs one. Only an
// owner can do so; to others it returns Forbidden.
//
// The members of the previous epoch get the new key, except those who have left
// according to the servers. Nobody else gets it, and nobody gets a higher role, unless
// RekeyOptions.Admit names them or an owner has signed an admission: see
// Keys.Admission.
//
// If another owner makes an epoch at the same time, Rekey uses that one if it is
// sufficient, and otherwise tries again. The error is Unavailable if the newest epoch was
// interrupted within the last ten seconds.
func (k *Keys) Rekey(ctx context.Context, id bus.RoomID, o RekeyOptions) (Rekeyed, error) {
	r := k.of(id)
	if err := r.enter(ctx); err != nil {
		return Rekeyed{}, err
	}
	defer r.leave()
	force, waited := o.Force, false
	for try := 1; ; try++ {
		if err := r.refresh(ctx); err != nil {
			return Rekeyed{}, err
		}
		before, o := r.newest(), o
		promised, err := r.promised(ctx)
		if err != nil {
			return Rekeyed{}, err
		}
		o.Force, o.promised = force, promised
		if before.Epoch > 0 && !r.answer.RekeyRequired && !o.Force && o.Appointment == nil && admitted(before, o.Admit) && admitted(before, o.promised) {
			_, in := before.Member(k.cfg.Identity.Key())
			if _, has := r.secrets[before.Epoch]; in && !has {
				if waited { // the epoch was interrupted: soon the room will need the next one
					return Rekeyed{}, r.noKey(before)
				}
				waited = true
				rest(ctx, time.Second) // another owner is probably making the epoch
				continue
			}
			return Rekeyed{Room: id, Epoch: before.Epoch, Members: len(before.Members), Changes: []seal.Difference{}, Already: true, Number: seal.RoomNumber(before)}, nil
		}
		next, err := r.nextEpoch(ctx, before, o)
		if err != nil {
			return Rekeyed{}, err
		}
		_, err = k.cfg.API.NewEpoch(ctx, id, next.Bytes(), next.envelopes)
		if bus.CodeOf(err) == bus.Conflict && try < rekeyTries {
			k.cfg.Log.Info("another epoch was made meanwhile", "room", id, "epoch", next.Epoch, "err", err)
			force, waited = false, false // the other owner's epoch is new enough, and its keys may still be on the way
			continue
		}
		if err != nil {
			return Rekeyed{}, err
		}
		if o.Appointment != nil { // the user has just accepted it
			if err := r.appointed(next.Epoch); err != nil {
				return Rekeyed{}, err
			}
		}
		if err := r.adopt(ctx, next); err != nil {
			return Rekeyed{}, err
		}
		changes := append([]seal.Difference{}, next.Differences(before)...)
		return Rekeyed{Room: id, Epoch: next.Epoch, Members: len(next.Members), Changes: changes, Number: seal.RoomNumber(next.Roster)}, nil
	}
}

// adopt takes over an epoch that the servers have got from this client.
func (r *roomKeys) adopt(ctx context.Context, next *newEpoch) error {
	if err := r.refresh(ctx); err != nil {
		return err
	}
	if took := r.chain.at(next.Epoch); took == nil || took.Hash() != next.Hash() {
		return r.alarmed(bus.E(bus.Forbidden, "the servers took our epoch %d of room %s, and show another", next.Epoch, r.id))
	}
	r.secrets[next.Epoch] = next.key
	r.copyEpochs()
	return nil
}

func admitted(r *seal.Roster, who []Admission) bool {
	return !slices.ContainsFunc(who, func(a Admission) bool {
		m, _ := r.Member(a.User)
		return m.Role.Rank() < a.Role.Rank()
	})
}

// newEpoch is a signed member list, its key, and the key's envelopes for the members.
type newEpoch struct {
	*seal.Roster
	key       seal.Key
	envelopes [][]byte
}

// nextEpoch creates the next epoch. before is the newest one.
func (r *roomKeys) nextEpoch(ctx context.Context, before *seal.Roster, o RekeyOptions) (*newEpoch, error) {
	k := r.keys
	listed, err := k.cfg.API.MemberKeys(ctx, r.id)
	if err != nil {
		return nil, err
	}
	wanted, err := r.whoIsIn(before, listed, o)
	if err != nil {
		return nil, err
	}
	var members []bus.MemberKey
	for _, m := range listed {
		if role, in := wanted[m.SignPub]; in {
			if m.EncryptionKey == nil {
				return nil, bus.E(bus.Conflict, "%s has published no encryption key", cmp.Or(string(m.Handle), m.SignPub.NKey())).
					WithHint("they run once: unibusctl room verify %s", r.id)
			}
			m.Role = role
			members = append(members, m)
		}
	}
	return r.sign(before, members, k.cfg.Identity, o.Appointment)
}

// sign creates an epoch for these members.
func (r *roomKeys) sign(before *seal.Roster, members []bus.MemberKey, signer seal.Identity, appointment *seal.Appointment) (*newEpoch, error) {
	k := r.keys
	if err := k.pinKeys(members); err != nil {
		return nil, r.alarmed(err)
	}
	roster := seal.Roster{Room: r.id, Epoch: before.Epoch + 1, Previous: before.Hash(), CreatedAt: k.cfg.Now(), Appointed: appointment}
	key, err := seal.NewKey(k.cfg.Rand)
	if err != nil {
		return nil, err
	}
	roster.Commitment = key.Commitment(r.id, roster.Epoch)
	public := map[bus.UserKey]bus.EncryptionKey{}
	for _, m := range members {
		roster.Members = append(roster.Members, seal.Member{User: m.SignPub, Role: m.Role, N: m.EncryptionKey.N, Key: seal.HashOf(m.EncryptionKey.Public)})
		public[m.SignPub] = *m.EncryptionKey
	}
	signed, err := roster.Sign(signer)
	if err != nil {
		return nil, err
	}
	envelopes, err := sealAll(signer, signed, key, public)
	return &newEpoch{signed, key, envelopes}, err
}

// sealAll encrypts the key for all members, on all processors. In a large room, this
// is most of the work for a new epoch, and the owner's other work on this room waits
// for it.
func sealAll(id seal.Identity, r *seal.Roster, key seal.Key, public map[bus.UserKey]bus.EncryptionKey) ([][]byte, error) {
	envelopes, errs := make([][]byte, len(r.Members)), make([]error, len(r.Members))
	var next atomic.Int64
	var workers sync.WaitGroup
	for range min(runtime.GOMAXPROCS(0), len(r.Members)) {
		workers.Go(func() {
			for i := int(next.Add(1)) - 1; i < len(errs); i = int(next.Add(1)) - 1 {
				m := r.Members[i]
				envelopes[i], errs[i] = seal.SealEnvelope(id, r, key, m.User, public[m.User])
			}
		})
	}
	workers.Wait()
	for _, err := range errs {
		if err != nil {
			return nil, err
		}
	}
	return envelopes, nil
}

// whoIsIn decides who gets the next key. The servers' list can remove members but
// never add one. A user in that list whom no owner has admitted gets no key.
func (r *roomKeys) whoIsIn(before *seal.Roster, listed []bus.MemberKey, o RekeyOptions) (map[bus.UserKey]bus.RoomRole, error) {
	me := r.keys.cfg.Identity.Key()
	has := map[bus.UserKey]bus.RoomRole{}
	for _, m := range listed {
		has[m.SignPub] = m.Role
	}
	in := map[bus.UserKey]bus.RoomRole{}
	switch {
	case o.Appointment != nil:
		in[me] = bus.Owner
	case before.Epoch == 0 && r.answer.Creator == me:
		in[me] = bus.Owner
	case before.Epoch == 0:
		return nil, bus.E(bus.Forbidden, "the first key of room %s is made by who made the room", r.id)
	case !before.IsOwner(me):
		return nil, bus.E(bus.Forbidden, "only an owner in the roster of room %s can make its next key", r.id).
			WithHint("if all of them are lost, a trusted admin runs: unibusctl room appoint %s USER", r.id)
	}
	if has[me] != bus.Owner {
		return nil, bus.E(bus.Forbidden, "the servers say that we are no owner of room %s", r.id)
	}
	for _, m := range before.Members {
		if role := lower(m.Role, has[m.User]); in[m.User].Rank() < role.Rank() {
			in[m.User] = role
		}
	}
	for _, a := range o.promised {
		if has[a.User].Rank() >= a.Role.Rank() && in[a.User].Rank() < a.Role.Rank() {
			in[a.User] = a.Role
		}
	}
	for _, a := range o.Admit {
		if now := has[a.User]; now.Rank() < a.Role.Rank() || a.Role.Rank() == 0 {
			return nil, bus.E(bus.Conflict, "%s is no active %s of room %s", a.User, a.Role, r.id).WithHint("unibusctl room add %s %s --role %s", r.id, a.User, a.Role)
		}
		in[a.User] = a.Role
	}
	return in, nil
}

// Duty makes the next epoch of a room if the room needs one and this user is an owner.
// The Conn of an owner calls it. Of the new members, it admits only those whom an
// owner has admitted in advance.
func (k *Keys) Duty(ctx context.Context, id bus.RoomID) error {
	r, err := k.open(ctx, id)
	if err != nil {
		return err
	}
	s, err := r.standing(ctx)
	r.leave()
	if err != nil || !s.Owner || s.HasKey && !s.RekeyRequired && s.Promised == 0 {
		return err
	}
	done, err := k.Rekey(ctx, id, RekeyOptions{})
	if err == nil && !done.Already {
		k.cfg.Log.Info("made another key", "room", id, "epoch", done.Epoch, "members", done.Members)
	}
	return err
}

// Admission signs that a user gets the key of a room once they are a member. The Conn
// of any owner then makes the next epoch. Pass the result to Client.AdmitMember. It is
// valid for 30 days, and only once. The error is Forbidden if this user is not an
// owner.
func (k *Keys) Admission(ctx context.Context, id bus.RoomID, user bus.UserKey, role bus.RoomRole) ([]byte, error) {
	r, err := k.open(ctx, id)
	if err != nil {
		return nil, err
	}
	defer r.leave()
	if !r.newest().IsOwner(k.cfg.Identity.Key()) {
		return nil, bus.E(bus.Forbidden, "only an owner in the roster of room %s admits somebody", id)
	}
	return r.admit(user, role)
}

// admit signs that a user gets the key of the room.
func (r *roomKeys) admit(user bus.UserKey, role bus.RoomRole) ([]byte, error) {
	n := r.newest()
	return seal.Admission{Room: r.id, User: user, Role: role, Epoch: n.Epoch, Roster: n.Hash(), At: r.keys.cfg.Now()}.Sign(r.keys.cfg.Identity)
}

// Accept accepts an invitation to an encrypted room. The user gets the room's key when
// the Conn of an owner has made the next epoch.
func (k *Keys) Accept(ctx context.Context, id bus.RoomID) (bus.Change, error) {
	if _, err := k.Announce(ctx); err != nil { // first, because owners need the encryption key to admit the user
		return bus.Change{}, err
	}
	return k.cfg.API.AcceptRoom(ctx, id)
}

// AddMember adds a user to an encrypted room or changes their role, and gives them the
// room's key. The user is named by handle or key, as for Resolve.
//
// If the user has to accept an invitation first, Change.Invited is true. The Conn of
// an owner makes the next epoch after that.
func (k *Keys) AddMember(ctx context.Context, id bus.RoomID, user string, role bus.RoomRole) (bus.Change, Rekeyed, error) {
	return k.AdmitMember(ctx, id, user, bus.MemberGrant{Role: role})
}

// AdmitMember is AddMember for a membership that can end at a set time. It sets
// g.Admission itself.
func (k *Keys) AdmitMember(ctx context.Context, id bus.RoomID, user string, g bus.MemberGrant) (bus.Change, Rekeyed, error) {
	key, err := k.Resolve(ctx, user)
	if err != nil {
		return bus.Change{}, Rekeyed{}, err
	}
	a, err := k.Admit(ctx, id, key.NKey(), g)
	if err == nil && !a.Change.Invited {
		err = a.Keyless
	}
	return a.Change, a.Rekeyed, err
}

// Admitted is the result of Keys.Admit.
type Admitted struct {
	Change  bus.Change
	Rekeyed Rekeyed
	// Keyless says why the user gets no key of the room from this one. It is nil if they
	// have it, or get it from the first owner who is online after they have accepted.
	Keyless error
}

// Admit is AdmitMember for a caller who may not be an owner, such as an admin. What
// prevents that the user gets the room's key does not prevent that they become a member,
// and is in Admitted.Keyless. After an error nothing was changed.
func (k *Keys) Admit(ctx context.Context, id bus.RoomID, user string, g bus.MemberGrant) (a Admitted, err error) {
	key, unknown := k.Resolve(ctx, user)
	if a.Keyless = unknown; unknown == nil {
		user = key.NKey()
		g.Admission, a.Keyless = k.Admission(ctx, id, key, g.Role)
		if a.Keyless != nil && bus.CodeOf(a.Keyless) != bus.Forbidden { // before the first key there is no member list, so there can be no admission
			return Admitted{}, a.Keyless
		}
	}
	a.Change, err = k.cfg.API.AdmitMember(ctx, id, user, g)
	if a.Rekeyed.Room = id; err != nil || a.Change.Invited || unknown != nil {
		return a, err
	}
	if a.Change.Already && g.ExpiresAt != nil { // a user with a higher permanent role keeps it, also in the member list
		members, err := k.cfg.API.Members(ctx, id, false)
		if err != nil {
			a.Keyless = err
			return a, nil
		}
		if i := slices.IndexFunc(members, func(m bus.MemberInfo) bool { return m.SignPub == key }); i >= 0 {
			g.Role = members[i].Role
		}
	}
	a.Rekeyed, a.Keyless = k.Rekey(ctx, id, RekeyOptions{Admit: []Admission{{key, g.Role}}})
	return a, nil
}

// Grant gives a member the keys of epochs from before they joined, so that they can
// read older messages. It begins with epoch first, and includes only epochs whose key
// this user has. It returns their number. The error is Forbidden if this user is not
// an owner.
func (k *Keys) Grant(ctx context.Context, id bus.RoomID, user bus.UserKey, first uint64) (int, error) {
	r, err := k.open(ctx, id)
	if err != nil {
		return 0, err
	}
	defer r.leave()
	n := r.newest()
	if !n.IsOwner(k.cfg.Identity.Key()) {
		return 0, bus.E(bus.Forbidden, "only an owner in the roster of room %s gives keys", id)
	}
	if _, in := n.Member(user); !in {
		return 0, bus.E(bus.Forbidden, "%s is not in the roster of room %s", user, id).WithHint("unibusctl room rekey %s --admit %s", id, user)
	}
	listed, err := k.cfg.API.MemberKeys(ctx, id)
	if err != nil {
		return 0, err
	}
	i := slices.IndexFunc(listed, func(m bus.MemberKey) bool { return m.SignPub == user && m.EncryptionKey != nil })
	if i < 0 {
		return 0, bus.E(bus.Conflict, "the servers give no encryption key of %s", user)
	}
	if err := k.pinKeys(listed[i : i+1]); err != nil {
		return 0, r.alarmed(err)
	}
	if err := r.reach(ctx, max(first, 1)); err != nil {
		return 0, err
	}
	keys := map[uint64]seal.Key{}
	for _, e := range r.chain {
		if _, in := e.Member(user); e.Epoch >= first && !in {
			if key, have := r.secrets[e.Epoch]; have {
				keys[e.Epoch] = key
			}
		}
	}
	if err := r.give(ctx, user, *listed[i].EncryptionKey, keys); err != nil {
		return 0, err
	}
	return len(keys), nil
}

// give stores keys of epochs for a user, so that all their programs have them.
func (r *roomKeys) give(ctx context.Context, user bus.UserKey, public bus.EncryptionKey, keys map[uint64]seal.Key) error {
	var granted []bus.GrantedKey
	for _, epoch := range slices.Sorted(maps.Keys(keys)) {
		envelope, err := seal.SealEnvelope(r.keys.cfg.Identity, r.chain.at(epoch), keys[epoch], user, public)
		if err != nil {
			return err
		}
		granted = append(granted, bus.GrantedKey{Epoch: epoch, Envelope: envelope})
	}
	for part := range slices.Chunk(granted, grantPage) {
		if _, err := r.keys.cfg.API.GrantKeys(ctx, r.id, user, part); err != nil {
			return err
		}
	}
	return nil
}

// appointmentPrefix begins the text of an appointment.
const appointmentPrefix = "uba_"

// Appoint lets an admin name a new owner for an encrypted room that has lost all its
// owners. It returns a text that the new owner needs for Rekey: see ParseAppointment
// and RekeyOptions.Appointment. An admin also has to make them an owner with
// Client.SetMember.
//
// Members accept the appointment only if they trust this admin: see TrustAdmin. It is
// valid until the room has another epoch. The admin learns no key.
func (k *Keys) Appoint(ctx context.Context, id bus.RoomID, owner bus.UserKey) (string, error) {
	r, err := k.open(ctx, id)
	if err != nil {
		return "", err
	}
	defer r.leave()
	n := r.newest()
	a, err := seal.Appoint(k.cfg.Identity, id, n.Epoch+1, n.Hash(), owner)
	if err != nil {
		return "", err
	}
	return appointmentPrefix + base64.RawURLEncoding.EncodeToString(append(a.Admin[:], a.Signature...)), nil
}

// ParseAppointment parses the result of Keys.Appoint. The error is Invalid if it is
// not one.
func ParseAppointment(s string) (*seal.Appointment, error) {
	text, ok := strings.CutPrefix(s, appointmentPrefix)
	raw, err := base64.RawURLEncoding.DecodeString(text)
	if !ok || err != nil || len(raw) != 96 {
		return nil, bus.E(bus.Invalid, "this is no appointment: %s and 128 characters are expected", appointmentPrefix)
	}
	a := &seal.Appointment{Admin: bus.UserKey(raw[:32]), Signature: raw[32:]}
	return a, bus.CheckUserKey(a.Admin)
}
