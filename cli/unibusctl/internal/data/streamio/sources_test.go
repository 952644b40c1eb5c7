package streamio

import (
	"bytes"
	"cmp"
	"fmt"
	"strings"
	"testing"

	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/natsd/snapshot"
)

func TestWithPosition(t *testing.T) {
	header := func(value string) []byte { return []byte("NATS/1.0\r\nA: b" + sourceHeader + value + "\r\n\r\n") }
	for was, want := range map[string]string{
		"A 4":               "A 9 a.* >",
		"A 4 a.* >":         "A 9 a.* >",
		"A 4 a.* > a.b":     "A 9 a.* > a.b",
		"$JS.ACK.A.c.1.4.4": "$JS.ACK.A.c.1.4.4",
	} {
		if got := newSourcePosition(jsapi.Origin{Name: "A", Filter: "a.*"}).withPosition(header(was), 9); !bytes.Equal(got, header(want)) {
			t.Errorf("%s: %q", was, got)
		}
	}
}

func FuzzSourceHeader(f *testing.F) {
	f.Add([]byte("NATS/1.0" + sourceHeader + "A 4 x\r\n\r\n"))
	f.Fuzz(func(t *testing.T, header []byte) {
		if words, _ := sourceWords(header); words != nil {
			newSourcePosition(jsapi.Origin{}).matchesHeader(words)
			if _, seq := sourceWords(newSourcePosition(jsapi.Origin{}).withPosition(header, 9)); seq != 9 {
				t.Errorf("%q gets the position %d", header, seq)
			}
		}
	})
}

// A source resumes after the messages that it has had, even if they are gone. In doubt it repeats messages, and a note says so. The
// stream's last sequence is 10, and its origin's is 50.
func TestSourceGoesOnWhereItWas(t *testing.T) {
	for name, c := range map[string]struct {
		config          string
		carrier, later  uint64
		header          string
		told, toldAt    uint64
		isCaughtUp      bool
		isOtherOrigin   bool
		want            string // the carrier's header
		wantStart       uint64
		wantsRepeatNote bool
	}{
		"its last message is there": {carrier: 10, isCaughtUp: true, want: "A 40 > > a"},
		"other origins came later":  {carrier: 7, later: 3, isCaughtUp: true, want: "A 40 > > a"},
		"later ones are gone":       {carrier: 7, later: 2, isCaughtUp: true, want: "A 50 > > a"},
		"all are gone":              {later: 2, isCaughtUp: true, wantStart: 51},
		"none has come":             {later: 10, isCaughtUp: true},
		"the origin was made anew":  {carrier: 10, header: "A 90 > > a id", isCaughtUp: true, want: "A 50 > > a"},
		"behind":                    {carrier: 7, want: "A 40 > > a", wantsRepeatNote: true},
		"behind, and all are gone":  {wantStart: 1, wantsRepeatNote: true},
		"told":                      {carrier: 7, told: 43, toldAt: 10, want: "A 43 > > a"},
		"told, and all are gone":    {told: 43, toldAt: 10, wantStart: 44},
		"told before the carrier":   {carrier: 10, told: 39, toldAt: 9, want: "A 40 > > a"},
		"the carrier is too old":    {config: `,"max_age":1000`, carrier: 10, want: "A 40 > > a", wantStart: 41},
		"another origin":            {carrier: 7, told: 43, toldAt: 10, isOtherOrigin: true, want: "A 40 > > a id", wantsRepeatNote: true},
		"another, without identity": {carrier: 10, header: "A 40 > > a", isOtherOrigin: true, want: "A 40 > > a -", wantsRepeatNote: true},
		"another, and all are gone": {told: 43, toldAt: 10, isOtherOrigin: true, wantStart: 1, wantsRepeatNote: true},
	} {
		w := testWriter(t, `,"sources":[{"name":"A"}]`+c.config)
		carrier := snapshot.Message{Seq: c.carrier, Header: []byte("NATS/1.0" + sourceHeader + cmp.Or(c.header, "A 40 > > a id") + "\r\n\r\n")}
		var told *SourcePositions
		if c.told > 0 {
			told = &SourcePositions{c.toldAt, []jsapi.OriginPosition{{Name: "B", Seq: 1}, {Name: "A", Seq: c.told}}}
		}
		w.Sources, _ = w.FindSources(told, func(each func(snapshot.Message) error) error {
			if c.carrier > 0 {
				_ = each(carrier)
			}
			for n := range c.later {
				_ = each(snapshot.Message{Seq: c.carrier + 1 + n})
			}
			return nil
		})
		if w.Sources[0].IsOriginUnverified = c.isOtherOrigin; c.isCaughtUp {
			w.Sources[0].CatchUp(50)
		}
		w.setSourceStarts()
		var words []string
		if c.carrier > 0 {
			words, _ = sourceWords(withSourcePositions(carrier, w.Sources).Header)
		}
		start := w.finalConfig().Sources[0].StartSeq
		if strings.Join(words, " ") != c.want || start != c.wantStart || strings.Contains(fmt.Sprint(w.Notes), "again") != c.wantsRepeatNote {
			t.Errorf("%s: header %s, start %d, notes %q", name, words, start, w.Notes)
		}
	}
}

// The position of a source goes into an earlier message, or into the settings, if its last message is too large for its header.
func TestLargeMessageCarriesNoPosition(t *testing.T) {
	small := snapshot.Message{Seq: 9, Header: []byte("NATS/1.0" + sourceHeader + "A 39 > > a id\r\n\r\n")}
	large := snapshot.Message{Seq: 10, Header: []byte("NATS/1.0" + sourceHeader + "A 40 > > a id\r\n\r\n"), Data: make([]byte, 90)}
	for want, messages := range map[string][]snapshot.Message{"carrier 9, reached 40, start 0": {small, large}, "carrier 0, reached 40, start 41": {large}} {
		w := testWriter(t, `,"sources":[{"name":"A"}]`)
		w.MaxPayload = 100
		w.Sources, _ = w.FindSources(nil, func(each func(snapshot.Message) error) error {
			for _, m := range messages {
				_ = each(m)
			}
			return nil
		})
		w.setSourceStarts()
		p := w.Sources[0]
		if got := fmt.Sprintf("carrier %d, reached %d, start %d", p.positionMsgSeq, p.Reached, w.finalConfig().Sources[0].StartSeq); got != want || !p.IsExact {
			t.Errorf("%s, want %s", got, want)
		}
	}
}
