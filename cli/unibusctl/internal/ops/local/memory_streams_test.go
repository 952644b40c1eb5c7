package local

import (
	"slices"
	"testing"
)

func TestRestartEmptiesStreamsWithNoOtherReplica(t *testing.T) {
	holders := map[string][]string{"shop/SINGLE": {"n1"}, "shop/TRIPLE": {"n1", "n2", "n3"}}
	for _, tt := range []struct{ stopping, want []string }{
		{[]string{"n1"}, []string{"shop/SINGLE"}},
		{[]string{"n2", "n3"}, nil},
		{[]string{"n1", "n2", "n3"}, []string{"shop/SINGLE", "shop/TRIPLE"}},
	} {
		if got := heldOnlyBy(holders, tt.stopping); !slices.Equal(got, tt.want) {
			t.Errorf("stopping %q empties %q, want %q", tt.stopping, got, tt.want)
		}
	}
}
