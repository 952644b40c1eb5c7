package access_test

import (
	"fmt"
	"math/rand/v2"
	"reflect"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
)

// The shortcut for a single user finds the same credentials as the index of all users, whoever has created what.
func TestSeenByAgreesWithFullIndex(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	keys := make([]bus.UserKey, 6)
	for i := range keys {
		keys[i] = newKey(t)
	}
	someCreator := func() string {
		if random.IntN(4) > 0 {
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
		for _, k := range keys {
			if got, want := access.SeenBy(s, k), access.NewSeenIndex(s).SeenBy(k); !reflect.DeepEqual(got, want) {
				t.Fatalf("got %+v, want %+v", got, want)
			}
		}
	}
}
