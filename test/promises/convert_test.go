package promises

import (
	"testing"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

func TestConvertFromLevel5(t *testing.T) {
	tier.Long(t)
	cluster.Make(t, "convert")
}
