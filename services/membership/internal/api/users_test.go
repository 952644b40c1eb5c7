package api

import (
	"testing"
	"time"

	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
	"unibus.internal/bus/seal"
	"unibus.internal/bus/sig"
	"unibus.internal/bus/wire/apibody"
)

// A key rotation accepts only admissions that the old key has signed for the new key and for the stated
// room.
func TestRotationValidatesAdmissions(t *testing.T) {
	identity := func() *sig.Identity {
		pair, err := nkeys.CreateUser(nkeys.AlgEd25519)
		if err != nil {
			t.Fatal(err)
		}
		seed, err := pair.Seed()
		if err != nil {
			t.Fatal(err)
		}
		id, err := sig.ParseIdentity(seed)
		if err != nil {
			t.Fatal(err)
		}
		return id
	}
	old, next, other := identity(), identity(), identity()
	word := func(by *sig.Identity, to bus.UserKey, room bus.RoomID) []byte {
		raw, err := seal.Admission{Room: room, User: to, Role: bus.Writer, Epoch: 1, At: time.Now()}.Sign(by)
		if err != nil {
			t.Fatal(err)
		}
		return raw
	}
	good := apibody.RoomAdmission{Room: "vault", Admission: word(old, next.Key(), "vault")}
	if got, err := parseAdmissions([]apibody.RoomAdmission{good}, old.Key(), next.Key()); err != nil || len(got["vault"]) == 0 {
		t.Errorf("a good one: %v, %v", got, err)
	}
	for name, bad := range map[string]apibody.RoomAdmission{
		"by somebody else":  {Room: "vault", Admission: word(other, next.Key(), "vault")},
		"for somebody else": {Room: "vault", Admission: word(old, other.Key(), "vault")},
		"for another room":  {Room: "vault", Admission: word(old, next.Key(), "ops")},
		"no admission":      {Room: "vault", Admission: []byte("x")},
	} {
		if _, err := parseAdmissions([]apibody.RoomAdmission{good, bad}, old.Key(), next.Key()); bus.CodeOf(err) != bus.Invalid {
			t.Errorf("%s: %v", name, err)
		}
	}
}
