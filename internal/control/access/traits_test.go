package access_test

import (
	"fmt"
	"iter"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
)

// After any sequence of writes, each index finds the users that a scan does, and an earlier State is unchanged.
func TestTraitsAgreeWithScans(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	keys := make([]bus.UserKey, 12)
	for i := range keys {
		keys[i] = newKey(t)
	}
	later := listTime.Add(time.Hour)
	changes := []func(*record.User){
		func(u *record.User) { u.Role = bus.Admin },
		func(u *record.User) { u.Status, u.RevokedAt = bus.Revoked, &listTime },
		func(u *record.User) { u.Status = bus.Suspended },
		func(u *record.User) { u.ExpiresAt = &later },
		func(u *record.User) { u.AccountGrants()[0].ExpiresAt = &later },
		func(u *record.User) { u.LoginTokens()[0].ExpiresAt = &later },
		func(u *record.User) { u.LoginTokens()[0].Leaf = true },
		func(u *record.User) { *u = u.WithWorkloadLogins(nil) },
	}

	table := access.NewTable(access.Keep{})
	for range 200 {
		earlier := table.At(listTime, stream.NewestLevel)
		table = table.Clone()
		i := random.IntN(len(keys))
		u := service(keys[i], fmt.Sprint("user", i), "shop")
		changes[random.IntN(len(changes))](&u)
		table.Put(userRecord(t, table, u))

		checkTraits(t, earlier)
		checkTraits(t, table.At(listTime, stream.NewestLevel))
	}
}

func checkTraits(t *testing.T, s access.State) {
	t.Helper()
	for trait, applies := range map[access.Trait]func(record.User) bool{
		access.IsAdmin:           func(u record.User) bool { return u.Role == bus.Admin },
		access.MayBeInactive:     func(u record.User) bool { return !u.ActiveAt(listTime.AddDate(1, 0, 0)) },
		access.HasTemporaryGrant: func(u record.User) bool { return u.AccountGrants()[0].ExpiresAt != nil },
		access.HasLeafToken:      func(u record.User) bool { return u.LoginTokens()[0].Leaf },
		access.HasWorkloads:      func(u record.User) bool { return len(u.WorkloadLogins()) > 0 },
	} {
		if got, want := keysOf(access.UsersWith(s, trait)), keysWhere(access.UsersAfter(s, ""), applies); !slices.Equal(got, want) {
			t.Fatalf("%s: got %v, want %v", trait, got, want)
		}
	}

	var expiring []string
	for u := range access.UsersWithExpiries(s) {
		expiring = append(expiring, u.Key.Hex())
	}
	want := keysWhere(slices.Values(s.Users()), func(u record.User) bool {
		return u.ExpiresAt != nil || u.AccountGrants()[0].ExpiresAt != nil || u.LoginTokens()[0].ExpiresAt != nil
	})
	if !slices.Equal(expiring, want) {
		t.Fatalf("users with expiries: got %v, want %v", expiring, want)
	}

	middle := bus.UserKey{0x80}.Hex()
	for _, q := range []bus.UserQuery{{Role: bus.Admin}, {Status: bus.Revoked, After: middle}, {SimilarTo: "usre1"}, {SimilarTo: "user", After: middle}} {
		matches := func(u record.User) bool {
			return access.MatchesNameAndInvite(&u, q) && (q.Role == "" || u.Role == q.Role) && (q.Status == "" || u.Status == q.Status)
		}
		if got, want := keysWhere(access.CandidateUsers(s, q), matches), keysWhere(access.UsersAfter(s, q.After), matches); !slices.Equal(got, want) {
			t.Fatalf("%+v: got %v, want %v", q, got, want)
		}
	}
}

func keysWhere(users iter.Seq[access.UserRevision], isWanted func(record.User) bool) (keys []string) {
	for u := range users {
		if isWanted(u.User) {
			keys = append(keys, u.Key.Hex())
		}
	}
	return keys
}
