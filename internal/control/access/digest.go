package access

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/doctoruser"
	"unibus.internal/internal/control/record"
)

// Digest returns a hash of all access records in s, by which a backup can tell whether they have changed. The hash
// ignores automatic writes that take no access away, such as a single sign-on refresh: see withoutRoutineFields. It
// also ignores a record being rewritten with the same content. The Table must keep encryption keys.
func Digest(s State) string {
	sso, _ := SSO(s)
	hash := sha256.New()
	out := json.NewEncoder(hash)
	s.table.records.Scan(func(key string, e *entry) bool {
		fmt.Fprintln(hash, key)
		if err := out.Encode(digestedContent(e, sso.SSOSettings)); err != nil {
			fmt.Fprintln(hash, e.revision)
		}
		return true
	})
	return hex.EncodeToString(hash.Sum(nil))
}

// digestedContent returns the part of the record e whose changes must change the digest.
func digestedContent(e *entry, sso bus.SSOSettings) any {
	switch {
	case e.user != nil:
		return withoutRoutineFields(*e.user, sso)
	case e.room != nil:
		room := *e.room
		room.Holds = 0 // the size of an archived room, which is measured every hour
		return room
	case e.member != nil:
		return new(e.membership())
	case e.sso != nil:
		return e.sso
	case e.issuer != nil:
		issuer := *e.issuer
		if !issuer.Pasted { // the nodes fetch the keys themselves
			issuer.Keys = nil // fetched again after a restore
		}
		return issuer
	}
	return e.revision // unreadable, deleted, or of a kind that is not listed here: every write counts
}

// withoutRoutineFields prepares the user record u for the hash by which a backup tells whether access has changed. It
// blanks the fields that are rewritten all the time, so that they don't affect the hash.
//
// Those writes come from unibusctl doctor and from single sign-on refreshes. It is safe to ignore them because they
// only push an expiry further out, so a backup that misses them grants no extra access.
func withoutRoutineFields(u record.User, sso bus.SSOSettings) record.User {
	if doctoruser.Is(u) { // a test user, whose expiry each run of unibusctl doctor extends
		return record.User{Key: u.Key, Handle: u.Handle, Role: u.Role, Status: u.Status}
	}
	if u.Account == nil { // no single sign-on identity
		return u
	}

	// Each sign-in recomputes u's expiry from the single sign-on identity. Blank the expiry if that is where it came
	// from, because any other value was set deliberately. Use the zero time rather than nil, which would mean "never
	// expires".
	identity := *u.Account
	if u.ExpiresAt != nil && u.ExpiresAt.Equal(identity.Expiry(sso)) {
		u.ExpiresAt = &time.Time{}
	}

	// Blank the times of the last token and the last interactive sign-in.
	identity.SeenAt = time.Time{}
	identity.SignedInAt = time.Time{}

	// LacksAt is the time of a token that had none of the groups that give access. Whether it is set matters, but its
	// value doesn't.
	if identity.LacksAt != nil {
		identity.LacksAt = &time.Time{}
	}
	u.Account = &identity
	return u
}
