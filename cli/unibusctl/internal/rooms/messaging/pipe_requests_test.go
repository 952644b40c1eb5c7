package messaging

import (
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
)

// A line of a pipe is a message, a request or a response, and never a mixture. Bad lines are Invalid.
func FuzzPipeLine(f *testing.F) {
	for line, problem := range map[string]string{
		`{"room":"ops","topic":"t","responses":0,"timeout":0.5}`:   "",
		`{"reply_to":1,"text":""}`:                                 "",
		`{"reply_to":1,"failure":{"code":400,"description":"no"}}`: "",
		`{"reply_to":1}`: "neither text nor data",
		`{"reply_to":1,"text":"x","responses":1}`:               "not both",
		`{"reply_to":1,"text":"x","topic":"t"}`:                 "must not have a topic",
		`{"room":"ops","topic":"t","timeout":1}`:                "timeout is only valid in a request",
		`{"room":"ops","topic":"t","failure":{}}`:               "failure is only valid in a response",
		`{"room":"ops","topic":"t","responses":-1}`:             "0 or more",
		`{"room":"ops","topic":"t","responses":1,"timeout":61}`: "at most 60 seconds",
		`{"room":"ops","topic":"t","responses":1,"id":"a"}`:     "must not have an id",
	} {
		_, err := parsePipeLine(line, new(client.OutgoingMessage))
		if (err == nil) != (problem == "") || (err != nil && !strings.Contains(err.Error(), problem)) {
			f.Errorf("%s: got %v, want %q", line, err, problem)
		}
		f.Add(line)
	}
	f.Fuzz(func(t *testing.T, line string) {
		in, err := parsePipeLine(line, new(client.OutgoingMessage))
		if (err != nil && bus.CodeOf(err) != bus.Invalid) || (err == nil && in.Responses != nil && in.ReplyTo != 0) {
			t.Errorf("%q: %+v, %v", line, in, err)
		}
	})
}

func TestRecentForgetsOnlyOldEntries(t *testing.T) {
	var r recentMap[int, int]
	const count = 2*maxRemembered + 1
	for i := range count {
		r.put(i, i)
	}
	_, hasOldest := r.get(0)
	if v, ok := r.get(count - maxRemembered); hasOldest || !ok || v != count-maxRemembered {
		t.Errorf("oldest: %v; the oldest that must stay: %d, %v", hasOldest, v, ok)
	}
}
