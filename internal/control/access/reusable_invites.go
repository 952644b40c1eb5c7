package access

import (
	"iter"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
)

// inviteKeyPrefix begins the key of a reusable invite in the users bucket. The key is a single token, like a user's key, so
// the compare-and-set of each user record also fails if an invite has changed.
const inviteKeyPrefix = "invite-"

// ReusableInvite is the record of an invite that many hosts can use to enroll themselves. It doesn't count its uses:
// see InviteUses.
type ReusableInvite struct {
	V  int    `json:"v"`
	ID string `json:"id"`
	// Secret is a hash of the token. Backups omit it, so that no restore makes a withdrawn invite work again.
	Secret    string            `json:"secret_sha256,omitempty"`
	Status    bus.InviteStatus  `json:"status"` // open or withdrawn
	Reuse     bus.InviteReuse   `json:"reuse"`
	Rooms     []bus.InvitedRoom `json:"rooms"`
	ExpiresAt time.Time         `json:"expires_at"`
	Access    int64             `json:"access_seconds,omitempty"` // duration of each host's access; 0 means no expiry
	Until     *time.Time        `json:"access_until,omitempty"`   // expiry of that access, as an alternative to Access
	CreatedAt time.Time         `json:"created_at"`

	Accounts       []bus.AccountAccess `json:"app_accounts,omitempty"`
	DefaultAccount bus.AppAccount      `json:"default_app_account,omitempty"`

	// CreatedBy is the admin whose permissions the invite depends on: its creator, or whoever took it over last. They
	// must have been an admin ever since HeldSince. TakenOverFrom is the previous value of CreatedBy.
	CreatedBy     string    `json:"created_by"`
	HeldSince     time.Time `json:"held_since"`
	TakenOverFrom string    `json:"taken_over_from,omitempty"`

	// SeenBy lists the admins who may have been shown the current token. The list is stored when another admin
	// takes the invite over or renews it. Records from before storage format level 10 lack it.
	SeenBy []string `json:"seen_by,omitempty"`

	// RevokingSince is set while the users of a withdrawn invite are being revoked. If that is interrupted, a node finishes it.
	RevokingSince *time.Time `json:"revoking_since,omitempty"`
}

// Validate checks every field that access decisions depend on.
func (i ReusableInvite) Validate() error {
	if i.V != 1 || (i.Status != bus.InviteOpen && i.Status != bus.InviteWithdrawn) { // V is the record's version
		return bus.E(bus.Invalid, "an invite of version %d with the status %.20q is unknown", i.V, i.Status)
	}

	// Validate the fields that all invites share as if they were a request for a new invite. Then check each room.
	request := bus.NewInvite{Role: bus.Member, Rooms: i.Rooms, Reusable: &i.Reuse, Accounts: i.Accounts, DefaultAccount: i.DefaultAccount}
	if err := request.Validate(); err != nil {
		return err
	}
	for _, r := range i.Rooms {
		if _, err := bus.ParseRoomID(string(r.Room)); err != nil {
			return err
		}
		if _, err := bus.ParseRoomRole(string(r.Role)); err != nil {
			return err
		}
		if err := r.Topics.Validate(r.Role); err != nil {
			return err
		}
	}
	return nil
}

// InviteKey returns the key of a reusable invite's record in the users bucket.
func InviteKey(id string) string { return inviteKeyPrefix + id }

// IsInviteKey reports whether key, a key of the users bucket, is that of a reusable invite.
func IsInviteKey(key string) bool { return strings.HasPrefix(key, inviteKeyPrefix) }

// DecodeInvite decodes the record of a reusable invite.
func DecodeInvite(r stream.Record) (*ReusableInvite, error) {
	var i ReusableInvite
	if err := unmarshal(r, &i); err != nil {
		return nil, err
	}
	if InviteKey(i.ID) != r.Key {
		return nil, errKeyMismatch
	}
	return validated(i)
}

// InviteByID returns a reusable invite and the revision of its record.
func InviteByID(s State, id string) (ReusableInvite, uint64, bool) {
	e := s.table.find(InviteKey(id))
	if e.invite == nil {
		return ReusableInvite{}, 0, false
	}
	return *e.invite, e.revision, true
}

// ReusableInvites yields every reusable invite with the revision of its record, sorted by ID.
func ReusableInvites(s State) iter.Seq2[ReusableInvite, uint64] {
	return func(yield func(ReusableInvite, uint64) bool) {
		for e := range withPrefix(s.table.records, inviteKeyPrefix) {
			if e.invite != nil && !yield(*e.invite, e.revision) {
				return
			}
		}
	}
}

// InviteUses returns how many usernames a reusable invite has created. It is derived from the user records, so the
// write that registers a host is also the one that consumes a use, and no interruption can separate the two.
func InviteUses(s State, id string) int {
	n, _ := s.table.inviteUses.Get(id)
	return n
}

// EnrolledUsers yields the user records of all hosts that joined with the reusable invite id. There is one record for
// each key that a host has had, including revoked keys.
func EnrolledUsers(s State, id string) iter.Seq[UserRevision] {
	return func(yield func(UserRevision) bool) {
		for e := range withPrefix(s.table.enrolled, id+" ") { // the index keys start with the invite's ID and a space
			if !yield(e.asUser()) {
				return
			}
		}
	}
}

// indexReusableInviteUse adds the record of a user to the indexes of reusable invites.
func (t *Table) indexReusableInviteUse(e *entry) {
	if e.user.Enrollment != nil {
		t.enrolled.Set(e.user.Enrollment.Invite+" "+e.key, e)
		t.countUse(e.user, 1)
	}
}

// unindexEnrollment undoes indexReusableInviteUse.
func (t *Table) unindexEnrollment(e *entry) {
	if e.user.Enrollment != nil {
		t.enrolled.Delete(e.user.Enrollment.Invite + " " + e.key)
		t.countUse(e.user, -1)
	}
}

// countUse adds delta to the number of uses of the reusable invite that enrolled u.
func (t *Table) countUse(u *record.User, delta int) {
	if u.Rotates == nil { // only a host's first key counts as a use
		n, _ := t.inviteUses.Get(u.Enrollment.Invite)
		t.inviteUses.Set(u.Enrollment.Invite, n+delta)
	}
}
