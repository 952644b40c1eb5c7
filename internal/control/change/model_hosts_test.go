package change_test

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
)

// This file has the model's reusable invites and their operations. The two people who do not exist from the start can be hosts.

const hostPattern = "d*"

// A fleetInvite is a reusable invite.
type fleetInvite struct {
	id, token         string
	room              int
	role, shop        role
	uses, maxUses     int
	reclaims, expires bool // what happens to absent hosts
	until             modelTime
	history           grantHistory
}

// A host is the part of a person that a reusable invite has enrolled.
type host struct {
	fleet int // number of the invite, from 1; 0 for other people
	// absentAt is when the host expired by absence, and expiryBefore its expiry until then.
	absentAt, expiryBefore modelTime
}

func (m *model) isFleetOpen(i fleetInvite) bool {
	return m.now < i.until && !i.history.lostAccess && !i.history.lostAdmin
}

func (m *model) admitsHosts(i fleetInvite) bool { return m.isFleetOpen(i) && m.givesAnything(i) }

func (m *model) givesAnything(i fleetInvite) bool { return i.shop != none || !m.rooms[i.room].archived }

func (p person) isPlainHost() bool {
	return p.fleet != 0 && !p.admin && !p.auditor && !p.account && !p.suspended && !p.revoked
}

// ownExpiry returns the expiry of a host, disregarding one by absence.
func (p person) ownExpiry() modelTime {
	if p.absentAt != 0 && p.expiry == p.absentAt {
		return p.expiryBefore
	}
	return p.expiry
}

func absence(absent bool) change.AbsenceCheck {
	return func(context.Context, bus.UserKey, time.Duration) (bool, error) { return absent, nil }
}

func createFleetInvite(r *run, s step) *plan {
	if !r.isAdmin(s.by) || r.rooms[s.room].archived || len(r.fleets) == 2 {
		return nil
	}
	i := fleetInvite{
		room: s.room, role: s.role, maxUses: 1 + s.n%2, reclaims: s.n != 4, expires: s.n < 4, until: r.now + 2*day,
		history: grantHistory{creator: s.by}, shop: role((s.n + s.other) % 4),
	}
	if s.role == owner && s.n != 0 {
		i.role = writer
	}
	reuse := bus.InviteReuse{MaxUses: i.maxUses, Handles: hostPattern}
	if i.reclaims {
		reuse.ReclaimAfter = 60
	}
	if i.expires {
		reuse.ExpireAbsent = 60
	}
	return &plan{
		fmt.Sprintf("%s creates a reusable invite %+v, %s of %s", names[s.by], reuse, i.role, rooms[s.room]), i.role != owner,
		func() error {
			made, err := r.storeFor(s.by).CreateInvite(r.ctx, bus.NewInvite{
				Role: bus.Member, TTL: 48 * time.Hour, Reusable: &reuse, Rooms: []bus.InvitedRoom{{Room: rooms[s.room], Role: i.role.roomRole()}},
				Accounts: i.shop.accounts(),
			})
			i.id, i.token = made.ID, made.Token
			return err
		},
		func() { r.fleets = append(r.fleets, i) },
	}
}

// joinFleet enrols a new key, and repeats that if write number failIn fails.
func (r *run) joinFleet(token string, k bus.UserKey, who, failIn int, absent bool) error {
	try := func() error {
		p, err := r.cluster.Store.PlanEnrollment(r.ctx, token, k, bus.Handle(names[who]), absence(absent))
		if p == nil {
			return fmt.Errorf("no plan: %w", err)
		}
		return errorOf(r.cluster.Store.Enroll(r.ctx, p))
	}
	r.cluster.FailIn = failIn
	err := try()
	if r.cluster.FailIn = 0; bus.CodeOf(err) == bus.Unavailable {
		if err := r.cluster.Store.Reconcile(r.ctx); err != nil {
			return err
		}
		err = try()
	}
	return err
}

func (r *run) pickFleet(s step) (number int, i *fleetInvite) {
	if len(r.fleets) == 0 {
		return 0, nil
	}
	n := s.other % len(r.fleets)
	return n + 1, &r.fleets[n]
}

func pickHost(s step) int { return initialUsers + s.who%2 }

func enrolHost(r *run, s step) *plan {
	who, k := pickHost(s), record.RandomPublicKey()
	number, i := r.pickFleet(s)
	if i == nil || r.people[who].exists {
		return nil
	}
	return &plan{
		fmt.Sprintf("%s joins with reusable invite %d, again if write %d fails", names[who], number, s.n),
		r.admitsHosts(*i) && i.uses < i.maxUses,
		func() error { return r.joinFleet(i.token, k, who, s.n, false) },
		func() {
			i.uses++
			r.people[who] = person{exists: true, expiry: r.expiryOf(i.history.creator), fleet: number}
			r.keys[who] = k
			r.people[who].machine, r.people[who].shop = true, shopAccess{}.rebuilt(i.shop)
			if !r.rooms[i.room].archived {
				r.grantRole(who, i.room, i.role, never, noRoom)
			}
		},
	}
}

