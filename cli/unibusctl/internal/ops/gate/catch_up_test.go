package gate

import (
	"testing"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/sys"
)

// TestRefillOfAnUndamagedNode: a node that is stopped, or still being filled, lacks
// messages too. Its store must not be emptied.
func TestRefillOfAnUndamagedNode(t *testing.T) {
	fault := func(kind sys.FaultKind, detail string) sys.StoreFault {
		return sys.StoreFault{Kind: kind, Detail: detail}
	}
	copying := fault(sys.FaultCopying, "catching up")
	missing := fault(sys.FaultMissingStream, "not found")
	full := fault(sys.FaultWriteFailed, "write error")
	for name, c := range map[string]struct {
		stores map[string][]sys.StoreFault
		code   bus.Code
		lacks  string
	}{
		"current":           {map[string][]sys.StoreFault{"n3": nil}, "", ""},
		"without writes":    {map[string][]sys.StoreFault{"n3": {full}}, "", ""},
		"being filled":      {map[string][]sys.StoreFault{"n3": {missing, copying, missing}}, "", "catching up"},
		"starting or stuck": {map[string][]sys.StoreFault{"n3": {full, missing}}, "", "not found"},
		"stopped":           {map[string][]sys.StoreFault{"n1": nil, "n2": nil}, bus.Unavailable, ""},
	} {
		if lacks, err := catchUpStatus("n3", c.stores); lacks != c.lacks || bus.CodeOf(err) != c.code {
			t.Errorf("%s: %q, %v", name, lacks, err)
		}
	}
}
