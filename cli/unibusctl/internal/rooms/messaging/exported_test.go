package messaging

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"unibus.internal/bus"
)

// A line of history --json is published as the same message, without the fields that belong to its first publication.
func TestParseExported(t *testing.T) {
	export := func(sender bus.UserKey, topic, data string, headers ...string) string {
		m := bus.StoredMessage{Seq: 7, Sender: sender, NKey: sender.NKey(), Topic: topic, Data: []byte(data)}
		for _, h := range headers {
			name, value, _ := strings.Cut(h, "=")
			m.Headers = append(m.Headers, bus.MessageHeader{Name: name, Value: value})
		}
		line, err := json.Marshal(m.ToReceived("ops", "ann", "", 8))
		if err != nil {
			t.Fatal(err)
		}
		return string(line)
	}
	ann, nodes := bus.UserKey{1}, bus.SystemKey()
	const dead = "unibus.dead.q.3"
	for _, c := range []struct{ line, want string }{
		{export(ann, "log", "hi", "Unibus-Msg-Id=a", "Unibus-Order=s 1 1", "Unibus-Request=r", "Unibus-Tenant=7"), `log "hi" map[Unibus-Tenant:[7]]`},
		{export(ann, "log", "\xff"), `log "\xff" map[]`},
		{export(ann, "log", ""), `log "" map[]`},
		{export(ann, "hook", "full\n{}", "Unibus-Original=5"), `hook "full\n{}" map[Unibus-Original:[5]]`},
		{export(nodes, dead, "job", "Unibus-Dead-Topic=q.x", "Unibus-Dead-Reason=r", "traceparent=t"), `q.x "job" map[traceparent:[t]]`},
		{export(ann, dead, "job", "Unibus-Dead-Topic=q.x"), dead + ` "job" map[Unibus-Dead-Topic:[q.x]]`},
		{export(nodes, dead, "", "Unibus-Dead-Topic=q", "Unibus-Dead-Omitted=payload"), "doesn't include the payload"},
		{`{"seq":7,"nkey":"U","topic":"a","text":"edited","later":1}`, `a "edited" map[]`},
		{`{"seq":7,"nkey":"U","topic":"a","text":"edited","data":"aGk="}`, "message 7 on stdin cannot be published again: the JSON fields text and data differ"},
		{`{"seq":7,"nkey":"U","topic":"a"}`, "neither text nor data"},
		{`{"seq":7,"nkey":"U","topic":"a","text":null}`, "cannot be null"},
	} {
		o, err := parseExported(c.line)
		got := fmt.Sprintf("%s %q %v", o.Topic, o.Data, o.Header)
		if err != nil {
			got = err.Error()
		}
		if !isExported(c.line) || !strings.Contains(got, c.want) {
			t.Errorf("%s gives %s, want %s", c.line, got, c.want)
		}
	}
	for _, line := range []string{`{"text":"hi","seq":7}`, `{"text":"hi"}`, `{"seq":7,"nkey":"U"} {}`, "hi"} {
		if isExported(line) {
			t.Errorf("%s counts as exported, so its unknown fields are not refused", line)
		}
	}
}
