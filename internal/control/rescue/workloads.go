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

// This file decides what happens to workload logins in a restore. A backup can't show that a login was revoked later,
// so each is restored as ended. A workload login has no secret, so an admin or an access file can simply create it
// again.

// endWorkloads returns a user's record with all workload logins ended. It returns any other record unchanged.
func endWorkloads(r stream.Record) stream.Record {
	u, err := valueOrZero(access.DecodeUser(r))
	if err != nil || len(u.WorkloadLogins()) == 0 {
		return r
	}
	r.Value, _ = json.Marshal(withWorkloadsEnded(u)) // can't fail for a value that was just decoded
	return r
}

// withWorkloadsEnded returns u with all of its active workload logins marked as ended by a restore.
func withWorkloadsEnded(u record.User) record.User {
	logins := slices.Clone(u.WorkloadLogins())
	for i, w := range logins {
		if w.Ended == "" {
			logins[i].Ended = bus.TokenRestored
		}
	}
	return u.WithWorkloadLogins(logins)
}

// listEndedWorkloads returns the workload logins (an application's logins with a token from its platform) that stop
// working because of this restore. A restore disables all workload logins of each user that it writes.
func (p *restorePlan) listEndedWorkloads(snap *Snapshot) []bus.WorkloadInfo {
	saved := snap.Users() // a State with only the snapshot's users
	saved.Now = p.now

	// Start with all logins in the backup, and remove those that the restore makes no difference to.
	return slices.DeleteFunc(saved.WorkloadLogins(), func(login bus.WorkloadInfo) bool {
		userKey, _ := bus.ParseUserKey(login.NKey) // can't fail: NKey was formatted from a key

		// Decode the record that the plan writes for the login's user. If there is none, decoding the empty record
		// fails.
		plannedUser, notPlannedErr := valueOrZero(access.DecodeUser(p.writes[PartUsers][userKey.Hex()]))
		return login.Ended != "" || // it has ended for another reason
			notPlannedErr != nil || // the restore doesn't write this user
			plannedUser.Status == bus.Revoked // the user can't log in anyway
	})
}

// differsOnlyInFetchedKeys reports whether two records of a token issuer are equal, except for the signing keys that
// the nodes fetch themselves. Keys that an admin has pasted must match.
func differsOnlyInFetchedKeys(a, b stream.Record) bool {
	issuerA, err1 := valueOrZero(access.DecodeIssuer(a))
	issuerB, err2 := valueOrZero(access.DecodeIssuer(b))
	if !issuerA.Pasted {
		issuerA.Keys = issuerB.Keys // leaves the fetched keys out of the comparison
	}
	return err1 == nil && err2 == nil && reflect.DeepEqual(issuerA, issuerB)
}

// reportWiderIssuer reports a token issuer that is active in the cluster, but is removed or has other settings in the
// snapshot.
func reportWiderIssuer(savedRecord, liveRecord stream.Record, report reportFunc) {
	saved, err1 := access.DecodeIssuer(savedRecord)
	live, err2 := access.DecodeIssuer(liveRecord)
	if err1 == nil && err2 == nil && !live.Removed && (saved.Removed || !live.HasSettings(saved.Settings())) {
		report(bus.Command("unibusctl issuer show %s", live.Name), "issuer %s differs from the one in the backup, or is removed there", live.Name)
	}
}

// reportWiderWorkloads finds access that a user has in the cluster (live) but not in the snapshot (saved). It reports
// each workload login that works now, unless the snapshot has a working one with the same name and rule. WorkloadEnd
// returns "" for a login that works.
func reportWiderWorkloads(saved, live record.User, now time.Time, report reportFunc) {
	for _, liveLogin := range live.WorkloadLogins() {
		isSaved := slices.ContainsFunc(saved.WorkloadLogins(), func(savedLogin bus.WorkloadLogin) bool {
			return savedLogin.Name == liveLogin.Name && savedLogin.Equal(liveLogin.WorkloadRule) && saved.WorkloadEnd(savedLogin, now) == ""
		})
		if live.WorkloadEnd(liveLogin, now) == "" && !isSaved {
			report(bus.Command("unibusctl workload revoke %s %s", live.Handle, liveLogin.Name),
				"workload login %s of %s works here, and not in the backup", liveLogin.Name, live.Handle)
		}
	}
}
