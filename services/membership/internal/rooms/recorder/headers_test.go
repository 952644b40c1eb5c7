package recorder

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
)

const (
	expectSeq     = "Nats-Expected-Last-Sequence"
	expectTopic   = "Nats-Expected-Last-Subject-Sequence"
	expectSubject = "Nats-Expected-Last-Subject-Sequence-Subject"
)

// header makes a header of names and values.
func header(pairs ...string) nats.Header {
	h := nats.Header{}
	for i := 0; i < len(pairs); i += 2 {
		h.Add(pairs[i], pairs[i+1])
	}
	return h
}

// A stream gets only the headers of the allow-list, within the limits, and ids only together with their sender.
func TestStoredHeaders(t *testing.T) {
	sender := newKey(t)
	me := sender.NKey() + ":"
	many, full := header(), header()
	for i := range bus.MaxHeaders {
		many.Set(fmt.Sprint("Unibus-", i), "x")
		full.Set(fmt.Sprint("Unibus-", i), "x")
	}
	many.Set("Unibus-More", "x")
	fullAndTraced := header("traceparent", "x")
	for name := range full {
		fullAndTraced.Set(name, "x")
	}
	none := header()
	kept := header("Traceparent", "a", "tracestate", "b", "Content-Type", "c")
	byTopic := header(expectTopic, "0", expectSubject, "store.ops.*.a.b")
	withID := header("Unibus-Msg-Id", "a.b:C_1-", "Nats-Msg-Id", me+"a.b:C_1-")
	hashed := header("Nats-Msg-Id", me+"sha256=c8687a08aa5d6ed2044328fa6a697ab8")
	for name, c := range map[string]struct{ in, want nats.Header }{ // nil: refused
		"none":                 {nil, none},
		"ours":                 {header("Unibus-A", "b c"), header("Unibus-A", "b c")},
		"others'":              {header("Status", "503", "unibus-a", "b", "X-Nats-A", "c"), none},
		"kept":                 {kept, kept},
		"kept, malformed":      {header("tracestate", "a", "tracestate", "b", "Content-Type", "\x00"), none},
		"kept, without space":  {fullAndTraced, full},
		"an id":                {header("Unibus-Msg-Id", "a.b:C_1-", "Nats-Msg-Id", "other"), withID},
		"a stock id":           {header("Nats-Msg-Id", "7"), header("Nats-Msg-Id", me+"7")},
		"any text as stock id": {header("Nats-Msg-Id", "a b"), hashed},
		"this stream":          {header("Nats-Expected-Stream", "ROOM_ops"), none},
		"a sequence":           {header(expectSeq, "7"), header(expectSeq, "7")},
		"a topic's sequence":   {byTopic, byTopic},
		"a rollup":             {header("Nats-Rollup", "all"), nil},
		"a last id":            {header("Nats-Expected-Last-Msg-Id", "7"), nil},
		"another case":         {header("nats-expected-last-sequence", "7"), nil},
		"another stream":       {in: header("Nats-Expected-Stream", "ROOM_other")},
		"a negative sequence":  {in: header(expectSeq, "-1")},
		"an empty sequence":    {in: header(expectTopic, "")},
		"two sequences":        {in: header(expectSeq, "1", expectSeq, "2")},
		"another room":         {in: header(expectTopic, "1", expectSubject, "store.other.*.a")},
		"a bad subject":        {in: header(expectTopic, "1", expectSubject, "store.ops.>.a")},
		"a subject alone":      {in: header(expectSubject, "store.ops.*.a")},
		"a bad id":             {in: header("Unibus-Msg-Id", "a b")},
		"a long id":            {in: header("Unibus-Msg-Id", strings.Repeat("a", 65))},
		"two values":           {in: header("Unibus-A", "b", "Unibus-A", "c")},
		"a second line":        {in: header("Unibus-A", "b\r\nUnibus-B: c")},
		"a strange name":       {in: header("Unibus-A:b", "c")},
		"a byte":               {in: header("Unibus-A", "\x00")},
		"too many":             {in: many},
		"too long":             {in: header("Unibus-A", strings.Repeat("x", bus.MaxHeaderBytes))},
	} {
		got, err := storedHeaders("ops", sender, c.in)
		if (c.want == nil && bus.CodeOf(err) != bus.Invalid) || (c.want != nil && (err != nil || fmt.Sprint(got) != fmt.Sprint(c.want))) {
			t.Errorf("%s: %v %v, want %v", name, got, err, c.want)
		}
	}
}

// Whatever a sender sets, the server gets no command but an id of that sender and the conditions, and no second line.
func FuzzStoredHeaders(f *testing.F) {
	f.Add(expectTopic, "1", expectSubject, "store.ops.*.a")
	f.Add("Nats-Msg-Id", "a\r\nNats-Rollup: all", "tracestate", "a=b")
	f.Add("traceſtate", "a", "Nats-TTL", "1s")
	sender := bus.SystemKey()
	f.Fuzz(func(t *testing.T, name1, value1, name2, value2 string) {
		got, err := storedHeaders("ops", sender, header(name1, value1, name2, value2))
		if err != nil {
			return
		}
		for name, values := range got {
			allowed := protocol.IsKeptHeader(name) || name == expectSeq || name == expectTopic ||
				(name == expectSubject && strings.HasPrefix(values[0], "store.ops.")) ||
				(name == "Nats-Msg-Id" && strings.HasPrefix(values[0], sender.NKey()+":"))
			if !allowed || len(values) != 1 || strings.ContainsAny(name+values[0], "\r\n") {
				t.Errorf("the stream gets %q: %q", name, values)
			}
		}
	})
}

// A response has the fields that the SDK reads, and those by which a stock client tells a rejection from a success.
func TestStockAck(t *testing.T) {
	for want, result := range map[string]protocol.Recorded{
		`{"seq":7,"duplicate":true,"stream":"ROOM_ops"}`: {Seq: 7, Duplicate: true},
		`{"code":"invalid","detail":"x","stream":"ROOM_ops","error":{"code":400,"err_code":10003,"description":"x"}}`: {
			Code: bus.Invalid, Detail: "x",
		},
		`{"code":"unavailable","detail":"x","stream":"ROOM_ops","error":{"code":503,"err_code":10008,"description":"x"}}`: {
			Code: bus.Unavailable, Detail: "x",
		},
		`{"code":"conflict","detail":"x","stream":"ROOM_ops","error":{"code":400,"err_code":10071,"description":"x"}}`: {
			Code: bus.Conflict, Detail: "x", Reason: reasonWrongSequence,
		},
	} {
		if got, err := json.Marshal(newPubAck("ops", result)); err != nil || string(got) != want {
			t.Errorf("%s %v, want %s", got, err, want)
		}
	}
}
