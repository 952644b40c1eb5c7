package stream

import (
	"strings"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
)

// A build recognises the streams of every level that it knows. It opens only a cluster whose users stream has a level at which it
// runs, while the other streams may still have an older one.
func TestLevels(t *testing.T) {
	users := FirstLevel.Definition("KV_UNIBUS_users")
	if users.Metadata["unibus-layout"] != "2" || Level7.Definition("KV_UNIBUS_users").Metadata["unibus-layout"] != "7" {
		t.Errorf("marks of the users: %v", users.Metadata)
	}
	if handles := FirstLevel.Definition("KV_UNIBUS_handles"); handles.Metadata != nil {
		t.Errorf("the first release refuses the mark %v", handles.Metadata)
	}
	for level := FirstLevel; level <= NewestLevel; level++ {
		for _, s := range level.Definitions() {
			if is, err := LevelOf(s); is != level || err != nil {
				t.Errorf("%s of level %d is taken for %d: %v", s.Name, level, is, err)
			}
			needsConversion := s.Name == "KV_UNIBUS_users" && level < 12
			if err := Check(s); (err != nil) != needsConversion || (err != nil && !strings.Contains(err.Error(), "cluster convert")) {
				t.Errorf("%s of level %d: %v", s.Name, level, err)
			}
		}
	}
	users.Metadata = map[string]string{"unibus-layout": "14"}
	if err := Check(users); bus.CodeOf(err) != bus.Conflict {
		t.Errorf("a cluster of a later release is opened: %v", err)
	}
	users.Metadata = nil
	if err := Check(users); bus.CodeOf(err) != bus.Conflict || !strings.Contains(err.Error(), "cluster convert") {
		t.Errorf("whoever has data from before the first release does not learn what opens them: %v", err)
	}
}

// After a raise each stream has all settings of the newest level. A limit that an
// operator has raised stays.
func TestRaisedSettings(t *testing.T) {
	for _, current := range FirstLevel.Definitions() {
		current.MaxBytes *= 2
		current.Metadata = map[string]string{"unibus-layout": current.Metadata["unibus-layout"], "team": "ops"}
		next := configAtLevel(current, NewestLevel)
		if level, err := LevelOf(next); level != NewestLevel || err != nil || Check(next) != nil {
			t.Errorf("%s has level %d: %v, %v", current.Name, level, err, Check(next))
		}
		if next.MaxBytes != current.MaxBytes || next.Metadata["team"] != "ops" {
			t.Errorf("%s has lost what an operator chose: %+v", current.Name, next)
		}
	}
	if got := configAtLevel(FirstLevel.Definition(Name(RoomKeys)), NewestLevel); got.MaxBytes != 640<<20 {
		t.Errorf("the keys of rooms, whose size nobody has chosen, get %d MiB", got.MaxBytes>>20)
	}
	if got := configAtLevel(jetstream.StreamConfig{Name: "KV_UNIBUS_handles"}, NewestLevel); got.Metadata["unibus-layout"] != "13" {
		t.Errorf("a stream without metadata gets %v", got.Metadata)
	}
}
