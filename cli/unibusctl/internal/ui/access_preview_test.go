package ui

import (
	"testing"
	"time"

	"unibus.internal/bus"
)

func TestPreviewWarnsWhenAccessEndsSooner(t *testing.T) {
	soon, late := new(consoleNow.Add(8*time.Hour)), new(consoleNow.Add(80*time.Hour))
	type periods = []bus.AccessPeriod
	for name, tt := range map[string]struct {
		before, after periods
		want          *time.Time
	}{
		"a first grant":          {nil, periods{{ExpiresAt: soon}}, nil},
		"permanent to temporary": {periods{{}}, periods{{ExpiresAt: soon}}, soon},
		"a promotion":            {periods{{}}, periods{{ExpiresAt: soon}, {From: soon}}, nil},
		"shortened":              {periods{{ExpiresAt: late}}, periods{{ExpiresAt: soon}}, soon},
		"extended":               {periods{{ExpiresAt: soon}}, periods{{ExpiresAt: late}}, nil},
		"the same expiry":        {periods{{ExpiresAt: soon}}, periods{{ExpiresAt: soon}}, nil},
		"a lost fallback":        {periods{{ExpiresAt: soon}, {From: soon}}, periods{{ExpiresAt: soon}}, soon},
	} {
		got, err := compareAccess(bus.AccessPreview{Before: tt.before, After: tt.after}, nil)
		if err != nil || got.EndsEarlierAt != tt.want {
			t.Errorf("%s: ends at %v, want %v: %v", name, got.EndsEarlierAt, tt.want, err)
		}
	}
}
