package change

import (
	"testing"

	"unibus.internal/internal/control/access/accesstest"
)

var newKey, encode, goodUser = accesstest.Key, accesstest.Encode, accesstest.User

func put(_ *testing.T, r *accesstest.Records, rev uint64, key string, value []byte) {
	r.Put(rev, key, value)
}
