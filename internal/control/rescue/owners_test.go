package rescue

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/access/accesstest"
	"unibus.internal/internal/control/record"
)

func ownerGrant() record.AccountGrant {
	grant := shopGrant(bus.AccountFull)
	grant.Owner = true
	return grant
}

func withGrants(grants ...record.AccountGrant) func(*record.User) {
	return func(u *record.User) { *u = u.WithAccountGrants(grants) }
}

// No personal ownership survives a restore, now or later. Homes and delegated grants do, and so does a group's ownership.
func TestRestoreDemotesPersonalOwners(t *testing.T) {
	temporary, restricted, byGroup, delegated := ownerGrant(), shopGrant(bus.AccountSubscribeOnly), ownerGrant(), shopGrant(bus.AccountFull)
	temporary.ExpiresAt = &nextYear
	restricted.ExpiresAt, restricted.Afterwards = &nextYear, new(ownerGrant())
	byGroup.GrantedBy = bus.SSOActor
	delegated.Delegated = true

	backup := newRecordFixture(t)
	keys := map[bus.Handle]bus.UserKey{}
	for name, edit := range map[bus.Handle]func(*record.User){
		"ann": func(u *record.User) {
			withGrants(ownerGrant())(u)
			u.Ownerships = &[]record.Ownership{{Account: "shop", Since: beforeBackup}}
		},
		"bob":  withGrants(temporary),
		"cat":  withGrants(restricted),
		"dan":  withGrants(byGroup),
		"left": withGrants(ownerGrant()),
		"shop-web": func(u *record.User) {
			withGrants(delegated)(u)
			u.Home, u.DefaultAccount = "shop", "shop"
		},
	} {
		keys[name] = accesstest.Key(t)
		backup.putUser(keys[name], name, edit)
	}

	options := RestoreOptions{Revoked: []bus.UserKey{keys["left"]}}
	plan := mustPlan(t, backup, newRecordFixture(t), options)
	for name, key := range keys {
		u, err := access.DecodeUser(plan.writes[PartUsers][key.Hex()])
		if err != nil {
			t.Fatal(err)
		}
		if isOwner := u.HasOwnerGrant("shop", plan.now); isOwner != (name == "dan") {
			t.Errorf("%s is restored as an owner: %t", name, isOwner)
		}
		if grant, _ := u.GrantFor("shop", nextYear.Add(-time.Hour)); grant.Mode != bus.AccountFull && name != "cat" {
			t.Errorf("%s is restored with %s", name, grant.AccountRights)
		}
		if isHomeUser := u.Home == "shop" && u.IsDelegated("shop"); isHomeUser != (name == "shop-web") {
			t.Errorf("%s is restored as a home user with a delegated grant: %t", name, isHomeUser)
		}
		if periods := u.OwnershipPeriods(); name == "ann" && (len(periods) != 1 || periods[0].Until == nil) {
			t.Errorf("the ownership of ann hasn't ended: %+v", periods)
		}
	}

	// A second run finds nothing to write, and repeats the list.
	cluster := newRecordFixture(t)
	cluster.records = plan.writes
	repeated := mustPlan(t, backup, cluster, options)
	if len(repeated.writes[PartUsers]) != 0 || len(repeated.skipped) != 0 {
		t.Errorf("a second run writes %d users and skips %v", len(repeated.writes[PartUsers]), repeated.skipped)
	}
	for _, p := range []*restorePlan{plan, repeated} {
		var listed []string
		for _, owner := range p.report().Owners {
			listed = append(listed, fmt.Sprint(owner.Handle, " ", owner.From != nil, " ", owner.ExpiresAt != nil))
		}
		slices.Sort(listed)
		if got := strings.Join(listed, ", "); got != "ann false false, bob false true, cat true false" {
			t.Errorf("the report lists %s", got)
		}
	}
}

func TestOwnershipInTheClusterIsWiderAccess(t *testing.T) {
	ann := accesstest.Key(t)
	backup, cluster := newRecordFixture(t), newRecordFixture(t)
	backup.putUser(ann, "ann", withGrants(shopGrant(bus.AccountFull)))
	cluster.putUser(ann, "ann", withGrants(ownerGrant()))

	wider := mustPlan(t, backup, cluster, RestoreOptions{Merge: true}).widerAccess
	if len(wider) != 1 || !strings.Contains(wider[0].What, "ann is an owner of account shop here") {
		t.Errorf("the wider access is %+v", wider)
	}
}

// A backup from before a service was handed over must not put it into a room that the owners could then read.
func TestRestoreAddsNoHomeUserToARoom(t *testing.T) {
	service := accesstest.Key(t)
	backup, cluster := newRecordFixture(t), newRecordFixture(t)
	backup.putUser(service, "billing", nil)
	backup.putRoom("ops", service, nil)
	backup.putMember("ops", service, bus.Owner)
	cluster.putUser(service, "billing", func(u *record.User) { u.Home, u.DefaultAccount = "shop", "shop" })

	if plan := mustPlan(t, backup, cluster, RestoreOptions{Merge: true}); len(plan.writes[PartMembers]) != 0 {
		t.Error("the restore makes a home user a member of a room")
	}
}
