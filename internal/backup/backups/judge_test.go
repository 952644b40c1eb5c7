package backups

import (
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
)

func TestJudge(t *testing.T) {
	now := time.Date(2026, 5, 5, 12, 0, 0, 0, time.UTC)
	ago := func(hours time.Duration) time.Time { return now.Add(-hours * time.Hour) }
	made := func(hours time.Duration) *bus.BackupInfo { return &bus.BackupInfo{CreatedAt: ago(hours)} }
	declared := func(hours time.Duration, command string) *Declaration {
		return &Declaration{EveryMinutes: 1440, Nodes: []string{"n1", "n2"}, Command: command, WrittenAt: ago(hours)}
	}
	type reports = map[string]NodeReport
	nightly := &Timer{EverySeconds: 86400, Since: ago(100)}
	for _, c := range []struct {
		name        string
		declaration *Declaration
		record      Record
		want        string
	}{
		{"nothing is expected", nil, Record{}, ""},
		{"one by hand, long ago", nil, Record{Created: made(900)}, ""},
		{"the declaration is removed", nil, Record{Nodes: reports{"n1": {Newest: made(900), BackupError: "full"}}}, ""},
		{"a timer runs", nil, Record{Timer: nightly, Created: made(28)}, ""},
		{"the timer's node is replaced", nil, Record{Timer: nightly, Created: made(29)}, "late"},
		{"a timer never makes a complete one", nil, Record{Timer: nightly}, "late"},
		{"a clock was ahead", nil, Record{Timer: nightly, Created: made(-900)}, "late"},
		{"just declared", declared(1, "x"), Record{}, ""},
		{"declared, and never made", declared(29, "x"), Record{}, "late"},
		{"a new declaration excuses no old backup", declared(0, ""), Record{Created: made(29)}, "late"},
		{"one node is enough", declared(99, ""), Record{Nodes: reports{"n1": {Newest: made(50)}, "n2": {Newest: made(1)}}}, ""},
		{"the only copy was on a former node", declared(99, ""), Record{Nodes: reports{"n3": {Newest: made(1), BackupError: "full"}}}, "late"},
		{"the copy outlives its node", declared(99, "x"), Record{Offsite: made(1)}, ""},
		{"a backup fails", declared(99, ""), Record{Nodes: reports{"n1": {Newest: made(25), BackupError: "full"}}}, "failed"},
		{"a copy fails", declared(99, "x"), Record{Offsite: made(25), Nodes: reports{"n1": {CopyError: "401"}}}, "not_copied"},
		{"a copy hangs", declared(99, "x"), Record{Offsite: made(29), Nodes: reports{"n1": {Newest: made(5)}}}, "not_copied"},
	} {
		var kinds []string
		for _, p := range Judge(c.declaration, c.record, MaxStateLag, now).Problems {
			kinds = append(kinds, p.Kind)
		}
		if got := strings.Join(kinds, " "); got != c.want {
			t.Errorf("%s: the problems are %q, want %q", c.name, got, c.want)
		}
	}
	if !HasProblem(Judge(nil, Record{}, 301*time.Second, now), StateLate) {
		t.Error("a late state backup is no problem")
	}
}

func TestLastDue(t *testing.T) {
	now := time.Date(2026, 5, 5, 11, 50, 0, 0, time.FixedZone("Tokyo", 9*3600)) // Tuesday, 02:50 UTC
	for _, c := range []struct {
		minutes    int
		node, want string
	}{
		{1440, "n1", "Tue 02:00"},
		{1440, "n2", "Tue 02:40"},
		{1440, "n3", "Mon 03:20"},
		{360, "n3", "Mon 21:20"},
		{60, "n2", "Tue 02:20"},
		{7 * 1440, "n1", "Mon 02:00"},
	} {
		d := Declaration{EveryMinutes: c.minutes, AtMinute: 120, Nodes: []string{"n1", "n2", "n3"}}
		if got := d.LastDue(c.node, now).UTC().Format("Mon 15:04"); got != c.want {
			t.Errorf("every %d minutes on %s: %s, want %s", c.minutes, c.node, got, c.want)
		}
	}
}

func TestSpreadBackupsAreEightHoursApart(t *testing.T) {
	now := time.Date(2026, 5, 5, 11, 0, 0, 0, time.UTC)
	d := Declaration{EveryMinutes: 1440, AtMinute: 120, Nodes: []string{"n1", "n2", "n3"}, IsSpread: true}
	for node, want := range map[string]string{"n1": "Tue 02:00", "n2": "Tue 10:00", "n3": "Mon 18:00"} {
		if got := d.LastDue(node, now).Format("Mon 15:04"); got != want {
			t.Errorf("%s: %s, want %s", node, got, want)
		}
	}
}
