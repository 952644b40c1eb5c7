package client

import (
	"errors"
	"fmt"
	"iter"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
)

// storedMessages yields messages as a room has stored them. Each is written as SENDER:N:BASE, or
// as a text without a number.
func storedMessages(senders map[byte]bus.UserKey, all []string, end error) iter.Seq2[Message, error] {
	return func(yield func(Message, error) bool) {
		for i, s := range all {
			m := Message{Sender: senders[s[0]], Seq: uint64(i) + 1, Data: []byte(s), Header: nats.Header{}}
			if f := strings.Split(s, ":"); len(f) == 3 {
				m.Header.Set(protocol.OrderHeader, "session "+f[1]+" "+f[2])
			}
			if !yield(m, nil) {
				return
			}
		}
		if end != nil {
			yield(Message{}, end)
		}
	}
}

func collectTexts(messages iter.Seq2[Message, error]) (said []string, err error) {
	for m, err := range messages {
		if err != nil {
			return said, err
		}
		said = append(said, string(m.Data))
	}
	return said, nil
}

// Stored messages are read in the order of their senders, and each of them once.
func TestInOrder(t *testing.T) {
	senders := map[byte]bus.UserKey{'a': newIdentity(t).Key(), 'b': newIdentity(t).Key()}
	for name, tt := range map[string]struct{ stored, want string }{
		"as sent":                       {"a:1:1 a:2:1 a:3:3", "a:1:1 a:2:1 a:3:3"},
		"in another order":              {"a:3:1 b:1:1 a:1:1 b a:2:1", "a:1:1 b:1:1 a:2:1 b a:3:1"},
		"two senders":                   {"b:2:1 a:2:1 b:1:1 a:1:1", "b:1:1 a:1:1 b:2:1 a:2:1"},
		"from the middle":               {"a:9:7 a:7:7 a:10:8", "a:7:7 a:9:7 a:10:8"},
		"one was given up":              {"a:1:1 a:3:1 a:4:3", "a:1:1 a:3:1 a:4:3"},
		"sent again after the ids went": {"a:1:1 a:2:1 a:1:1 a:3:3", "a:1:1 a:2:1 a:3:3"},
		"numbers that are none":         {"a:0:1 a:1:2 a:x:1", "a:0:1 a:1:2 a:x:1"},
	} {
		if got, err := collectTexts(InOrder(storedMessages(senders, strings.Fields(tt.stored), nil))); err != nil ||
			strings.Join(got, " ") != tt.want {
			t.Errorf("%s: %s, %v, want %s", name, got, err, tt.want)
		}
	}
	broken := errors.New("broken")
	if got, err := collectTexts(InOrder(storedMessages(senders, []string{"a:2:1", "a:1:1"}, broken))); !errors.Is(err,
		broken) || !slices.Equal(got, []string{"a:1:1", "a:2:1"}) {
		t.Errorf("before an error: %s, %v", got, err)
	}
}

// Whatever the order in which a room has stored 256 messages in flight, they are read in
// the order in which they were sent, and one can continue behind each of them.
func TestInOrderOfManyInFlight(t *testing.T) {
	senders := map[byte]bus.UserKey{'a': newIdentity(t).Key(), 'b': newIdentity(t).Key(), 'c': newIdentity(t).Key()}
	r := rand.New(rand.NewPCG(30, 5))
	for range 20 {
		var stored []string
		var want [3][]string
		flying, sent, base := [3][]int{}, [3]int{}, [3]int{1, 1, 1}
		for len(stored) < 5000 {
			who := r.IntN(3)
			if len(flying[who]) < 1+r.IntN(maxInFlight) {
				sent[who]++
				flying[who] = append(flying[who], sent[who])
				want[who] = append(want[who], fmt.Sprintf("%c:%d:%d", 'a'+who, sent[who], base[who]))
				continue
			}
			i := r.IntN(len(flying[who]))
			n := flying[who][i]
			flying[who] = slices.Delete(flying[who], i, i+1)
			stored = append(stored, want[who][n-1])
			base[who] = sent[who] + 1
			if len(flying[who]) > 0 {
				base[who] = flying[who][0]
			}
		}
		isStored := map[string]bool{}
		for _, s := range stored {
			isStored[s] = true
		}
		for who := range 3 {
			want[who] = slices.DeleteFunc(want[who], func(s string) bool { return !isStored[s] })
		}
		var got [3][]string
		left := map[uint64]bool{}
		for i := range stored {
			left[uint64(i)+1] = true
		}
		lowest := uint64(1)
		for m, err := range InOrder(storedMessages(senders, stored, nil)) {
			if err != nil {
				t.Fatal(err)
			}
			who := m.Data[0] - 'a'
			got[who] = append(got[who], string(m.Data))
			delete(left, m.Seq)
			for ; lowest <= uint64(len(stored)) && !left[lowest]; lowest++ {
			}
			if m.Next > lowest || m.Next > m.Seq+1 {
				t.Fatalf("whoever continues at %d after message %d misses message %d", m.Next, m.Seq, lowest)
			}
		}
		for who := range 3 {
			if !slices.Equal(got[who], want[who]) {
				t.Fatalf("%d messages of %c come in another order, or not at all", len(got[who]), 'a'+who)
			}
		}
	}
}
