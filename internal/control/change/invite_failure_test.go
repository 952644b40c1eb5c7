package change

import (
	"testing"
	"time"

	"unibus.internal/bus"
)

// An invite may be stored although CreateInvite fails. That is harmless only if nobody gets its token.
func TestFailedCreateInviteReturnsNoToken(t *testing.T) {
	for write, failIn := range map[string]int{"the invite": 1, "the username's reservation": 2} {
		m := NewMemory(time.Now())
		m.FailIn = failIn

		created, err := m.Store.CreateInvite(t.Context(), bus.NewInvite{Handle: "ana", Role: bus.Member})
		if err == nil || m.FailIn > 0 {
			t.Fatalf("writing %s didn't fail: got error %v", write, err)
		}
		if created.Token != "" {
			t.Errorf("a token is returned although writing %s failed", write)
		}
	}
}
