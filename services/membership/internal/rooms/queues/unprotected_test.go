package queues

import (
	"slices"
	"strings"
	"testing"

	"unibus.internal/bus"
)

func TestWarnOfUnprotected(t *testing.T) {
	var commands []string
	for _, warning := range warnOfUnprotected([]bus.Room{
		{ID: "aged", Status: bus.RoomActive, Retention: bus.Retention{MaxAgeSeconds: 3600}},
		{ID: "archived", Status: bus.RoomArchived},
		{ID: "jobs", Status: bus.RoomActive, Retention: bus.Retention{Jobs: true}},
		{ID: "ops", Status: bus.RoomActive},
	}) {
		commands = append(commands, warning.Next)
	}
	want := []string{"unibusctl room set aged --jobs --max-age 0 --max-messages 0 --min-age 0", "unibusctl room set ops --jobs"}
	if !slices.Equal(commands, want) {
		t.Errorf("the unprotected queues get %q, want %q", commands, want)
	}

	many := warnOfUnprotected(slices.Repeat([]bus.Room{{ID: "ops", Status: bus.RoomActive}}, 50))
	if len(many) != 6 || !strings.HasPrefix(many[5].What, "50 rooms in all") {
		t.Errorf("50 rooms get %+v", many)
	}
}
