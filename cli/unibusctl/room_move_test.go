package main

import (
	"testing"
	"time"

	"unibus.internal/bus"
)

// Nobody has more in the new room, or has it for longer, than in the old one.
func TestMoving(t *testing.T) {
	end := time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)
	for name, x := range map[string]struct {
		edit func(*bus.MemberInfo)
		want bus.MemberGrant // zero: they stay behind
	}{
		"a member":                {func(*bus.MemberInfo) {}, bus.MemberGrant{Role: bus.Writer}},
		"a shift":                 {func(m *bus.MemberInfo) { m.ExpiresAt = &end }, bus.MemberGrant{Role: bus.Writer, ExpiresAt: &end}},
		"a reader on a shift":     {func(m *bus.MemberInfo) { m.ExpiresAt, m.Afterwards = &end, bus.Reader }, bus.MemberGrant{Role: bus.Reader}},
		"a hook":                  {func(m *bus.MemberInfo) { m.Hook = "alerts" }, bus.MemberGrant{}},
		"through a company group": {func(m *bus.MemberInfo) { m.ByGroup = true }, bus.MemberGrant{}},
		"through another room":    {func(m *bus.MemberInfo) { m.Through = "oncall" }, bus.MemberGrant{}},
	} {
		m := bus.MemberInfo{Role: bus.Writer}
		x.edit(&m)
		if got, stays := moving(m); got.Role != x.want.Role || got.ExpiresAt != x.want.ExpiresAt || (stays != "") != (x.want.Role == "") {
			t.Errorf("%s gets %+v (%s), want %+v", name, got, stays, x.want)
		}
	}
}
