package access_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
)

// After any sequence of writes, SeenBy finds what a scan of all users does, whoever has created what.
func TestSeenByAgreesWithScan(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	keys := make([]bus.UserKey, 6)
	for i := range keys {
		keys[i] = newKey(t)
	}
	someCreator := func() string {
		if random.IntN(2) > 0 {
			return record.DirectActor
		}
		return keys[random.IntN(len(keys))].NKey()
	}

	table := access.NewTable(access.Keep{})
	for range 300 {
		i := random.IntN(len(keys))
		u := service(keys[i], fmt.Sprint("user", i), "shop")
		u.CreatedBy = someCreator()
		u.LoginTokens()[0].CreatedBy = someCreator()
		u.WorkloadLogins()[0].CreatedBy = someCreator()
		table.Put(userRecord(t, table, u))

		s := table.At(listTime, stream.NewestLevel)
		for _, u := range s.Users() {
			if got, want := namesIn(access.SeenBy(s, u.Key)), scanForSeen(s, u.Key); !slices.Equal(got, want) {
				t.Fatalf("got %v, want %v", got, want)
			}
		}
	}
}

func namesIn(c bus.Credentials) (names []string) {
	for _, u := range c.Keys {
		names = append(names, "key of "+string(u.Handle))
	}
	for _, token := range c.Tokens {
		names = append(names, "token of "+string(token.Handle))
	}
	for _, w := range c.Workloads {
		names = append(names, "workload of "+string(w.Handle))
	}
	slices.Sort(names)
	return names
}

// scanForSeen returns the names of what k has created, directly or through machines. Each user must be an active service.
func scanForSeen(s access.State, k bus.UserKey) (names []string) {
	held := map[string]bool{k.NKey(): true}
	for range s.Users() { // no chain of creators is longer
		for _, u := range s.Users() {
			held[u.Key.NKey()] = held[u.Key.NKey()] || held[u.CreatedBy]
		}
	}

	for _, u := range s.Users() {
		if u.Key != k && held[u.Key.NKey()] {
			names = append(names, "key of "+string(u.Handle))
		}
		if u.Key != k && held[u.LoginTokens()[0].CreatedBy] {
			names = append(names, "token of "+string(u.Handle))
		}
		if held[u.WorkloadLogins()[0].CreatedBy] {
			names = append(names, "workload of "+string(u.Handle))
		}
	}
	slices.Sort(names)
	return names
}

// Whoever registered a machine's first key could have made each replacement that the machine made itself.
func TestSeenByFollowsSelfRotations(t *testing.T) {
	table := access.NewTable(access.Keep{})
	creator := goodUser(newKey(t), "ann")
	table.Put(userRecord(t, table, creator))

	keys := []bus.UserKey{newKey(t), newKey(t), newKey(t)}
	for i, k := range keys {
		u := goodUser(k, "mailer")
		u.Machine, u.CreatedBy = true, creator.Key.NKey()
		if i > 0 {
			u.Rotates, u.CreatedBy = &keys[i-1], keys[i-1].NKey()
		}
		if i+1 < len(keys) {
			u.Status, u.RevokedAt, u.RotatedTo = bus.Revoked, &listTime, &keys[i+1]
		}
		table.Put(userRecord(t, table, u))
	}

	seen := access.SeenBy(table.At(listTime, stream.NewestLevel), creator.Key)
	if len(seen.Keys) != 1 || seen.Keys[0].SignPub != keys[2] {
		t.Errorf("want the newest key of mailer: %+v", seen.Keys)
	}
}
