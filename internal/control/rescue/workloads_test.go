package rescue

import (
	"encoding/json"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
)

// A backup cannot show a later revoke, so no option of a restore brings a workload login back. A second run finds nothing to do.
func TestRestoreEndsWorkloadLogins(t *testing.T) {
	now := time.Now()
	machine := record.User{V: record.UserVersion, Key: record.RandomPublicKey(), Handle: "billing", Role: bus.Member, Status: bus.Active, Machine: true}
	value, err := json.Marshal(machine.WithWorkloadLogins([]bus.WorkloadLogin{{
		ID: "9f86d081884c7d65", Name: "k8s",
		Issuer: "prod", Account: "shop", Claims: []bus.Claim{{Name: "sub", Value: "billing"}},
	}}))
	if err != nil {
		t.Fatal(err)
	}
	saved := stream.Record{Key: machine.Key.Hex(), Value: value}
	restored, _ := WithholdTokens(saved, TokenChoice{All: true}, now)
	u, err := access.DecodeUser(restored)
	if err != nil || u.WorkloadLogins()[0].Ended != bus.TokenRestored {
		t.Errorf("restored as %s: %v", restored.Value, err)
	}
	if !isEquivalent(PartUsers, restored, saved, now) {
		t.Error("a second run of the restore would find the cluster changed")
	}
}
