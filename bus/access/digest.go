package access

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/internal/probes"
)

// Digest returns a hash of all access records in s, by which a backup can tell whether they have changed. The hash
// ignores automatic writes that take no access away, such as a single sign-on refresh: see withoutRoutineFields. It
// also ignores a record being rewritten with the same content. The Table must keep encryption keys.
func Digest(s State) string {
	sso, _ := SSO(s)
	hash := sha256.New()
	out := json.NewEncoder(hash)
	s.table.records.Scan(func(key string, e *entry) bool {
		var content any = e.revision // unreadable, deleted, or of a kind that is not listed here: every write counts
		switch {
		case e.user != nil:
			content = withoutRoutineFields(*e.user, sso.SSOSettings)
		case e.room != nil:
			room := *e.room
			room.Holds = 0 // the size of an archived room, which is measured every hour
			content = room
		case e.member != nil:
			content = new(e.membership())
		case e.sso != nil:
			content = e.sso
		case e.issuer != nil:
			issuer := *e.issuer
			if !issuer.Pasted { // the nodes fetch the keys themselves
				issuer.Keys = nil // fetched again after a restore
			}
			content = issuer
		}
		fmt.Fprintln(hash, key)
		if out.Encode(content) != nil {
			fmt.Fprintln(hash, e.revision)
		}
		return true
	})
	return hex.EncodeToString(hash.Sum(nil))
}

// withoutRoutineFields returns u without the fields that unibusctl doctor and single sign-on refreshes rewrite
// regularly, so that those writes don't change a digest of the records. Both only extend an expiry, so an older copy of
// the record never grants more.
func withoutRoutineFields(u bus.User, sso bus.SSOSettings) bus.User {
	if probes.IsProbe(u) { // a test user of unibusctl doctor
		return bus.User{Key: u.Key, Handle: u.Handle, Role: u.Role, Status: u.Status}
	}
	if u.Account == nil { // no single sign-on identity
		return u
	}

	// Blank the times that each sign-in updates. A pointer to the zero time still shows that the field was set.
	account := *u.Account
	if u.ExpiresAt != nil && u.ExpiresAt.Equal(account.Expiry(sso)) {
		u.ExpiresAt = &time.Time{} // derived from the account; any other expiry was set deliberately
	}
	account.SeenAt = time.Time{}
	account.SignedInAt = time.Time{}
	if account.LacksAt != nil {
		account.LacksAt = &time.Time{}
	}
	u.Account = &account
	return u
}
