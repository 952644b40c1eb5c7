package history

import (
	"slices"
	"testing"

	"unibus.internal/bus"
)

// Retention explains what is below the oldest message, and a deletion its own number.
func TestUnexplainedGaps(t *testing.T) {
	for name, tt := range map[string]struct {
		missing Gap
		oldest  uint64
		deleted bus.Sequences
		want    []Gap
	}{
		"a lost block":           {Gap{151, 300}, 1, "", []Gap{{151, 300}}},
		"retention":              {Gap{1, 20}, 21, "", nil},
		"retention, then a loss": {Gap{1, 30}, 21, "", []Gap{{21, 30}}},
		"deleted":                {Gap{12, 14}, 1, "7 12-14 20", nil},
		"deleted inside a loss":  {Gap{5, 16}, 1, "2 7 12-14 20", []Gap{{5, 6}, {8, 11}, {15, 16}}},
		"deleted over both ends": {Gap{5, 16}, 1, "3-5 16-40", []Gap{{6, 15}}},
		"an empty range":         {Gap{5, 4}, 1, "", nil},
		"an empty stream":        {Gap{0, 0}, 0, "", nil},
	} {
		if got := Unexplained(tt.missing, tt.oldest, tt.deleted); !slices.Equal(got, tt.want) {
			t.Errorf("%s: %v, want %v", name, got, tt.want)
		}
	}
}
