package ui

import (
	"cmp"
	"context"
	"encoding/json"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus/wire/wildcard"
	"unibus.internal/cli/unibusctl/internal/streamclient"
	"unibus.internal/internal/natsd/jsapi"
)

// readerOf returns a reader of a stream that has these subjects by sequence number, and counts its requests. Like nats-server,
// the stream finds no last message for the filter > if the one with the last sequence number is gone.
func readerOf(subjects map[uint64]string, sorted []uint64, last uint64, requests *int) *streamReader {
	respond := func(_ context.Context, _ string, data []byte) (*nats.Msg, error) {
		*requests++
		var q streamclient.Query
		if err := json.Unmarshal(data, &q); err != nil {
			return nil, err
		}
		var found uint64
		from, _ := slices.BinarySearch(sorted, q.From)
		for _, seq := range sorted[from:] {
			if wildcard.Matches(q.NextOn+q.LastOn, subjects[seq]) && (q.LastOn != ">" || seq == last) {
				found = seq
			}
			if found != 0 && q.NextOn != "" {
				break
			}
		}
		body := map[string]any{"message": map[string]any{"seq": found, "subject": subjects[found]}}
		if found == 0 {
			body = map[string]any{"error": map[string]any{"err_code": jsapi.CodeMessageNotFound}}
		}
		encoded, err := json.Marshal(body)
		return &nats.Msg{Data: encoded}, err
	}
	return &streamReader{&streamclient.Client{Stream: "S", Request: respond}}
}

// Paging backwards yields each matching message once, the newest first, with few requests, however the matches are spread.
func TestPagesOfStreamHaveEveryMatch(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for round := range 60 {
		subjects := map[uint64]string{}
		var sorted []uint64
		var last uint64
		for range random.IntN(6) { // bursts, with wide gaps between them
			last += random.Uint64N(1 << random.IntN(40))
			step := uint64(1) << random.IntN(12)
			for range random.IntN(80) {
				last += 1 + random.Uint64N(step)
				subjects[last] = []string{"a.x", "a.x", "a.y", "b"}[random.IntN(4)]
				sorted = append(sorted, last)
			}
		}
		last += random.Uint64N(2)
		for _, filter := range []string{">", "a.*", "b", "none"} {
			want := slices.DeleteFunc(slices.Clone(sorted), func(seq uint64) bool { return !wildcard.Matches(filter, subjects[seq]) })
			slices.Reverse(want)
			var got []uint64
			for before, more := uint64(0), true; more; {
				requests := 0
				page, err := readerOf(subjects, sorted, last, &requests).readMessages(t.Context(), filter, before)
				if err != nil || requests > 250 || len(page.Messages) > storedPageSize {
					t.Fatalf("round %d, %s before %d: %d messages in %d requests: %v", round, filter, before, len(page.Messages), requests, err)
				}
				for _, m := range page.Messages {
					got = append(got, m.Seq)
				}
				before = page.Before
				more = before != 0
			}
			if !slices.Equal(got, want) {
				t.Fatalf("round %d, %s: got %v, want %v", round, filter, got, want)
			}
		}
	}
}

func TestPayloadsAreBoundedText(t *testing.T) {
	for name, c := range map[string]struct {
		data, text    string
		isDump, whole bool
	}{
		"empty":         {"", "", false, true},
		"escape":        {"a\x1b[2J\n", "a\ufffd[2J\n", false, true},
		"protobuf":      {"\x08\x01", "", true, true},
		"not UTF-8":     {strings.Repeat("\xff", 1<<20), "", true, false},
		"cut in a sign": {"x" + strings.Repeat("€", 1<<18), "x" + strings.Repeat("€", (maxTextBytes-1)/3), false, false},
	} {
		m := newStoredMessage(1, time.Time{}, "s", nil, []byte(c.data))
		if m.Text != c.text || (m.Dump != "") != c.isDump || m.Complete != c.whole || len(m.Dump) > 8*maxDumpBytes {
			t.Errorf("%s: %d bytes of text, %d of a dump, whole: %t", name, len(m.Text), len(m.Dump), m.Complete)
		}
	}
}

func TestChangedTextComesWithTheOriginal(t *testing.T) {
	for data, isChanged := range map[string]bool{"plain\n": false, "a\u200bb": true, "a\u2028b": true, "a\r\nb": true, "\ufeffa": true, "a\r": true} {
		m := newStoredMessage(1, time.Time{}, "s", nil, []byte(data))
		if (m.Exact != "") != isChanged || cmp.Or(m.Exact, m.Text) != data {
			t.Errorf("%q is shown as %q, and copied as %q", data, m.Text, m.Exact)
		}
	}
}

// Any user of an account can respond in place of the server, and can store any bytes.
func FuzzStreamResponses(f *testing.F) {
	f.Add([]byte(`{"message":{"seq":1,"subject":"a","hdrs":"TkFUUy8xLjAgMQ0KDQo=","data":"/w=="}}`))
	f.Add([]byte(`{"state":{"num_subjects":1,"subjects":{"a b":1}},"error":null}`))
	f.Fuzz(func(t *testing.T, data []byte) {
		r := &streamReader{&streamclient.Client{Stream: "S", Request: func(context.Context, string, []byte) (*nats.Msg, error) { return &nats.Msg{Data: data}, nil }}}
		_, _ = r.readSubjects(t.Context(), ">", len(data))
		_, _ = r.get(t.Context(), streamclient.Query{LastOn: ">"})
		if m := newStoredMessage(1, time.Time{}, "s", nil, data); !utf8.ValidString(m.Text) {
			t.Errorf("the text is %q", m.Text)
		}
	})
}
