package throttle

import (
	"testing"

	"unibus.internal/bus"
)

// The transfers of one user are limited, and so are all transfers of a node.
func TestTransferLimits(t *testing.T) {
	const maxTransfers, maxTransfersPerUser = 32, 4
	tr := NewSemaphore("files on their way", maxTransfers, maxTransfersPerUser)
	var release []func()
	for i := range maxTransfers {
		l, err := tr.Acquire(bus.UserKey{byte(i / maxTransfersPerUser)})
		if err != nil {
			t.Fatal(err)
		}
		release = append(release, l)
		if (i+1)%maxTransfersPerUser == 0 && i+1 < maxTransfers {
			if _, err := tr.Acquire(bus.UserKey{byte(i / maxTransfersPerUser)}); err == nil {
				t.Errorf("%d of one user", maxTransfersPerUser+1)
			}
		}
	}
	if _, err := tr.Acquire(bus.UserKey{255}); bus.CodeOf(err) != bus.Unavailable {
		t.Errorf("%d at once: %v", maxTransfers+1, err)
	}
	for _, l := range release {
		l()
	}
	if tr.InUse() != 0 || len(tr.perUser) != 0 {
		t.Errorf("%d are left, of %d users", tr.total, len(tr.perUser))
	}
}
