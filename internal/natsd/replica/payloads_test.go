package replica

import (
	"testing"

	"github.com/nats-io/nats.go"

	"unibus.internal/internal/natsd/stream"
)

// One replica's payload counts only if every replica that has the message describes it in the same way.
func TestPayloadIsSharedOnlyIfHeadersAgree(t *testing.T) {
	whole := func(seq uint64) stream.Message {
		return stream.Message{Sequence: seq, Subject: "s", Data: []byte("abc")}
	}
	headers := func(seq uint64, subject, size string) stream.Message {
		return stream.Message{Sequence: seq, Subject: subject, Header: nats.Header{"Nats-Msg-Size": {size}}}
	}
	for name, c := range map[string]struct {
		n1, n2 stream.Message
		want   bool
	}{
		"alike":                       {whole(7), headers(7, "s", "3"), true},
		"the other has lost it":       {whole(7), headers(8, "s", "3"), true},
		"lost where the payloads are": {whole(8), headers(7, "s", "3"), false},
		"another size":                {whole(7), headers(7, "s", "4"), false},
		"another subject":             {whole(7), headers(7, "t", "3"), false},
	} {
		r := replicaReader{sources: map[string]*replicaSource{
			"n1": {node: "n1", head: c.n1, hasHead: true},
			"n2": {node: "n2", head: c.n2, hasHead: true, headersOnly: true},
		}}
		if got := r.sharePayload(7); got != c.want {
			t.Errorf("%s: shared is %t", name, got)
		}
		if m := r.mergeAt(7, map[finding][]uint64{}); c.want && (string(m.Data) != "abc" || len(m.Header) > 0) {
			t.Errorf("%s: handed out %+v", name, m)
		}
	}
}
