package roomcmd

import (
	"strings"
	"testing"

	"unibus.internal/bus"
)

func TestStorageWarnings(t *testing.T) {
	durable := bus.RoomInfo{Durable: true, Retention: &bus.Retention{MaxAgeSeconds: 600}}
	archived := bus.RoomInfo{Durable: true, Status: bus.RoomArchived, Retention: &bus.Retention{}}
	for name, tt := range map[string]struct {
		room  bus.RoomInfo
		after bus.Retention
		want  string
	}{
		"a higher limit":        {durable, bus.Retention{MaxAgeSeconds: 900}, ""},
		"no limit":              {durable, bus.Retention{}, ""},
		"a lower limit":         {durable, bus.Retention{MaxAgeSeconds: 300}, "deleted immediately"},
		"a first limit":         {durable, bus.Retention{MaxAgeSeconds: 600, MaxMessages: 1e6}, "deleted immediately"},
		"less than the default": {durable, bus.Retention{MaxAgeSeconds: 600, MaxBytes: bus.DefaultRoomBytes / 2}, "deleted immediately"},
		"jobs":                  {durable, bus.Retention{Jobs: true}, "can't be changed back"},
		"purging later":         {durable, bus.Retention{MaxAgeSeconds: 600, ArchivedSeconds: 60}, ""},
		"purging an archive":    {archived, bus.Retention{ArchivedSeconds: 60}, "messages and files are deleted"},
		"making a room durable": {bus.RoomInfo{}, bus.Retention{}, "plain again"},
	} {
		got := strings.Join(storageWarnings(tt.room, bus.RoomPatch{Durable: true, Retention: &tt.after}), "; ")
		if !strings.Contains(got, tt.want) || (got == "") != (tt.want == "") {
			t.Errorf("%s: got %q, want %q", name, got, tt.want)
		}
	}
}
