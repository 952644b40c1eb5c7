package access

import (
	"encoding/json"
	"testing"
	"time"

	"unibus.internal/bus"
)

// A session carries its topics in its tags, and exceeds the user's rights exactly if a topic was lost.
func TestSessionOfLimitedMember(t *testing.T) {
	grant := func(topics *bus.TopicPermissions) []Grant {
		return []Grant{{Room: "ops", Role: bus.Writer, Durable: true, OwnQueuesOnly: true, Topics: topics}}
	}
	issued := &bus.TopicPermissions{Subscribe: []string{"cmd.Web-1.>", "*.all"}, Publish: []string{"status.web-1.>"}}
	tags, err := json.Marshal((&Access{Newest: 7, Rooms: grant(issued), Gateway: true}).Tags()) // it escapes as nats-server does
	if err != nil {
		t.Fatal(err)
	}
	session := ReadSession(tags, time.Time{}, false)
	if len(session.Rooms) != 1 || !session.Rooms[0].Topics.Equal(issued) || !session.Rooms[0].OwnQueuesOnly || !session.Gateway {
		t.Fatalf("%s is read as %+v", tags, session)
	}
	for now, exceeds := range map[*bus.TopicPermissions]bool{
		nil: false, issued: false,
		{Subscribe: []string{">"}, Publish: []string{"status.>"}}: false,
		{Subscribe: []string{"cmd.>"}, Publish: issued.Publish}:   true,
		{Subscribe: issued.Subscribe}:                             true,
	} {
		if HasExtraRights(grant(now), session.Rooms) != exceeds {
			t.Errorf("with %s the session must end: %t", now, !exceeds)
		}
	}
	if !HasExtraRights(grant(&bus.TopicPermissions{Subscribe: []string{">"}, Publish: []string{">"}}), grant(nil)) {
		t.Error("a session with the whole room survives a limit")
	}
}
