package client

import (
	"cmp"
	"context"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/seal"
)

// Resolve returns the key of the user identified by name, which is a username or a key. It records a username's key in
// the trust store on first use, and returns a bus.Forbidden error if the servers later give a different key for that
// username.
func (k *Keys) Resolve(ctx context.Context, name string) (bus.UserKey, error) {
	key, isUsername, err := k.lookupUser(ctx, name)
	if err != nil || !isUsername {
		return key, err
	}

	if err = k.cfg.Trust.Update(func(t *Trust) error { return t.pinHandle(bus.Handle(name), key) }); err != nil {
		k.raiseAlert("" /* no room */, key, err)
		return bus.UserKey{}, err
	}
	return key, nil
}

// lookupUser returns the key of the user identified by name, which is a key or a username. For a username it asks the
// servers, whose answer it doesn't verify.
func (k *Keys) lookupUser(ctx context.Context, name string) (key bus.UserKey, isUsername bool, err error) {
	if key, err = bus.ParseUserKey(name); err == nil {
		return key, false, nil
	}
	u, err := k.cfg.API.User(ctx, name)
	return u.SignPub, true, err
}

// UserFingerprint holds the fingerprint that two users compare, for example by phone. If both see the same
// fingerprint, each has the other's real key.
type UserFingerprint struct {
	User     bus.UserKey  `json:"sign_pub"`
	NKey     string       `json:"nkey"`
	Number   string       `json:"number" doc:"A fingerprint to compare with that person."`
	Was      *bus.UserKey `json:"was" doc:"Their previous key, if it has changed. The exit code is then 1, until you run the command with --accept."`
	Verified *time.Time   `json:"verified" doc:"When you last confirmed the fingerprint, or null if you never have."`
	Admin    bool         `json:"admin" doc:"True if you trust them to appoint owners of encrypted rooms."`
}

// Fingerprint returns the fingerprint to compare with a user, who is identified by username or key. Unlike Resolve, it
// accepts a username whose key has changed, and returns the old key in Was.
func (k *Keys) Fingerprint(ctx context.Context, name string) (UserFingerprint, error) {
	key, _, err := k.lookupUser(ctx, name)
	if err != nil {
		return UserFingerprint{}, err
	}

	out := UserFingerprint{User: key, NKey: key.NKey(), Number: seal.UserFingerprint(k.cfg.Identity.Key(), key)}
	err = k.updateTrust(func(t *Trust) {
		if pinnedKey, ok := t.Handles[bus.Handle(name)]; ok && pinnedKey != key {
			out.Was = &pinnedKey
		}
		out.Verified = t.Users[key].Verified
		_, out.Admin = t.Admins[key] // whether the user is trusted to appoint room owners
	})
	return out, err
}

// Confirm records that you have compared fingerprints with another user and that they matched. It pins the username to
// that key. If admin is true, you also trust that user to appoint room owners.
func (k *Keys) Confirm(name string, user bus.UserKey, admin bool) error {
	now := k.nowInSeconds()
	return k.updateTrust(func(t *Trust) {
		trusted := t.Users[user]
		trusted.Verified = &now
		trusted.Seen = cmp.Or(trusted.Seen, now)
		t.Users[user] = trusted
		if username, err := bus.ParseHandle(name); err == nil { // name may be a key instead
			t.Handles[username] = user
		}
		if admin {
			t.Admins[user] = TrustedAdmin{Seen: now}
		}
	})
}

// TrustAdmin trusts an admin to appoint new owners of encrypted rooms (see [Keys.Appoint]).
func (k *Keys) TrustAdmin(admin bus.UserKey) error {
	return k.updateTrust(func(t *Trust) {
		if _, known := t.Admins[admin]; !known {
			t.Admins[admin] = TrustedAdmin{Seen: k.nowInSeconds()}
		}
	})
}

// ConfirmRoom records that the user has compared the room fingerprint in s with other members, and that it matched. It
// returns a bus.Conflict error if the room's key has changed since s was obtained.
func (k *Keys) ConfirmRoom(s RoomKeyStatus) error {
	now := k.nowInSeconds()
	return k.cfg.Trust.Update(func(t *Trust) error {
		room := t.Rooms[s.Room]
		if room.Epoch != s.Epoch || room.Roster != s.Roster {
			return bus.E(bus.Conflict, "the key of room %s has changed meanwhile: compare the fingerprint again", s.Room)
		}

		room.Verified = &now
		room.Appointed = s.Epoch // the user has now seen all appointments of owners up to this epoch
		t.Rooms[s.Room] = room
		return nil
	})
}

// ForgetRoom discards what the client knows of a room's key history, so that it accepts the history that the servers
// return next, even an older one. This is necessary after a backup has been restored. The client still remembers that
// the room is encrypted. Other applications that use the same TrustStore must be restarted.
func (k *Keys) ForgetRoom(ctx context.Context, id bus.RoomID) error {
	r := k.keysForRoom(id)
	if err := r.lock(ctx); err != nil {
		return err
	}
	defer r.unlock()

	// Keep an entry in the trust store, which marks the room as encrypted.
	if err := k.updateTrust(func(t *Trust) {
		if trusted, known := t.Rooms[id]; known {
			t.Rooms[id] = TrustedRoom{Seen: trusted.Seen}
		}
	}); err != nil {
		return err
	}

	// Clear the keys and member lists in memory.
	r.rosters = nil
	r.keysByEpoch = map[uint64]seal.Key{}
	r.refreshedAt = time.Time{}
	r.alertedEpoch = 0
	r.publishKeysToDecryptors()
	return nil
}
