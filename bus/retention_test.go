package bus

import (
	"strings"
	"testing"
)

// An error about retention states the bounds, and names no JSON field: the user may have typed a flag.
func TestRetentionErrorsStateBounds(t *testing.T) {
	for want, r := range map[string]Retention{
		"maximum age of messages must be from 120 seconds to 3660 days": {MaxAgeSeconds: 119},
		"minimum age of messages must be from 0 to 3660 days":           {MinAgeSeconds: -1},
		"maximum size of a room must be from 1 MiB to 4 GiB":            {MaxBytes: 1000},
		"is purged must be at most 3660 days":                           {ArchivedSeconds: 1 << 40},
		"maximum number of messages must be at most":                    {MaxMessages: 1 << 41},
	} {
		if err := r.Validate(); CodeOf(err) != Invalid || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "_") {
			t.Errorf("%+v: got %v, want %q", r, err, want)
		}
	}
	if err := (Retention{MaxAgeSeconds: 120}).Validate(); err != nil {
		t.Errorf("the smallest maximum age is rejected: %v", err)
	}
}
