package rescue

import (
	"encoding/json"
	"reflect"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
)

// This file decides what happens to the owners of application accounts in a restore. A backup can't show that an owner
// was demoted later, and an owner could create credentials that outlast a second demotion. So a personal ownership is
// restored as full access. A group's ownership stays, because the identity provider decides who is in the group.

// SavedOwner is a user or a single sign-on group that owns an application account in a backup.
type SavedOwner struct {
	Account   bus.AppAccount `json:"app_account"`
	Handle    bus.Handle     `json:"handle,omitempty" doc:"A user, who is restored with full access instead of ownership."`
	Group     string         `json:"group,omitempty" doc:"A single sign-on group, whose members are owners again."`
	From      *time.Time     `json:"from,omitempty" doc:"When the user was due to become an owner, if that is in the future."`
	ExpiresAt *time.Time     `json:"expires_at,omitempty" doc:"When the user's ownership was due to expire."`
}

// DemoteOwners returns a record of the users bucket with full access in place of each personal ownership, and the owners
// that r has at now or later. It changes only users, but also lists the groups in the single sign-on settings.
func DemoteOwners(r stream.Record, now time.Time) (stream.Record, []SavedOwner) {
	if r.Key == access.SSOKey {
		return r, ownerGroupsIn(r)
	}

	user, err := valueOrZero(access.DecodeUser(r))
	if err != nil || !user.UsesOwners() {
		return r, nil
	}
	r.Value, _ = json.Marshal(withEndedOwnerships(withoutOwnerGrants(user), now)) // can't fail for a value that was just decoded
	return r, personalOwnerships(user, now)
}

func ownerGroupsIn(r stream.Record) (owners []SavedOwner) {
	table := access.NewTable(access.Keep{})
	table.Put(r)
	settings, _ := access.SSO(table.At(r.At, stream.NewestLevel))
	for _, group := range settings.Groups {
		for _, granted := range group.Accounts {
			if granted.Owner {
				owners = append(owners, SavedOwner{Account: granted.Account, Group: group.Group})
			}
		}
	}
	return owners
}

// personalOwnerships returns the current and future periods in which u's own grants make them an owner.
func personalOwnerships(u record.User, now time.Time) (owners []SavedOwner) {
	if u.Status == bus.Revoked {
		return nil
	}

	for _, grant := range u.AccountGrants() {
		for _, period := range u.GrantPeriods(grant.Account, now) {
			if grant.IsByGroup() || period.IsByGroup() || !period.Owner {
				continue
			}
			owner := SavedOwner{Account: grant.Account, Handle: u.Handle, ExpiresAt: period.ExpiresAt}
			if period.From.After(now) {
				owner.From = &period.From
			}
			owners = append(owners, owner)
		}
	}
	return owners
}

// withoutOwnerGrants returns u with full access in place of ownership in their own grants.
func withoutOwnerGrants(u record.User) record.User {
	grants := slices.Clone(u.AccountGrants())
	for i, grant := range grants {
		if !grant.IsByGroup() {
			grants[i] = withoutOwner(grant)
		}
	}
	return u.WithAccountGrants(grants)
}

// withoutOwner returns grant and its follow-up grants without ownership.
func withoutOwner(grant record.AccountGrant) record.AccountGrant {
	if !grant.LimitsGroup { // a limit gives nothing, and only lets a group's ownership pass
		grant.Owner = false
	}
	if grant.Afterwards != nil {
		grant.Afterwards = new(withoutOwner(*grant.Afterwards))
	}
	return grant
}

// withEndedOwnerships returns u with the periods of ownership cut off at now, in the accounts that u doesn't own. A
// reappointment then starts a new period, and until then u is reported as a former owner.
func withEndedOwnerships(u record.User, now time.Time) record.User {
	var periods []record.Ownership
	for _, period := range u.OwnershipPeriods() {
		switch {
		case u.Owns(period.Account, now): // through a group
		case period.Since.After(now):
			continue
		case period.Until == nil || period.Until.After(now):
			period.Until = &now
		}
		periods = append(periods, period)
	}

	u.Ownerships = nil
	if len(periods) > 0 {
		u.Ownerships = &periods
	}
	return u
}

// isDemotedCopy reports whether live is what a restore makes of the owner in saved. The reverse, an owner in the cluster
// who isn't one in the backup, is wider access.
func isDemotedCopy(live, saved stream.Record) bool {
	liveUser, err1 := valueOrZero(access.DecodeUser(live))
	savedUser, err2 := valueOrZero(access.DecodeUser(saved))
	if err1 != nil || err2 != nil || !savedUser.UsesOwners() {
		return false
	}

	savedUser = withoutOwnerGrants(savedUser)
	savedUser.Ownerships = liveUser.Ownerships // they contain the time of the restore
	return reflect.DeepEqual(withWorkloadsEnded(withAllRevived(liveUser)), withWorkloadsEnded(withAllRevived(savedUser)))
}

// planOwners demotes the owners in the records that the restore writes, and lists them in p.owners. It also lists those
// whom an earlier run has demoted, because that run may have ended before its report.
func (p *restorePlan) planOwners(snap *Snapshot, live recordSet) {
	for _, saved := range snap.Part(PartUsers).Records {
		var owners []SavedOwner
		if planned, isWritten := p.writes[PartUsers][saved.Key]; isWritten {
			p.writes[PartUsers][saved.Key], owners = DemoteOwners(planned, p.now)
		} else if isDemotedCopy(live[PartUsers][saved.Key], saved) {
			_, owners = DemoteOwners(saved, p.now)
		}
		p.owners = append(p.owners, owners...)
	}
}

// hasHome reports whether the cluster confines the user with this hex key to one account. Such a user is in no room.
func (s recordSet) hasHome(key string) bool {
	u, err := valueOrZero(access.DecodeUser(s[PartUsers][key]))
	return err == nil && u.Home != ""
}
