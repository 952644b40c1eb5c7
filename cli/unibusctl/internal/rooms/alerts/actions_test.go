package alerts

import (
	"testing"

	"unibus.internal/bus"
)

// A limited member acts only on the alerts whose topic they may read.
func TestLimitedMemberActsOnlyOnReadableAlerts(t *testing.T) {
	for pattern, mayAct := range map[string]bool{"cmd.{handle}.>": false, "am": true} {
		host := bus.MemberInfo{Handle: "web-1", Topics: &bus.TopicPermissions{Subscribe: []string{pattern}, Publish: []string{">"}}}
		for _, topic := range []string{"alert.web-1.x", "ack.1"} {
			r := newTestRoom(t)
			r.report(0, "Disk")
			m := newMessage(2, unknownKey, topic, "")
			if !IsAck(topic) {
				m.Header = r.Messages(Action{Verb: Resolve}, r.Open())[0].Header
			}
			if events := r.Apply(m, host); (len(events) > 0) != mayAct {
				t.Errorf("a reader of %s sends %s: %+v", pattern, topic, events)
			}
		}
	}
}
