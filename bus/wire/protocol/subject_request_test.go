package protocol

import (
	"strings"
	"testing"

	"unibus.internal/bus"
)

// A responder follows only a reply subject of the gateway, and only in the room of the request.
func FuzzResponseSubject(f *testing.F) {
	user := bus.UserKey{1}
	if got, ok := ResponseSubject("ops", user, "reply.ops._answer.n1.a-_9"); !ok || got != "reply."+user.NKey()+"._answer.n1.a-_9" {
		f.Errorf("got %q, %v", got, ok)
	}
	for _, reply := range []string{
		"", "n1.t", "_INBOX.x", "room.other." + user.NKey() + ".cmd", "reply.other._answer.n1.t", "reply.ops-x._answer.n1.t",
		"reply.ops._answer.n1", "reply.ops._answer.n1.", "reply.ops._answer..t", "reply.ops._answer.n1.t.u", "reply.ops._answer.n1.>",
		"reply.ops._answer.*.t", "reply.ops._answer.n1.t 3\r\n", "reply.ops.shared-jobs.ack.n1",
	} {
		if got, ok := ResponseSubject("ops", user, reply); ok {
			f.Errorf("%q is followed to %q", reply, got)
		}
		f.Add(reply)
	}
	f.Add("reply.ops._answer.n1.t")
	f.Fuzz(func(t *testing.T, reply string) {
		got, ok := ResponseSubject("ops", user, reply)
		if ok && (!strings.HasPrefix(reply, "reply.ops._answer.") || !strings.HasPrefix(got, "reply."+user.NKey()+"._answer.") ||
			strings.Count(got, ".") != 4 || strings.ContainsAny(got, " \t\r\n*>")) {
			t.Errorf("%q is followed to %q", reply, got)
		}
	})
}
