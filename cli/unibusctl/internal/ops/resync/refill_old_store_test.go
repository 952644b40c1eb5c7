package resync

import (
	"testing"

	"unibus.internal/cli/unibusctl/internal/ops/remote"
)

func TestRefillNeedsRoomForBothStores(t *testing.T) {
	const gib = 1 << 30
	for name, c := range map[string]struct {
		freeBytes              int64
		mayDiscard, isRejected bool
	}{
		"enough room":          {freeBytes: 12 * gib},
		"no margin":            {freeBytes: 10 * gib, isRejected: true},
		"the operator insists": {mayDiscard: true},
	} {
		err := checkRoomForCopy("n3", remote.Disk{UsedBytes: 10 * gib, FreeBytes: c.freeBytes}, c.mayDiscard)
		if (err != nil) != c.isRejected {
			t.Errorf("%s: %v", name, err)
		}
	}
}
