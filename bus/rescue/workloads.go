package rescue

import (
	"encoding/json"
	"reflect"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/stream"
)

// This file decides what becomes of workload logins in a restore. A backup cannot show that a login was revoked later, so
// each is restored as ended. A workload login has no secret, so an admin or an access file simply creates it again.

// endWorkloads returns a user's record with all workload logins ended. It returns any other record unchanged.
func endWorkloads(r stream.Record) stream.Record {
	u, err := valueOrZero(access.DecodeUser(r))
	if err != nil || len(u.WorkloadLogins()) == 0 {
		return r
	}
	r.Value, _ = json.Marshal(withoutLiveWorkloads(u)) // what was decoded can be encoded
	return r
}

func withoutLiveWorkloads(u bus.User) bus.User {
	logins := slices.Clone(u.WorkloadLogins())
	for i, w := range logins {
		if w.Ended == "" {
			logins[i].Ended = bus.TokenRestored
		}
	}
	return u.WithWorkloadLogins(logins)
}

// listEndedWorkloads returns the workload logins that work in the snapshot, and that the plan writes as ended.
func (p *restorePlan) listEndedWorkloads(snap *Snapshot) []bus.WorkloadInfo {
	saved := snap.Users()
	saved.Now = p.now
	return slices.DeleteFunc(saved.WorkloadLogins(), func(w bus.WorkloadInfo) bool {
		k, _ := bus.ParseUserKey(w.NKey) // it was made from a key
		written, err := valueOrZero(access.DecodeUser(p.writes[PartUsers][k.Hex()]))
		return w.Ended != "" || err != nil || written.Status == bus.Revoked
	})
}

// differsOnlyInFetchedKeys reports whether two records of an issuer are equal, except for what the nodes fetch again.
func differsOnlyInFetchedKeys(a, b stream.Record) bool {
	x, err1 := valueOrZero(access.DecodeIssuer(a))
	y, err2 := valueOrZero(access.DecodeIssuer(b))
	if !x.Pasted {
		x.Keys = y.Keys
	}
	return err1 == nil && err2 == nil && reflect.DeepEqual(x, y)
}

func reportWiderIssuer(savedRecord, liveRecord stream.Record, add reportFunc) {
	saved, err1 := access.DecodeIssuer(savedRecord)
	live, err2 := access.DecodeIssuer(liveRecord)
	if err1 == nil && err2 == nil && !live.Removed && (saved.Removed || !live.HasSettings(saved.Settings())) {
		add(bus.Command("unibusctl issuer show %s", live.Name), "issuer %s differs from the one in the backup, or is removed there", live.Name)
	}
}

func reportWiderWorkloads(saved, live bus.User, now time.Time, add reportFunc) {
	for _, here := range live.WorkloadLogins() {
		isSaved := slices.ContainsFunc(saved.WorkloadLogins(), func(was bus.WorkloadLogin) bool {
			return was.Name == here.Name && was.Equal(here.WorkloadRule) && saved.WorkloadEnd(was, now) == ""
		})
		if live.WorkloadEnd(here, now) == "" && !isSaved {
			add(bus.Command("unibusctl workload revoke %s %s", live.Handle, here.Name),
				"workload login %s of %s works here, and not in the backup", here.Name, live.Handle)
		}
	}
}