func rebuildHost(r *run, s step) *plan {
	who, k, absent := pickHost(s), record.RandomPublicKey(), s.role != reader
	number, i := r.pickFleet(s)
	old := r.people[who]
	if i == nil || !old.exists {
		return nil
	}
	return &plan{
		fmt.Sprintf("%s (absent: %t) is rebuilt with reusable invite %d, again if write %d fails", names[who], absent, number, s.n),
		r.admitsHosts(*i) && i.reclaims && old.fleet == number && old.isPlainHost() && r.now < old.ownExpiry() &&
			(absent || old.ownExpiry() != old.expiry),
		func() error { return r.joinFleet(i.token, k, who, s.n, absent) },
		func() {
			r.rotateKey(who, k)
			p := &r.people[who]
			*p = person{exists: true, expiry: min(old.ownExpiry(), r.expiryOf(i.history.creator)), fleet: number}
			p.machine, p.shop = true, old.shop.rebuilt(i.shop)
			for room := range p.rooms {
				p.rooms[room] = roomAccess{removedByHand: old.rooms[room].removedByHand, topics: old.rooms[room].topics}
			}
			if had := old.rooms[i.room]; !had.removedByHand && !r.rooms[i.room].archived {
				r.grantRole(who, i.room, min(i.role, had.permanent), never, noRoom)
			}
			for _, h := range r.grantHistories() {
				h.lostAccess = h.lostAccess || h.creator == who
			}
		},
	}
}

func takeOverInvite(r *run, s step) *plan {
	number, i := r.pickFleet(s)
	if i == nil || !r.isAdmin(s.by) {
		return nil
	}
	return &plan{
		fmt.Sprintf("%s takes over reusable invite %d", names[s.by], number), r.isFleetOpen(*i),
		func() error {
			_, _, err := r.storeFor(s.by).TakeOverInvite(r.ctx, i.id)
			return err
		},
		func() { i.history = grantHistory{creator: s.by} },
	}
}

func renewFleetInvite(r *run, s step) *plan {
	number, i := r.pickFleet(s)
	if i == nil || !r.isAdmin(s.by) {
		return nil
	}
	var token string
	return &plan{
		fmt.Sprintf("%s renews reusable invite %d", names[s.by], number), r.givesAnything(*i),
		func() error {
			made, err := r.storeFor(s.by).RenewInvite(r.ctx, i.id, bus.InviteRenewal{TTL: 48 * time.Hour})
			token = made.Token
			return err
		},
		func() {
			i.token = token
			i.until = r.now + 2*day
			i.history = grantHistory{creator: s.by}
		},
	}
}

func withdrawFleetInvite(r *run, s step) *plan {
	number, i := r.pickFleet(s)
	if i == nil || !r.isAdmin(s.by) {
		return nil
	}
	withUsers := s.n > 1
	return &plan{
		fmt.Sprintf("%s withdraws reusable invite %d (with its users: %t)", names[s.by], number, withUsers), true,
		func() (err error) {
			if withUsers {
				_, _, err = r.storeFor(s.by).RevokeInviteUsers(r.ctx, i.id)
			} else {
				_, _, err = r.storeFor(s.by).WithdrawInvite(r.ctx, i.id)
			}
			return err
		},
		func() {
			i.until = 0
			for who := range r.people {
				if p := &r.people[who]; withUsers && p.fleet == number && !p.admin {
					p.revoked, p.suspended = true, false
				}
			}
		},
	}
}

func expireAbsentHosts(r *run, s step) *plan {
	number, i := r.pickFleet(s)
	if i == nil || i.uses == 0 {
		return nil
	}
	return &plan{
		fmt.Sprintf("the hosts of reusable invite %d are found absent", number), true,
		func() error {
			for _, h := range r.cluster.Store.ExpiringHosts(i.id) {
				if _, err := r.cluster.Store.ExpireAbsentHost(r.ctx, h.UserRevision); err != nil {
					return err
				}
			}
			return nil
		},
		func() {
			for who := range r.people {
				if p := &r.people[who]; i.expires && p.fleet == number && p.isPlainHost() && r.active(who) {
					p.absentAt, p.expiryBefore, p.expiry = r.now, p.expiry, r.now
				}
			}
		},
	}
}

// dropInviteSecrets does to the records what a backup does, and ends the reusable invites in the model of that backup.
func (b *backup) dropInviteSecrets() {
	for n, record := range b.records {
		if i, err := access.DecodeInvite(record); err == nil {
			i.Secret = ""
			value, _ := json.Marshal(i)
			b.records[n] = stream.Record{Key: record.Key, Value: value}
		}
	}
	for n := range b.model.fleets {
		b.model.fleets[n].until = 0
	}
}

// strangerKey belongs to no user.
var strangerKey = record.RandomPublicKey()

func (r *run) compareFleets() string {
	for n, i := range r.fleets {
		p, _ := r.cluster.Store.PlanEnrollment(r.ctx, i.token, strangerKey, "", absence(true))
		if got := p != nil; got != (r.admitsHosts(i) && i.uses < i.maxUses) {
			return fmt.Sprintf("reusable invite %d admits a host: %v in unibus, %v in the model", n+1, got, !got)
		}
		if got := access.InviteUses(r.cluster.State(), i.id); got != i.uses {
			return fmt.Sprintf("uses of reusable invite %d: %d in unibus, %d in the model", n+1, got, i.uses)
		}
	}
	return ""
}
