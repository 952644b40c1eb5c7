package bus

import (
	"strings"
	"testing"
	"time"
)

// An invalid request is refused before anything is written.
func TestRequestsAreValidated(t *testing.T) {
	now := time.Date(2027, 1, 2, 3, 4, 5, 0, time.UTC)
	at := func(t time.Time) UserPatch { return UserPatch{Expires: true, ExpiresAt: &t} }
	long, short := strings.Repeat("x", MaxDescription+1), "what is open"
	patched := func(p RoomPatch, durable bool) error { _, err := p.Apply(Room{Durable: durable}); return err }
	for name, tt := range map[string]struct {
		err  error
		want Code
	}{
		"never expires":          {UserPatch{Expires: true}.Validate(now), ""},
		"expires later":          {at(now.Add(time.Second)).Validate(now), ""},
		"expires now":            {at(now).Validate(now), Invalid},
		"expires after 9999":     {at(now.AddDate(8000, 0, 0)).Validate(now), Invalid},
		"plain room":             {RoomOptions{Description: short}.Validate(), ""},
		"durable room":           {RoomOptions{Durable: true, Retention: Retention{MaxMessages: 5}}.Validate(), ""},
		"long description":       {RoomOptions{Description: long}.Validate(), Invalid},
		"plain room that keeps":  {RoomOptions{Retention: Retention{MaxMessages: 5}}.Validate(), Invalid},
		"keeps less than none":   {RoomOptions{Durable: true, Retention: Retention{MaxMessages: -1}}.Validate(), Invalid},
		"described":              {patched(RoomPatch{Description: &short}, false), ""},
		"described too long":     {patched(RoomPatch{Description: &long}, false), Invalid},
		"retained":               {patched(RoomPatch{Retention: &Retention{MaxMessages: 5}}, true), ""},
		"retained but plain":     {patched(RoomPatch{Retention: &Retention{}}, false), Invalid},
		"invite of the default":  {NewInvite{}.Validate(), ""},
		"invite for a second":    {NewInvite{TTL: time.Second}.Validate(), Invalid},
		"invite for a year":      {NewInvite{TTL: 365 * 24 * time.Hour}.Validate(), Invalid},
		"invite into everything": {NewInvite{Rooms: make([]InvitedRoom, MaxInvitedRooms+1)}.Validate(), Invalid},
	} {
		if CodeOf(tt.err) != tt.want {
			t.Errorf("%s: %v, want %q", name, tt.err, tt.want)
		}
	}
	before := Room{ID: "ops", Description: "old", Durable: true}
	after, err := RoomPatch{Retention: &Retention{MaxMessages: 7}}.Apply(before)
	if want := (Room{ID: "ops", Description: "old", Durable: true, Retention: Retention{MaxMessages: 7}}); err != nil ||
		after != want {
		t.Errorf("%+v, %v; want %+v", after, err, want)
	}
}
